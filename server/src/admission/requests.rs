//! A core's memory for open calls, and for requests that are incomplete or wait for their
//! responses' memory. Large messages come in a few at a time, and flow control keeps the others in
//! the client. If a core still has too much, the connection that holds the most loses its requests.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::task::Poll;

use engine::error::Error;
use engine::request::connection::ConnectionId;
use engine::request::meter::{Meter, Reserved};

use super::Output;
use super::limits::{ASSURED_CALLS, CALL_BYTES, Limits, OWN_CALLS, SMALL_BYTES_MAX};

#[derive(Debug)]
pub struct Requests {
    limits: Limits,
    /// The connections that held requests after their last turns, by their bytes. One is evicted by
    /// removing it.
    holders: RefCell<BTreeMap<(usize, ConnectionId), Weak<dyn Output>>>,
    bytes: Cell<usize>,
    calls: Rc<Meter>,
}

impl Requests {
    pub(super) fn new(limits: &Limits) -> Self {
        Self {
            limits: limits.clone(),
            holders: RefCell::default(),
            bytes: Cell::new(0),
            calls: Rc::default(),
        }
    }

    /// The bytes of messages that are incomplete or not yet consumed by their calls.
    pub fn bytes(&self) -> usize {
        self.bytes.get()
    }

    fn add(&self, holder: (usize, ConnectionId), output: Weak<dyn Output>) {
        self.bytes.update(|all| all + holder.0);
        let before = self.holders.borrow_mut().insert(holder, output);
        assert!(before.is_none(), "a connection counts once");
    }

    fn remove(&self, holder: (usize, ConnectionId)) -> Option<Weak<dyn Output>> {
        let output = self.holders.borrow_mut().remove(&holder)?;
        self.bytes.update(|all| all - holder.0);
        Some(output)
    }

    /// Evicts the largest holders until the core is within its limit. Fails if `asking` is itself
    /// the largest, unless it holds little.
    fn make_room(&self, asking: (usize, ConnectionId)) -> bool {
        while self.bytes() > self.limits.partial_max() {
            let largest = (self.holders.borrow().keys().copied()).rfind(|it| *it != asking);
            let largest = largest.filter(|it| it.0 > asking.0 || asking.0 < SMALL_BYTES_MAX);
            let Some(output) = largest.and_then(|it| self.remove(it)) else {
                return false;
            };
            output.upgrade().inspect(|it| it.touch());
        }
        true
    }
}

/// One connection's part of the [`Requests`].
#[derive(Debug)]
pub(crate) struct Held {
    pub connection: ConnectionId,
    core: Rc<Requests>,
    output: Weak<dyn Output>,
    /// The messages that are incomplete, or that calls hold while they wait.
    pub messages: Rc<Meter>,
    /// The bytes with which it was last made one of the core's holders.
    counted_bytes: Cell<usize>,
    /// How often the connection has dropped its requests.
    evictions: Cell<u64>,
    calls: Rc<Meter>,
}

impl Held {
    pub fn new(core: &Rc<Requests>, id: ConnectionId, output: Weak<dyn Output>) -> Rc<Self> {
        Rc::new(Self {
            connection: id,
            core: core.clone(),
            output,
            messages: Rc::default(),
            counted_bytes: Cell::new(0),
            evictions: Cell::new(0),
            calls: Meter::within(&core.calls),
        })
    }

    pub fn limits(&self) -> &Limits {
        &self.core.limits
    }

    pub fn open_calls(&self) -> usize {
        self.calls.bytes() / CALL_BYTES
    }

    /// Counts a new call until the result is dropped. `None` if it must be refused.
    pub fn open_call(&self) -> Option<Reserved> {
        let (own, all) = (self.open_calls(), self.core.calls.bytes() / CALL_BYTES);
        let is_full = all >= self.limits().core_calls_max && own >= OWN_CALLS;
        let lacks_memory = || (all * CALL_BYTES) as u64 > self.limits().memory.room();
        let is_refused = is_full || own > 0 && all >= ASSURED_CALLS && lacks_memory();
        (!is_refused).then(|| self.calls.reserve(CALL_BYTES))
    }

    fn holder(&self) -> (usize, ConnectionId) {
        (self.counted_bytes.get(), self.connection)
    }

    fn is_evicted(&self) -> bool {
        self.counted_bytes.get() > 0 && !self.core.holders.borrow().contains_key(&self.holder())
    }

    /// Tells the core what is held now. To be called after each turn.
    pub fn count(&self) {
        let bytes = self.messages.bytes();
        if bytes != self.counted_bytes.get() && !self.is_evicted() {
            self.core.remove(self.holder());
            self.counted_bytes.set(bytes);
            if bytes > 0 {
                self.core.add(self.holder(), self.output.clone());
            }
        }
    }

    /// Whether a call that buffers more must be refused. May evict other connections instead.
    pub fn is_refused(&self) -> bool {
        self.core.bytes() + self.messages.bytes() > self.limits().partial_max() && {
            self.count();
            !self.core.make_room(self.holder())
        }
    }

    /// Whether the connection is to drop its requests now, and to wake all its calls.
    pub fn take_eviction(&self) -> bool {
        let is_evicted = self.is_evicted();
        if is_evicted {
            self.counted_bytes.set(0);
            self.evictions.update(|count| count + 1);
        }
        is_evicted
    }

    /// Counts a request of `bytes` until `wait` has ended.
    ///
    /// # Errors
    /// The connection's requests were evicted meanwhile.
    pub(super) async fn keep_while<T>(
        &self,
        bytes: usize,
        wait: impl Future<Output = T>,
    ) -> Result<T, Error> {
        let _kept = self.messages.reserve(bytes);
        let (before, mut wait) = (self.evictions.get(), pin!(wait));
        poll_fn(|cx| match bytes == 0 || self.evictions.get() == before {
            true => wait.as_mut().poll(cx).map(Ok),
            false => Poll::Ready(Err(Error::TooManyRequests)),
        })
        .await
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.core.remove(self.holder());
    }
}

#[cfg(test)]
mod tests;
