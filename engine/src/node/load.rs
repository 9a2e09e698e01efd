//! Per-core limits on the number and size of in-flight requests. Capacity is reserved before a
//! request is sent and released with its response, even if the caller has gone away.

use std::cell::Cell;
use std::fmt;
use std::rc::Rc;

use crate::error::Error;
use crate::limits::{CORE_REQUEST_BYTES_MIN, CORE_REQUESTS_MAX, NODE_REQUEST_BYTES};

/// Limits on a core's in-flight requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoadMax {
    /// Maximum number of requests.
    pub requests: usize,
    /// Maximum total size. A larger request is admitted if no other bytes are reserved.
    pub bytes: usize,
}

impl LoadMax {
    /// One core's share of the limits on a node with `cores` cores.
    pub fn of_core(cores: u16) -> Self {
        let share = NODE_REQUEST_BYTES / usize::from(cores.max(1));
        Self {
            requests: CORE_REQUESTS_MAX,
            bytes: share.max(CORE_REQUEST_BYTES_MIN),
        }
    }
}

/// Count and total size of a core's in-flight requests.
#[derive(Debug)]
pub struct Load {
    max: LoadMax,
    requests: Cell<usize>,
    bytes: Cell<usize>,
}

impl Load {
    pub fn new(max: LoadMax) -> Rc<Self> {
        Rc::new(Self {
            max,
            requests: Cell::new(0),
            bytes: Cell::new(0),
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
        self.requests.set(requests);
        self.bytes.set(all);
        Ok(Some(LoadReservation {
            load: self.clone(),
            bytes,
        }))
    }

    /// Number of requests holding a reservation.
    #[cfg(test)]
    pub fn requests(&self) -> usize {
        self.requests.get()
    }
}

/// A request's load reservation, released on drop.
pub struct LoadReservation {
    load: Rc<Load>,
    bytes: usize,
}

impl Drop for LoadReservation {
    fn drop(&mut self) {
        self.load.requests.set(self.load.requests.get() - 1);
        self.load.bytes.set(self.load.bytes.get() - self.bytes);
    }
}

impl fmt::Debug for LoadReservation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes reserved", self.bytes)
    }
}

#[cfg(test)]
mod tests;
