//! A shard's part of HashKV.

use crate::env::turn::pace;
use crate::error::Error;
use crate::limits::STEP_KEYS;
use crate::mvcc::hash::{HashParams, HashRecord, HashWalk};
use crate::mvcc::pages::Scan;
use crate::mvcc::read::Step;
use crate::node::shard::data::ShardData;

/// What a hash takes for each version.
const HASH_VERSION_BYTES: u64 = 64;

/// Collects this shard's records for a hash.
pub(crate) async fn records(shard: &ShardData, ask: HashParams) -> Result<Vec<HashRecord>, Error> {
    let bytes = HASH_VERSION_BYTES * shard.store.borrow().index.stats().versions;
    let refusal = Error::NoMemoryFor("a hash");
    let reserved = shard.context.relief.reserve(bytes, refusal).await?;
    let mut walk = HashWalk::new(ask);
    let (pages, mut scan) = (shard.pages(), Scan::default());
    loop {
        let mut missing = Vec::new();
        let step = {
            let store = shard.store.borrow();

            let mut fetch = |slot: &_| scan.peek(slot);
            walk.step(&store.index, STEP_KEYS, &mut fetch, &mut missing)?
        };
        match step {
            Step::Done => return Ok(walk.finish()),
            Step::More => {
                // One step gathers these keys, and one or more digest them.
                reserved.spend(HASH_VERSION_BYTES * STEP_KEYS as u64 / 2);
            }
            Step::Missing => {
                pace().await;
                let current_bytes = shard.store.borrow().index.stats().current_bytes;
                scan.load_by_revision(&pages, &missing, current_bytes)
                    .await?;
            }
        }
        pace().await;
    }
}
