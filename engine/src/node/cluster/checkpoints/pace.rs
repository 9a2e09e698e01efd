//! Decides when a checkpoint is made to free space. On a full disk the node rejects puts, while
//! deletes, revokes and compactions continue in the remaining log space. A checkpoint then frees
//! log and page files, in the space of the reserve.

use std::cell::Cell;

use crate::node::cores::shared::order::Order;
use crate::node::resources::space::DiskSpace;

/// Delay between checkpoints on a full disk, as a multiple of the last one's duration.
const BACKOFF_FACTOR: u64 = 4;

/// Retired files may take a quarter of the live data, or this much.
const OBSOLETE_BYTES_MIN: u64 = 8 << 20;

/// Delay after a failed checkpoint.
const FAILURE_BACKOFF_NS: u64 = 5_000_000_000;

/// Settled revision, compaction revision, and used and live bytes. A change means that another
/// checkpoint might free space.
type Found = (i64, i64, u64, u64);

fn found(order: &Order, space: &DiskSpace) -> Found {
    let (used, live) = (space.used_bytes(), space.live_bytes());
    (order.settled(), order.compacted(), used, live)
}

#[derive(Default)]
pub(crate) struct ReclaimPace {
    /// The state after the last checkpoint on a full disk.
    tried: Cell<Option<Found>>,
    backoff_until_ns: Cell<u64>,
}

impl ReclaimPace {
    /// Whether a checkpoint should be made: for whatever it can free on a full disk, otherwise for
    /// a large amount of retired page files, unless another member is copying the last one.
    pub fn is_due(&self, order: &Order, space: &DiskSpace, is_held: bool, now_ns: u64) -> bool {
        let obsolete = space.obsolete_bytes();
        let is_due = if space.is_full() {
            obsolete > 0 || self.tried.get() != Some(found(order, space))
        } else {
            self.tried.set(None);
            !is_held
                && obsolete
                    > space
                        .slack_bytes()
                        .min(OBSOLETE_BYTES_MIN.max(space.live_bytes() / 4))
        };
        is_due && now_ns >= self.backoff_until_ns.get()
    }

    /// Records a checkpoint that has just ended, with its duration if it succeeded.
    pub fn record(&self, order: &Order, space: &DiskSpace, took_ns: Option<u64>, now_ns: u64) {
        let backoff_ns = took_ns.map_or(FAILURE_BACKOFF_NS, |took| BACKOFF_FACTOR * took);
        self.backoff_until_ns.set(now_ns + backoff_ns);
        self.tried.set(took_ns.map(|_| found(order, space)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::resources::space::shortage::SpaceShortage;

    #[test]
    fn a_full_disk_gets_another_checkpoint_only_after_a_change_and_a_pause() {
        let (pace, order, space) = (ReclaimPace::default(), Order::new(1), DiskSpace::new(1, 0));
        assert!(!pace.is_due(&order, &space, false, 0));
        SpaceShortage::default().record(&space, false, false);
        assert!(pace.is_due(&order, &space, true, 0));
        pace.record(&order, &space, Some(10), 10);
        assert!(!pace.is_due(&order, &space, false, 1000));
        order.set_compacted(1);
        assert!(!pace.is_due(&order, &space, false, 49));
        assert!(pace.is_due(&order, &space, false, 50));
    }
}
