//! HashKV across all shards. Like etcd, the node caches the hashes of its latest compactions and
//! serves them until the process exits.

use crate::env::turn::pace;
use crate::error::Error;
use crate::limits::HASHED_COMPACTION_BYTES_MAX;
use crate::mvcc::hash::{HashFold, HashParams, keeps_any};
use crate::node::cores::context::counts::Sample;
use crate::node::execution::shards::Shards;
use crate::node::shard::hash;
use crate::request::HashKv;
use crate::request::presence::Presence;

/// Hash records folded in one step.
const HASH_FOLD: usize = 1024;

/// A client's hash fails once compactions have interrupted it this often.
const ATTEMPTS_MAX: usize = 8;

/// Computes a client's hash at `revision`, or for 0 at the settled one.
pub(crate) async fn for_client(shards: &Shards, revision: i64) -> Result<HashKv, Error> {
    for _ in 0..ATTEMPTS_MAX {
        let current = shards.context.order.settled();
        let wanted = if revision == 0 { current } else { revision };
        match at(shards, wanted, false).await {
            Err(Error::Compacted) => {}
            hash => {
                return Ok(HashKv {
                    revision: current,
                    ..hash?
                });
            }
        }
    }
    Err(Error::Compacted)
}

/// Computes the hash that etcd takes while compacting at `revision`. Must run before the sweep.
/// Returns `None` for large stores, where a full scan for this rarely requested hash would slow
/// other requests.
pub(crate) async fn before_compaction(shards: &Shards, revision: i64) -> Option<HashKv> {
    let in_use = shards.context.space.live_bytes();
    // A compaction that frees scarce memory must not wait for any.
    let is_short = !shards.context.memory.fits(2 * in_use);
    if revision < 0 || in_use > HASHED_COMPACTION_BYTES_MAX || is_short {
        return None;
    }
    // Fails if another compaction overtakes this one.
    at(shards, revision, true).await.ok()
}

/// Leaves the result's `revision` at 0. `compacting` selects the hash taken during a compaction
/// at `at`. Fails with `Compacted` if any compaction gets in its way.
async fn at(shards: &Shards, at: i64, compacting: bool) -> Result<HashKv, Error> {
    let (counts, clock) = (&shards.context.counts, &*shards.context.clock);
    let began_ns = clock.now_ns();
    let hash_revision = at;
    // A negative revision hashes an empty record set, as in etcd.
    let at = at.max(-1);
    // The shards begin a compaction one by one, after this is raised.
    let compacted = shards.context.order.compacted();
    if (0..compacted).contains(&at) {
        return Err(Error::Compacted);
    }
    let keeps = shards
        .every()
        .limited(0)
        .with(move |shard| keeps_any(&shard.store.borrow().index, at, compacting))
        .await?;
    let params = HashParams {
        rev: at,
        compacted: compacted.max(0),
        keep_any: keeps.contains(&true),
    };
    let every = shards.every().limited(0);
    let presence = Presence::default();
    let asker = presence.asker();
    let records =
        every.call(async move |shard| asker.while_present(hash::records(&shard, params)).await);
    let mut fold = HashFold::new(records.await?);
    let hash = loop {
        match fold.step(HASH_FOLD) {
            Some(hash) => break hash,
            None => pace().await,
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
