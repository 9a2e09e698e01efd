//! Refuses a client's write that would exceed the quota, before it reaches a shard.

use std::pin::pin;
use std::time::Duration;

use futures::future::select;

use crate::env::task::sleep;
use crate::error::Error;
use crate::node::cluster::reign::Reign;
use crate::node::execution::shards::Shards;

/// How long a write over the quota waits for the last compaction to take effect. An open snapshot
/// delays that for as long as its client reads.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(3);

/// Rejects a write of `bytes` that would exceed the quota. Raises NOSPACE first so that the
/// rejected client sees it in the alarm list.
pub(super) async fn check(shards: &Shards, bytes: u64) -> Result<(), Error> {
    match bytes > 0 && shards.context.space.exceeds_quota(bytes) {
        // Boxed to keep the future of every write small.
        true => Box::pin(check_after_sweep(shards, bytes)).await,
        false => Ok(()),
    }
}

/// Compacted versions count until they are swept, and a start brings back all those that were
/// compacted since the last checkpoint. They must not raise an alarm.
async fn check_after_sweep(shards: &Shards, bytes: u64) -> Result<(), Error> {
    let context = &shards.context;
    if context.alarms.no_space() {
        return Err(Error::NoSpace);
    }
    let revision = context.order.compacted();
    if revision > 0 {
        let wait = true;
        let swept = shards
            .every()
            .call(async move |shard| shard.reclaimer.compact(revision, wait).await);
        select(pin!(swept), pin!(sleep(SWEEP_TIMEOUT))).await;
        if !context.space.exceeds_quota(bytes) {
            return Ok(());
        }
    }
    Reign::remote(context)
        .call(async |reign| reign.alarms.raise_own_no_space().await)
        .await?;
    Err(Error::NoSpace)
}
