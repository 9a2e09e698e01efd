//! HashKV across all shards. Like etcd, the node caches the hashes of its latest compactions and
//! serves them until the process exits.

use crate::env::Env;
use crate::error::Error;
use crate::limits::HASHED_COMPACTION_BYTES_MAX;
use crate::mvcc::hash::HashFold;
use crate::node::counts::Sample;
use crate::node::message::{HashKeeps, HashKv, HashShard};
use crate::node::shards::Shards;

/// Hash records folded between two yields.
const HASH_FOLD: usize = 4096;

/// Computes the hash that etcd takes while compacting at `revision`. Must run before the sweep.
/// Returns `None` for large stores, where a full scan for this rarely requested hash would slow
/// other requests.
pub(crate) async fn before_compaction<E: Env>(shards: &Shards<E>, revision: i64) -> Option<HashKv> {
    let in_use = shards.context.space.live_bytes();
    if revision < 0 || in_use > HASHED_COMPACTION_BYTES_MAX {
        return None;
    }
    // Fails if another compaction overtakes this one.
    at(shards, revision, true).await.ok()
}

/// Leaves the result's `revision` at 0. `compacting` selects the hash taken during a compaction
/// at `at`.
pub(crate) async fn at<E: Env>(
    shards: &Shards<E>,
    at: i64,
    compacting: bool,
) -> Result<HashKv, Error> {
    let (counts, clock) = (&shards.context.counts, &*shards.context.clock);
    let began_ns = clock.now_ns();
    let hash_revision = at;
    // A negative revision hashes an empty record set, as in etcd.
    let at = at.max(-1);
    let keeps = shards.ask_all(|| HashKeeps { at, compacting }).await?;
    let keep_any = keeps.into_iter().any(|keeps| keeps);
    // A compaction at 0 removes nothing but is still reported.
    let mut compacted = shards.context.order.compacted().min(0);
    let mut records = Vec::new();
    for share in shards.ask_all(|| HashShard { at, keep_any }).await? {
        if share.compacted > 0 {
            compacted = compacted.max(share.compacted);
        }
        records.push(share.records);
    }
    let mut fold = HashFold::new(records);
    let hash = loop {
        match fold.step(HASH_FOLD) {
            Some(hash) => break hash,
            None => shards.context.steps.next::<E>().await,
        }
    };
    counts.time(Sample::Hash, clock, began_ns);
    Ok(HashKv {
        revision: 0,
        hash,
        compact_revision: compacted,
        hash_revision,
    })
}
