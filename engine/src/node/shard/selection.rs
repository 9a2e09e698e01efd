//! Finds the keys of a large delete or revoke on one shard, in steps. It names them by their
//! entries in the index, which keep their ids until a compaction has passed their deletes.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use bytes::Bytes;

use crate::env::turn::pace;
use crate::keys::KeyRange;
use crate::limits::STEP_KEYS;
use crate::node::shard::data::ShardData;

#[derive(Clone)]
pub(crate) enum Selection {
    Range(KeyRange),
    Lease(i64),
}

impl Selection {
    /// The live entries, in the order of their keys. The caller has claimed them. `None` if one is
    /// gone all the same.
    pub async fn entries(&self, shard: &ShardData) -> Option<Vec<u32>> {
        match self {
            Self::Range(range) => Some(in_range(shard, range).await),
            Self::Lease(lease) => of_lease(shard, *lease).await,
        }
    }
}

/// The first and the last key of a lease, if it does not change meanwhile.
pub(crate) async fn lease_span(shard: &ShardData, lease: i64) -> Vec<Bytes> {
    let (mut ends, mut next) = (Vec::new(), Some(0));
    while let Some(from) = next {
        pace().await;
        let index = &shard.store.borrow().index;
        let run;
        (run, next) = index.attached_run(lease, from, STEP_KEYS);
        let ids = run.first().into_iter().chain(run.last());
        ends.extend(ids.filter_map(|id| index.key_by_id(*id)));
        ends.sort();
        if ends.len() > 2 {
            ends.drain(1..ends.len() - 1);
        }
    }
    ends
}

async fn in_range(shard: &ShardData, range: &KeyRange) -> Vec<u32> {
    let (mut ids, mut next) = (Vec::new(), Some(range.start().clone()));
    while let Some(from) = next {
        pace().await;
        next = shard
            .store
            .borrow()
            .index
            .live_ids(range, &from, STEP_KEYS, &mut ids);
    }
    ids
}

/// A merge sort, since the index lists a lease's entries by id.
async fn of_lease(shard: &ShardData, lease: i64) -> Option<Vec<u32>> {
    let key_of = |id| shard.store.borrow().index.key_by_id(id);
    let (mut runs, mut firsts, mut next) = (Vec::new(), BinaryHeap::new(), Some(0));
    while let Some(from) = next {
        pace().await;
        let run;
        (run, next) = shard
            .store
            .borrow()
            .index
            .attached_run(lease, from, STEP_KEYS);
        let mut run = run.into_iter();
        if let Some(id) = run.next() {
            firsts.push(Reverse((key_of(id)?, id, runs.len())));
            runs.push(run);
        }
    }
    let mut ids = Vec::new();
    while let Some(Reverse((_, id, run))) = firsts.pop() {
        ids.push(id);
        if let Some(id) = runs[run].next() {
            firsts.push(Reverse((key_of(id)?, id, run)));
        }
        if ids.len() % STEP_KEYS == 0 {
            pace().await;
        }
    }
    Some(ids)
}
