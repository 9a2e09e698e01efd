//! What fills the store: merges the shards' keys in order, and reads no page.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use super::shards::Shards;
use crate::env::turn::pace;
use crate::error::Error;
use crate::ids::ShardId;
use crate::keys::KeyRange;
use crate::mvcc::index::usage::{NAME_BYTES_MAX, STEP_BYTES, Usage, UsageWalk};
use crate::mvcc::usage_report::{UsageReport, UsageTally};
use crate::mvcc::version::Key;
use crate::request::cost::ReadCost;

pub(crate) fn cost(shards: u16, rows_max: usize) -> ReadCost {
    ReadCost::from_bytes((usize::from(shards) * STEP_BYTES + 3 * rows_max * NAME_BYTES_MAX) as u64)
}

/// Counts the keys of `range` as of `revision`, less what a compaction drops meanwhile.
pub(crate) async fn report(
    shards: &Shards,
    range: KeyRange,
    revision: i64,
    mut tally: UsageTally,
) -> Result<UsageReport, Error> {
    let mut sources = Vec::from_iter(shards.holders(&range).into_iter().map(|shard| Source {
        shard,
        walk: Some(UsageWalk::new(range.clone(), revision)),
        found: VecDeque::new(),
        usage: Usage::default(),
    }));
    let mut heads = BinaryHeap::new();
    for (at, source) in sources.iter_mut().enumerate() {
        heads.extend(source.next(shards).await?.map(|key| Reverse((key, at))));
    }
    while let Some(Reverse((key, at))) = heads.pop() {
        tally.add(key, sources[at].usage);
        heads.extend(
            sources[at]
                .next(shards)
                .await?
                .map(|key| Reverse((key, at))),
        );
        pace().await;
    }
    Ok(tally.finish())
}

struct Source {
    shard: ShardId,
    walk: Option<UsageWalk>,
    found: VecDeque<(Key, Usage)>,
    /// Of the key that was returned last.
    usage: Usage,
}

impl Source {
    async fn next(&mut self, shards: &Shards) -> Result<Option<Key>, Error> {
        while let Some(walk) = self.walk.take_if(|_| self.found.is_empty()) {
            pace().await;
            let (found, rest) = shards
                .at(self.shard)
                .with(move |shard| walk.step(&shard.store.borrow().index))
                .await?;
            self.found = found.into();
            self.walk = rest;
        }
        let Some((key, usage)) = self.found.pop_front() else {
            return Ok(None);
        };
        self.usage = usage;
        Ok(Some(key))
    }
}
