//! Permits for heavy work. They limit how many long reads run on the node at once, and their
//! memory. `core/heavy.rs` is the side that asks.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use crate::error::Error;
use crate::limits::{HEAVY_BYTES, HEAVY_MIN, HEAVY_WAITING_MAX};
use crate::node::context::CoreContext;
use crate::node::cost::ReadCost;
use crate::node::message::{Reply, Responder};

/// Outstanding and requested permits.
pub(crate) struct Permits {
    context: Rc<CoreContext>,
    running: Cell<usize>,
    peak: Cell<usize>,
    bytes: Cell<u64>,
    waiting: RefCell<VecDeque<(ReadCost, Responder)>>,
}

impl Permits {
    pub fn new(context: Rc<CoreContext>) -> Self {
        Self {
            context,
            running: Cell::new(0),
            peak: Cell::new(0),
            bytes: Cell::new(0),
            waiting: RefCell::default(),
        }
    }

    /// Returns the current and peak number of permits.
    pub fn running(&self) -> (usize, usize) {
        (self.running.get(), self.peak.get())
    }

    /// Grants a permit for `cost`, or queues the request until it fits.
    pub fn begin(&self, cost: ReadCost, responder: Responder) {
        let mut waiting = self.waiting.borrow_mut();
        if waiting.is_empty() && self.admits(cost) {
            self.grant(cost, responder);
        } else if waiting.len() < HEAVY_WAITING_MAX {
            waiting.push_back((cost, responder));
        } else {
            self.context.respond(responder, Err(Error::TooManyRequests));
        }
    }

    /// Releases a permit for `cost` and admits queued requests.
    pub fn end(&self, cost: ReadCost) {
        self.running.update(|running| running.saturating_sub(1));
        self.bytes.update(|all| all.saturating_sub(cost.bytes()));
        let fits = |(cost, _): &mut (ReadCost, Responder)| self.admits(*cost);
        while let Some((cost, responder)) = { self.waiting.borrow_mut().pop_front_if(fits) } {
            self.grant(cost, responder);
        }
    }

    /// Work that exceeds the whole budget runs alone.
    fn admits(&self, cost: ReadCost) -> bool {
        let running = self.running.get();
        running == 0
            || running < HEAVY_MIN.max(usize::from(self.context.cores))
                && self.bytes.get().saturating_add(cost.bytes()) <= HEAVY_BYTES
    }

    fn grant(&self, cost: ReadCost, responder: Responder) {
        self.running.update(|running| running + 1);
        self.peak.update(|peak| peak.max(self.running.get()));
        self.bytes.update(|all| all.saturating_add(cost.bytes()));
        self.context.respond(responder, Ok(().erase()));
    }
}
