//! Logs the time that long leases have left, so that a new leader does not start them afresh
//! (protocol.md, "Lease checkpoints").

use std::rc::Rc;
use std::time::Duration;

use crate::env::Env;
use crate::error::Error;
use crate::format::effects::Meta;
use crate::ids::LeaseId;
use crate::limits::STEP_KEYS;
use crate::node::coordinator::Coordinator;

/// The pause between two rounds over all leases, and between the steps of one.
const ROUND_PAUSE: Duration = Duration::from_secs(5);
const STEP_PAUSE: Duration = Duration::from_millis(10);

impl<E: Env> Coordinator<E> {
    /// Task that logs the checkpoints that are due, if they are enabled.
    pub(super) async fn checkpoint_leases(self: Rc<Self>) {
        let mut from = None;
        while self.limits.checkpoints_leases && self.context.stopped().is_none() {
            E::sleep(from.map_or(ROUND_PAUSE, |_| STEP_PAUSE)).await;
            from = self.checkpoint_leases_from(from.unwrap_or(LeaseId(i64::MIN)));
        }
    }

    /// Returns the lease to go on with. Must not yield: a renewal's entry has to follow these.
    fn checkpoint_leases_from(&self, from: LeaseId) -> Option<LeaseId> {
        let now = self.context.clock.now_ns();
        let (due, next) = (self.state.borrow().leases).due_for_checkpoint(from, STEP_KEYS, now);
        // Behind a revoke, a replay could apply it to a later lease with the same id.
        for id in due.into_iter().filter(|id| !self.is_revoking(id.0)) {
            self.shard.admit_log().ok()?;
            let left_s = self.state.borrow_mut().leases.begin_checkpoint(id, now)?;
            let meta = Meta::LeaseCheckpoint { id: id.0, left_s };
            (self.shard).propose_meta(self.context.order.settled(), meta, None);
        }
        next
    }

    /// Commits that the lease has its full TTL again.
    pub(super) async fn clear_lease_checkpoint(&self, id: i64) -> Result<(), Error> {
        match self.log(Meta::LeaseCheckpoint { id, left_s: 0 }).await {
            // Whatever the outcome, the renewal can be repeated with the next leader.
            Err(Error::LeaderChanged | Error::Timeout) => Err(Error::NoLeader),
            logged => logged,
        }
    }
}
