//! The quota. It limits the live data: every version that no compaction has removed. Unlike the
//! size of the files, that is the same on every member and for any number of shards.

use std::pin::pin;
use std::time::Duration;

use futures::future::select;

use crate::env::Env;
use crate::error::Error;
use crate::limits::QUOTA_BYTES_DEFAULT;
use crate::node::coordinator::state::{ALARM_NO_SPACE, THIS_MEMBER};
use crate::node::core::Core;
use crate::node::core::context::CoreContext;
use crate::node::message::CompactShard;

/// Garbage of up to 1/N of the quota is not worth collecting early.
const SLACK_PARTS: u64 = 8;

/// How long a write over the quota waits for the last compaction to take effect. An open snapshot
/// delays that for as long as its client reads.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(3);

impl CoreContext {
    /// Whether `cost` more bytes would exceed the quota.
    pub(crate) fn exceeds_quota(&self, cost: u64) -> bool {
        self.quota_bytes > 0 && self.order.bytes().1 as u64 + cost > self.quota_bytes
    }

    /// Whether the files take more than three quarters of the quota.
    pub(super) fn is_near_quota(&self) -> bool {
        let quota = self.quota_bytes;
        quota > 0 && self.order.bytes().0 as u64 > quota - quota / 4
    }

    /// Bytes of garbage in page files, and of retired files, that may wait for later.
    pub(crate) fn slack_bytes(&self) -> u64 {
        match self.quota_bytes {
            0 => QUOTA_BYTES_DEFAULT / SLACK_PARTS,
            quota => quota / SLACK_PARTS,
        }
    }
}

impl<E: Env> Core<E> {
    /// Rejects a write of `cost` bytes that would exceed the quota. Raises NOSPACE first so that
    /// the rejected client sees it in the alarm list.
    pub(crate) async fn check_quota(&self, cost: u64) -> Result<(), Error> {
        match cost > 0 && self.context.exceeds_quota(cost) {
            // Boxed to keep the future of every write small.
            true => Box::pin(self.recheck_quota(cost)).await,
            false => Ok(()),
        }
    }

    /// Compacted versions count until they are swept, and a start brings back all those that were
    /// compacted since the last checkpoint. They must not raise an alarm.
    async fn recheck_quota(&self, cost: u64) -> Result<(), Error> {
        let order = &self.context.order;
        if order.no_space() {
            return Err(Error::NoSpace);
        }
        let revision = order.compacted();
        if revision > 0 {
            let wait = true;
            let swept = self.shards.ask_all(|| CompactShard { revision, wait });
            select(pin!(swept), pin!(E::sleep(SWEEP_TIMEOUT))).await;
            if !self.context.exceeds_quota(cost) {
                return Ok(());
            }
        }
        self.alarm_set(ALARM_NO_SPACE, THIS_MEMBER, true).await?;
        Err(Error::NoSpace)
    }
}
