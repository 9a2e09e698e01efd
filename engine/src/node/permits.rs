//! Permits for heavy work. They limit how many long reads run on the node at once, and their
//! memory. `core/heavy.rs` is the side that asks.
//!
//! The queue is served in rounds, in each of which a connection has one request.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use crate::error::{Error, Limit};
use crate::limits::{HEAVY_BYTES, HEAVY_MIN, HEAVY_WAITING_MAX};
use crate::node::context::CoreContext;
use crate::node::cost::ReadCost;
use crate::node::message::{BeginHeavy, Reply, Responder};

/// Outstanding and requested permits.
pub(crate) struct Permits {
    context: Rc<CoreContext>,
    /// By id.
    running: RefCell<BTreeMap<u64, ReadCost>>,
    peak: Cell<usize>,
    /// That of the last permit.
    round: Cell<u64>,
    /// Sorted by round.
    waiting: RefCell<VecDeque<Waiter>>,
}

struct Waiter {
    round: u64,
    request: BeginHeavy,
    responder: Responder,
}

impl Permits {
    pub fn new(context: Rc<CoreContext>) -> Self {
        Self {
            context,
            running: RefCell::default(),
            peak: Cell::new(0),
            round: Cell::new(0),
            waiting: RefCell::default(),
        }
    }

    /// Returns the current and peak number of permits.
    pub fn running(&self) -> (usize, usize) {
        (self.running.borrow().len(), self.peak.get())
    }

    /// Grants a permit once it fits. A full queue refuses its last request, which is one of the
    /// connection that has the most.
    pub fn begin(&self, request: BeginHeavy, responder: Responder) {
        let mut waiting = self.waiting.borrow_mut();
        let own = waiting
            .iter()
            .rfind(|it| it.request.connection == request.connection);
        let round = own.map_or(self.round.get(), |it| it.round) + 1;
        let place = waiting.partition_point(|it| it.round <= round);
        waiting.insert(
            place,
            Waiter {
                round,
                request,
                responder,
            },
        );
        let refused = waiting.remove(HEAVY_WAITING_MAX);
        drop(waiting);
        if let Some(refused) = refused {
            self.context
                .mailbox
                .respond(refused.responder, Err(Limit::HeavyRequests.into()));
        }
        self.grant();
    }

    /// Releases a permit, or withdraws the request for it.
    pub fn end(&self, id: u64) {
        if self.running.borrow_mut().remove(&id).is_none() {
            let place = self
                .waiting
                .borrow()
                .iter()
                .position(|it| it.request.id == id);
            if let Some(withdrawn) = place.and_then(|at| self.waiting.borrow_mut().remove(at)) {
                // Nobody reads this, but it frees the reply's slot.
                self.context
                    .mailbox
                    .respond(withdrawn.responder, Err(Error::Stopped));
            }
        }
        self.grant();
    }

    fn grant(&self) {
        let fits = |it: &mut Waiter| self.admits(it.request.cost);
        while let Some(next) = { self.waiting.borrow_mut().pop_front_if(fits) } {
            self.round.set(next.round);
            self.running
                .borrow_mut()
                .insert(next.request.id, next.request.cost);
            self.peak
                .update(|peak| peak.max(self.running.borrow().len()));
            self.context.mailbox.respond(next.responder, Ok(().erase()));
        }
    }

    /// Work that exceeds the whole budget runs alone.
    fn admits(&self, cost: ReadCost) -> bool {
        let running = self.running.borrow();
        let bytes = running.values().map(|it| it.bytes());
        running.is_empty()
            || running.len() < HEAVY_MIN.max(usize::from(self.context.cores))
                && bytes.fold(cost.bytes(), u64::saturating_add)
                    <= HEAVY_BYTES.min(self.context.memory.room())
    }
}
