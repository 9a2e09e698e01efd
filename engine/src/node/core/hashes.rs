//! HashKV across all shards. Like etcd, the node caches the hashes of its latest compactions and
//! serves them until the process exits.

use std::rc::Rc;

use crate::env::Env;
use crate::error::Error;
use crate::limits::{HASHED_COMPACTION_BYTES_MAX, HEAVY_BYTES};
use crate::mvcc::hash::HashFold;
use crate::node::core::Core;
use crate::node::core::shards::Shards;
use crate::node::message::{HashKeeps, HashKv, HashOfCompaction, HashShard};

/// Hash records folded between two yields.
const HASH_FOLD: usize = 4096;

impl<E: Env> Core<E> {
    /// Computes etcd's HashKV at `revision`. 0 means the current revision; a negative revision
    /// precedes all records.
    ///
    /// # Errors
    /// The revision is compacted or in the future.
    pub async fn hash_kv(self: &Rc<Self>, revision: i64) -> Result<HashKv, Error> {
        let current = self.revision();
        if revision > current {
            return Err(Error::FutureRevision);
        }
        // Includes 0: as in etcd, the cached hash of a compaction at 0 is returned instead of the
        // current hash.
        let is_compacted = revision >= 0 && revision <= self.context.order.compacted();
        if is_compacted && let Some(kept) = self.ask_node(HashOfCompaction(revision)).await? {
            return Ok(HashKv {
                revision: current,
                ..kept
            });
        }
        // Hashing needs a record of a few bytes per version.
        let data = self.context.order.bytes().1.max(0) as u64;
        let cost = (data / 8).min(HEAVY_BYTES / 2);
        self.heavy(cost, 0, async move |core: Rc<Self>| {
            if revision > 0 && revision < core.context.order.compacted() {
                return Err(Error::Compacted);
            }
            let current = core.revision();
            let at = if revision == 0 { current } else { revision };
            let hash = core.shards.hash_at(at, false).await?;
            Ok(HashKv {
                revision: current,
                ..hash
            })
        })
        .await
    }
}

impl<E: Env> Shards<E> {
    /// Computes the hash that etcd takes while compacting at `revision`. Must run before the sweep.
    /// Returns `None` for large stores, where a full scan for this rarely requested hash would slow
    /// other requests.
    pub(crate) async fn hash_before_compaction(&self, revision: i64) -> Option<HashKv> {
        let (_, in_use) = self.context.order.bytes();
        if revision < 0 || in_use > HASHED_COMPACTION_BYTES_MAX {
            return None;
        }
        // Fails if another compaction overtakes this one.
        self.hash_at(revision, true).await.ok()
    }

    /// Leaves the result's `revision` at 0. `compacting` selects the hash taken during a compaction
    /// at `at`.
    async fn hash_at(&self, at: i64, compacting: bool) -> Result<HashKv, Error> {
        let hash_revision = at;
        // A negative revision hashes an empty record set, as in etcd.
        let at = at.max(-1);
        let keeps = self.ask_all(|| HashKeeps { at, compacting }).await?;
        let keep_any = keeps.into_iter().any(|keeps| keeps);
        // A compaction at 0 removes nothing but is still reported.
        let mut compacted = self.context.order.compacted().min(0);
        let mut records = Vec::new();
        for share in self.ask_all(|| HashShard { at, keep_any }).await? {
            if share.compacted > 0 {
                compacted = compacted.max(share.compacted);
            }
            records.push(share.records);
        }
        let mut fold = HashFold::new(records);
        let hash = loop {
            match fold.step(HASH_FOLD) {
                Some(hash) => break hash,
                None => self.context.steps.next::<E>().await,
            }
        };
        Ok(HashKv {
            revision: 0,
            hash,
            compact_revision: compacted,
            hash_revision,
        })
    }
}
