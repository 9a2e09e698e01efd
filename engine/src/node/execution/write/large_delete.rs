//! Prepares a large delete or revoke in steps, under its claims and before it takes a revision. It
//! numbers the deletes in key order across the shards, as etcd does. It reads the keys a part at a
//! time, and so takes a few bytes for each beside its tombstone.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::rc::Rc;

use bytes::Bytes;

use crate::env::activity::Activity;
use crate::env::turn::{self, pace};
use crate::error::Error;
use crate::ids::ShardId;
use crate::limits::PART_CHANGES_MAX;
use crate::node::cores::shared::writes::DeletedEntries;
use crate::node::execution::shards::Shards;
use crate::node::shard::Shard;
use crate::node::shard::admission::admit_large_delete;
use crate::node::shard::selection::Selection;

/// One shard's entries that have no number yet.
struct Feed<'a> {
    shard: ShardId,
    ids: &'a [u32],
    keys: std::vec::IntoIter<Bytes>,
    /// The part that these keys go to.
    part: usize,
}

pub(crate) struct LargeDelete {
    /// Its number among the operations of its write.
    pub op: usize,
    pub keys: u32,
    pub parts: Vec<(ShardId, DeletedEntries)>,
}

impl LargeDelete {
    /// Shows each key on the shards `among` to `check`. Sub-revisions begin at `first_sub`.
    /// `None` if an entry is gone, which happens only to one that is not claimed.
    pub async fn prepare(
        shards: &Shards,
        among: &[ShardId],
        selection: Selection,
        (op, first_sub): (usize, u32),
        check: &mut dyn FnMut(&Bytes),
    ) -> Result<Option<Self>, Error> {
        let find = async move |shard: Rc<Shard>| {
            let ids = selection.entries(&shard).await;
            if let Some(ids) = ids.as_ref().filter(|ids| !ids.is_empty()) {
                admit_large_delete(&shard, ids.len())?;
            }
            Ok(ids.map(|ids| (shard.id, ids)))
        };
        let prepared = async {
            let found = shards.each(among.iter().copied()).call(find).await?;
            let Some(found) = Option::<Vec<_>>::from_iter(found) else {
                return Ok(None);
            };
            let keys = found.iter().map(|(_, ids)| ids.len() as u32).sum();
            let parts = number(shards, &found, first_sub, check).await?;
            Ok(parts.map(|parts| Self { op, keys, parts }))
        };
        Box::pin(turn::scope(Activity::LargeWrite, prepared)).await
    }
}

async fn number(
    shards: &Shards,
    found: &[(ShardId, Vec<u32>)],
    first_sub: u32,
    check: &mut dyn FnMut(&Bytes),
) -> Result<Option<Vec<(ShardId, DeletedEntries)>>, Error> {
    let mut feeds = Vec::from_iter(found.iter().map(|(shard, ids)| Feed {
        shard: *shard,
        ids,
        keys: Default::default(),
        part: 0,
    }));
    let (mut parts, mut firsts, mut due) = (Vec::new(), BinaryHeap::new(), 0..feeds.len());
    for sub in first_sub.. {
        if (sub as usize).is_multiple_of(PART_CHANGES_MAX) {
            pace().await;
        }
        for at in due {
            let feed = &mut feeds[at];
            if feed.keys.len() == 0 && !feed.ids.is_empty() {
                pace().await;
                let ids = feed.ids[..feed.ids.len().min(PART_CHANGES_MAX)].to_vec();
                let keys = shards
                    .at(feed.shard)
                    .with(move |shard| shard.store.borrow().keys_of(&ids))
                    .await?;
                if keys.is_empty() {
                    return Ok(None);
                }
                parts.push((feed.shard, DeletedEntries::with_capacity(keys.len())));
                (feed.keys, feed.part) = (keys.into_iter(), parts.len() - 1);
            }
            firsts.extend(feed.keys.next().map(|key| Reverse((key, at))));
        }
        let Some(Reverse((key, at))) = firsts.pop() else {
            break;
        };
        check(&key);
        let feed = &mut feeds[at];
        parts[feed.part].1.push((feed.ids[0], sub));
        (feed.ids, due) = (&feed.ids[1..], at..at + 1);
    }
    Ok(Some(parts))
}
