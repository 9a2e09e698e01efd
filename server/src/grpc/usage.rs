//! A connection's usage of the per-core `budgets`, the ranking of connections by buffered
//! bytes, and the open call limit.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::task::Waker;

use runtime::seam::ns;

use super::limits::GIVE_UP_AFTER;

use engine::memory::Ledger;

/// Whether a client that has made no progress since `since_ns` counts as stalled.
pub(super) fn has_stalled(since_ns: u64, now_ns: u64) -> bool {
    now_ns.saturating_sub(since_ns) >= ns(GIVE_UP_AFTER)
}

/// Sort key in the large-response queue: the connection's eviction count, then its arrival order.
pub(super) type Turn = (u32, u64);

/// One connection's usage of the shared budgets.
#[derive(Debug, Default)]
pub(super) struct Usage {
    pub number: u64,
    pub unread: Cell<usize>,
    /// When the client last made read progress, and the total written to it at that time.
    pub since: Cell<u64>,
    pub taken: Cell<usize>,
    pub losses: Cell<u32>,
    /// Whether its unread responses are marked for eviction.
    pub is_given_up: Cell<bool>,
    /// Bytes of buffered messages marked for eviction.
    pub evicting_bytes: Cell<usize>,
    /// Its key in the large-response queue, while queued.
    pub turn: Cell<Option<Turn>>,
    pub begun: Cell<usize>,
    pub waiting: RefCell<BTreeMap<u32, Rc<Waiter>>>,
}

impl Usage {
    pub fn new(number: u64) -> Self {
        Self {
            number,
            ..Self::default()
        }
    }

    pub fn is_stalled(&self, now_ns: u64) -> bool {
        has_stalled(self.since.get(), now_ns)
    }

    pub fn waits(&self) -> bool {
        !self.waiting.borrow().is_empty()
    }
}

#[derive(Debug, Default)]
pub(super) struct Waiter {
    /// The reserved bytes, once the permit is granted.
    pub granted: Cell<Option<usize>>,
    pub waker: RefCell<Option<Waker>>,
}

/// Granularity of the ranking. Connections that buffer less are not listed, so that small requests,
/// the common case, cost nothing here.
const UNIT_BYTES: usize = 64 << 10;

/// A core's connections ranked by buffered message bytes, to find the largest without a scan.
#[derive(Debug, Default)]
pub(super) struct Holders {
    places: RefCell<BTreeSet<(usize, u64)>>,
    #[cfg(test)]
    pub looks: Cell<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Rank {
    units: Cell<usize>,
    /// Marked for eviction, and not listed again until that has happened.
    is_evicting: Cell<bool>,
}

impl Holders {
    pub fn set(&self, number: u64, rank: &Rank, bytes: usize) {
        let units = match rank.is_evicting.get() {
            true => 0,
            false => bytes / UNIT_BYTES,
        };
        let before = rank.units.replace(units);
        if units != before {
            let mut places = self.places.borrow_mut();
            places.remove(&(before, number));
            if units > 0 {
                places.insert((units, number));
            }
        }
    }

    /// Whether a connection that buffers `bytes` is listed.
    pub fn lists(bytes: usize) -> bool {
        bytes >= UNIT_BYTES
    }

    /// Returns the connection other than `number` that buffers the most.
    pub fn largest_except(&self, number: u64) -> Option<u64> {
        let places = self.places.borrow();
        let mut names = places.iter().rev().map(|(_, name)| *name);
        names.find(|name| {
            #[cfg(test)]
            self.looks.set(self.looks.get() + 1);
            *name != number
        })
    }

    /// Takes a connection off the list until [`Holders::relist`].
    pub fn mark_for_eviction(&self, number: u64, rank: &Rank) {
        rank.is_evicting.set(true);
        self.set(number, rank, 0);
    }

    /// Lists a connection again, with its current `bytes`.
    pub fn relist(&self, number: u64, rank: &Rank, bytes: usize) {
        rank.is_evicting.set(false);
        self.set(number, rank, bytes);
    }
}

/// Open calls guaranteed to each connection even when the core is at its limit, so that heavy
/// clients cannot lock out light ones.
const OWN_CALLS: usize = 100;

/// Beyond this many, a core's calls may not hold more memory than they leave, except for one on
/// each connection.
const ASSURED_CALLS: usize = 256;

/// About what a waiting call takes.
const CALL_BYTES: u64 = 4 << 10;

/// Limits the open calls across a core's connections. An idle call uses about 6 KiB, and a client
/// can open tens of thousands per connection.
#[derive(Debug)]
pub(super) struct OpenCalls {
    open: Rc<Cell<usize>>,
    max: usize,
    memory: Arc<Ledger>,
}

#[derive(Debug)]
pub(super) struct OpenCall {
    core: Rc<Cell<usize>>,
    connection: Rc<Cell<usize>>,
}

impl OpenCalls {
    pub fn new(max: usize, memory: Arc<Ledger>) -> Self {
        Self {
            open: Rc::default(),
            max,
            memory,
        }
    }

    /// Acquires a slot for a new call. `connection` is its connection's open call counter. Returns
    /// `None` if the call must be refused.
    pub fn take(&self, connection: &Rc<Cell<usize>>) -> Option<OpenCall> {
        let open = self.open.get();
        let lacks_memory = open >= ASSURED_CALLS && open as u64 * CALL_BYTES > self.memory.room();
        if open >= self.max && connection.get() >= OWN_CALLS || lacks_memory && connection.get() > 0
        {
            return None;
        }
        self.open.set(self.open.get() + 1);
        connection.set(connection.get() + 1);
        Some(OpenCall {
            core: self.open.clone(),
            connection: connection.clone(),
        })
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.core.set(self.core.get() - 1);
        self.connection.set(self.connection.get() - 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn call_limit_spares_connections_with_few_calls() {
        let calls = OpenCalls::new(1000, Arc::default());
        let [greedy, modest] = [(); 2].map(|()| Rc::new(Cell::new(0)));
        let mut held: Vec<_> = (0..2000).map_while(|_| calls.take(&greedy)).collect();
        assert_eq!(held.len(), 1000);
        let others: Vec<_> = (0..2000).map_while(|_| calls.take(&modest)).collect();
        assert_eq!(others.len(), OWN_CALLS);
        held.truncate(800);
        assert!(calls.take(&greedy).is_some(), "what has ended makes room");
        drop((held, others));
        assert_eq!((calls.open.get(), greedy.get(), modest.get()), (0, 0, 0));
    }
}
