//! Write backpressure. While a shard stages data faster than it can seal it into pages, new writes
//! are parked rather than rejected. Checked on submission and after page writes.

use std::rc::Rc;
use std::time::Duration;

use crate::env::Env;
use crate::node::check;
use crate::node::message::ShardRequest;
use crate::node::shard::Shard;
use crate::node::shard::upkeep::state::Upkeep;

/// Delay between rounds of admitting parked writes. It lets one round stage its data before the
/// next checks the staged size.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A round admits at most 1/N of the staging limit.
const PARTS: u64 = 8;

/// Maximum writes admitted per round.
const ADMIT_MAX: usize = 1024;

impl Upkeep {
    /// Whether writes must wait for sealing or for log space.
    pub(crate) fn has_backpressure(&self) -> bool {
        self.behind.get()
    }
}

impl<E: Env> Shard<E> {
    /// Whether staged data must be sealed before more is accepted. False on a full disk, where
    /// waiting would not help.
    pub(crate) fn is_over_staging_limit(&self) -> bool {
        self.staging.are_exceeded(&self.store.borrow().index) && !self.context.space.is_full()
    }

    /// Updates the backpressure state. Called whenever the staged size changes.
    pub(crate) fn update_backpressure(&self) {
        let upkeep = &self.upkeep;
        let space = &self.context.space;
        // Puts would use up a reserve that cannot be put back, before the disk counts as full.
        let is_short = (self.log_is_short() || space.is_free_overstated()) && !space.is_full();
        // The reserve must hold all that is staged, and the log cannot grow while it is released.
        let is_stuck =
            (upkeep.shortage.is_noticed() || space.is_reserve_released()) && !space.is_full();
        let behind = self.is_over_staging_limit() || is_short || is_stuck;
        if upkeep.behind.replace(behind) != behind {
            if behind && is_short {
                self.context.ask_checkpoint();
            }
            // The background task admits the parked writes.
            upkeep.wake();
        }
    }

    /// Evaluates parked writes in FIFO order until the shard falls behind again. Works in
    /// bounded rounds so that a burst does not overload it.
    pub(crate) fn admit_parked(self: &Rc<Self>) {
        let mut left = self.staging.bytes_max() / PARTS;
        let mut changes = 0;
        while !self.upkeep.has_backpressure() {
            let Some((request, responder)) = self.parked.borrow_mut().pop_front() else {
                return;
            };
            self.lead.has_admitted.set(true);
            left = left.saturating_sub(bytes(&request));
            self.submit(request, responder);
            changes += 1;
            if left == 0 || changes == ADMIT_MAX {
                return self.admit_parked_soon();
            }
        }
    }

    fn admit_parked_soon(self: &Rc<Self>) {
        if self.admits_soon.replace(true) {
            return;
        }
        let shard = self.clone();
        E::spawn(async move {
            E::sleep(POLL_INTERVAL).await;
            shard.admits_soon.set(false);
            shard.admit_parked();
        });
    }
}

/// Approximate bytes that a write adds.
fn bytes(request: &ShardRequest) -> u64 {
    match request {
        ShardRequest::Put(request) => check::put_cost(request),
        ShardRequest::WaitForRoom(wait) => wait.0 as u64,
        _ => 0,
    }
}
