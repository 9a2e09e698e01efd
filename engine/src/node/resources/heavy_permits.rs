//! Permits for heavy work. They limit how many long reads run on the node at once, and their
//! memory. `frontend/heavy.rs` is the side that asks.
//!
//! The queue is served in rounds, in each of which a connection has one request.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use futures::channel::oneshot;

use crate::error::{Error, Limit};
use crate::limits::{HEAVY_BYTES, HEAVY_MIN, HEAVY_WAITING_MAX};
use crate::memory::Ledger;
use crate::request::connection::ConnectionId;

/// Asks for a permit.
#[derive(Clone, Debug)]
pub struct PermitRequest {
    pub id: u64,
    pub connection: Option<ConnectionId>,
    /// The memory that the work may take.
    pub bytes: u64,
}

/// Outstanding and requested permits.
pub(crate) struct Permits {
    running_max: usize,
    memory: Arc<Ledger>,
    /// The bytes of each, by id.
    running: RefCell<BTreeMap<u64, u64>>,
    peak: Cell<usize>,
    /// The round of the last permit.
    round: Cell<u64>,
    /// Sorted by round.
    waiting: RefCell<VecDeque<Waiter>>,
}

struct Waiter {
    round: u64,
    request: PermitRequest,
    granted: oneshot::Sender<Result<(), Error>>,
}

impl Permits {
    pub fn new(cores: u16, memory: Arc<Ledger>) -> Self {
        Self {
            running_max: HEAVY_MIN.max(cores.into()),
            memory,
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

    /// Queues a request now, and resolves once its permit fits. A full queue refuses the newest
    /// request of the connection with the most waiting.
    pub fn begin(&self, request: PermitRequest) -> impl Future<Output = Result<(), Error>> + use<> {
        let (granted, outcome) = oneshot::channel();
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
                granted,
            },
        );
        let refused = waiting.remove(HEAVY_WAITING_MAX);
        drop(waiting);
        if let Some(refused) = refused {
            let _ = refused.granted.send(Err(Limit::HeavyRequests.into()));
        }
        self.grant();
        async { outcome.await.unwrap_or(Err(Error::Stopped)) }
    }

    /// Releases a permit, or withdraws the request for it.
    pub fn end(&self, id: u64) {
        if self.running.borrow_mut().remove(&id).is_none() {
            self.waiting.borrow_mut().retain(|it| it.request.id != id);
        }
        self.grant();
    }

    fn grant(&self) {
        let fits = |it: &mut Waiter| self.admits(it.request.bytes);
        while let Some(next) = { self.waiting.borrow_mut().pop_front_if(fits) } {
            self.round.set(next.round);
            self.running
                .borrow_mut()
                .insert(next.request.id, next.request.bytes);
            self.peak
                .update(|peak| peak.max(self.running.borrow().len()));
            let _ = next.granted.send(Ok(()));
        }
    }

    /// Work that exceeds the whole budget runs alone.
    fn admits(&self, bytes: u64) -> bool {
        let running = self.running.borrow();
        let all = running.values().copied().fold(bytes, u64::saturating_add);
        running.is_empty()
            || running.len() < self.running_max && all <= HEAVY_BYTES.min(self.memory.room())
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn connections_take_turns_and_a_withdrawn_request_gets_no_permit() {
        let permits = Permits::new(1, Arc::default());
        let [first, second, third, other] = [(1, 1), (2, 1), (3, 1), (4, 2)].map(|(id, of)| {
            let (connection, bytes) = (Some(ConnectionId(of)), HEAVY_BYTES);
            permits.begin(PermitRequest {
                id,
                connection,
                bytes,
            })
        });
        assert_eq!(first.now_or_never(), Some(Ok(())));
        permits.end(2);
        permits.end(1);
        assert_eq!(second.now_or_never(), Some(Err(Error::Stopped)));
        assert_eq!(other.now_or_never(), Some(Ok(())));
        assert_eq!(third.now_or_never(), None);
        assert_eq!(permits.running(), (1, 1));
    }
}
