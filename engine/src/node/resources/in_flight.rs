//! Per-core limits on the number and size of in-flight requests. Capacity is reserved before a
//! request is sent and released with its response, even if the caller has gone away.
//!
//! The last slots and bytes are a reserve, of which one connection gets only a share. Until that is
//! needed, nothing is counted by connection.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use crate::error::{Error, Limit};
use crate::memory::Ledger;
use crate::node::options::LoadMax;
use crate::request::connection::ConnectionId;

/// The reserve is 1/N of a limit. A connection may take of it up to 1/N of what is still free.
const RESERVE_PARTS: usize = 8;

/// The least that a request takes in memory. Smaller ones, such as deletes, are only counted.
const CALL_BYTES: usize = 1024;

/// Count and total size of a core's in-flight requests.
#[derive(Debug)]
pub struct Load {
    max: LoadMax,
    memory: Arc<Ledger>,
    requests: Cell<usize>,
    bytes: Cell<usize>,
    /// The requests and the bytes that each connection has from the reserve.
    shares: RefCell<BTreeMap<ConnectionId, (usize, usize)>>,
}

impl Load {
    pub fn new(max: LoadMax) -> Rc<Self> {
        Self::within(max, Arc::default())
    }

    /// With limits that are lower while `memory` is short.
    pub fn within(max: LoadMax, memory: Arc<Ledger>) -> Rc<Self> {
        Rc::new(Self {
            max,
            memory,
            requests: Cell::new(0),
            bytes: Cell::new(0),
            shares: RefCell::default(),
        })
    }

    /// Reserves one request slot and `bytes` bytes until the returned guard is dropped. Internal
    /// requests pass `None` and are exempt: the work they belong to bounds them, and rejecting one
    /// would leave that work half done.
    ///
    /// # Errors
    /// A limit would be exceeded.
    pub fn hold(self: &Rc<Self>, bytes: Option<usize>) -> Result<Option<LoadReservation>, Error> {
        let Some(bytes) = bytes else { return Ok(None) };
        let requests = self.requests.get() + 1;
        let all = self.bytes.get() + bytes;
        if requests > self.max.requests || (self.bytes.get() > 0 && all > self.max.bytes) {
            return Err(Error::TooManyRequests);
        }
        let share = self.memory.share();
        let is_large = bytes > CALL_BYTES && self.bytes.get() > 0;
        if requests * CALL_BYTES > share || is_large && all > share {
            return Err(self.memory.refuse(Limit::Memory).into());
        }
        let share_of = self.take_share(bytes, share)?;
        self.requests.set(requests);
        self.bytes.set(all);
        Ok(Some(LoadReservation {
            load: self.clone(),
            bytes,
            share_of,
        }))
    }

    /// Returns the connection that is charged, if a request of `bytes` draws on the reserve.
    fn take_share(&self, bytes: usize, memory: usize) -> Result<Option<ConnectionId>, Limit> {
        let requests_max = self.max.requests.min(memory / CALL_BYTES);
        let bytes_max = match bytes > CALL_BYTES {
            true => self.max.bytes.min(memory),
            false => self.max.bytes,
        };
        let free = requests_max - self.requests.get();
        let free_bytes = bytes_max.saturating_sub(self.bytes.get() + bytes);
        let lacks_slots = free <= requests_max / RESERVE_PARTS;
        let lacks_bytes = bytes > 0 && free_bytes <= bytes_max / RESERVE_PARTS;
        let is_short = lacks_slots || lacks_bytes;
        let Some(connection) = is_short.then(ConnectionId::current).flatten() else {
            return Ok(None);
        };
        let mut shares = self.shares.borrow_mut();
        let (own, own_bytes) = shares.entry(connection).or_default();
        if lacks_slots && *own > free / RESERVE_PARTS
            || lacks_bytes && *own_bytes > free_bytes / RESERVE_PARTS
        {
            return Err(Limit::ConnectionRequests);
        }
        (*own, *own_bytes) = (*own + 1, *own_bytes + bytes);
        Ok(Some(connection))
    }

    /// Number of requests holding a reservation.
    #[cfg(any(test, feature = "testing"))]
    pub fn requests(&self) -> usize {
        self.requests.get()
    }
}

/// A request's load reservation, released on drop.
#[derive(Debug)]
pub struct LoadReservation {
    load: Rc<Load>,
    bytes: usize,
    share_of: Option<ConnectionId>,
}

impl Drop for LoadReservation {
    fn drop(&mut self) {
        self.load.requests.set(self.load.requests.get() - 1);
        self.load.bytes.set(self.load.bytes.get() - self.bytes);
        if let Some(connection) = &self.share_of {
            let mut shares = self.load.shares.borrow_mut();
            let (own, own_bytes) = shares.get_mut(connection).expect("it has this slot");
            (*own, *own_bytes) = (*own - 1, *own_bytes - self.bytes);
            if *own == 0 {
                shares.remove(connection);
            }
        }
    }
}

#[cfg(test)]
mod tests;
