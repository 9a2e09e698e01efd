//! Numbers the deletes of a large lease in key order across the shards, as etcd does. It reads the
//! keys a batch at a time, so that a revoke takes a few bytes for each beside its tombstone.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use bytes::Bytes;

use crate::env::turn::pace;
use crate::error::Error;
use crate::ids::ShardId;
use crate::limits::READ_TURN_KEYS;
use crate::node::cores::shared::writes::Revoked;
use crate::node::execution::shards::Shards;
use crate::request::txn::program::ShardPlan;

/// One shard's entries that have no number yet.
struct Feed<'a> {
    shard: ShardId,
    ids: &'a [u32],
    keys: std::vec::IntoIter<Bytes>,
    /// The part that these keys go to.
    part: usize,
}

/// Returns the parts, and shows each key to `check`. `None` if an entry is gone, which happens only
/// to one that is not claimed.
pub(crate) async fn number(
    shards: &Shards,
    plans: &[ShardPlan],
    check: &mut impl FnMut(&Bytes),
) -> Result<Option<Vec<(ShardId, Revoked)>>, Error> {
    let plans = plans.iter().filter(|plan| !plan.revoked.is_empty());
    let mut feeds = Vec::from_iter(plans.map(|plan| Feed {
        shard: plan.shard,
        ids: &plan.revoked,
        keys: Default::default(),
        part: 0,
    }));
    let (mut parts, mut firsts, mut due) = (Vec::new(), BinaryHeap::new(), 0..feeds.len());
    for sub in 0.. {
        for at in due {
            let feed = &mut feeds[at];
            if feed.keys.len() == 0 && !feed.ids.is_empty() {
                pace().await;
                let ids = feed.ids[..feed.ids.len().min(READ_TURN_KEYS)].to_vec();
                let keys = shards
                    .at(feed.shard)
                    .with(move |shard| shard.store.borrow().keys_of(&ids))
                    .await?;
                if keys.is_empty() {
                    return Ok(None);
                }
                parts.push((feed.shard, Revoked::with_capacity(keys.len())));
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
