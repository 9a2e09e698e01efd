//! Memory reservations for responses. A call reserves its estimated response size before it runs,
//! because merely checking a limit would admit a whole burst before the first response is counted.
//! A connection reads a bounded number of large responses from the store at once, and starts none
//! while its client's flow-control window is closed or too much is unread. The per-core budgets are
//! in `budgets`.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use super::budgets::Estimate;
use super::limits::LARGE_CALLS_MAX;
use super::receiving::{set_waker, too_many};
use super::status::Status;
use super::transport::Transport;
use super::usage::Waiter;

/// The expected size class of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cost {
    /// Negligible.
    Small,
    /// A value or a few.
    Value,
    /// Up to the size of the whole store.
    Large,
}

/// A reservation for one response, released on drop.
#[derive(Debug)]
pub(super) enum Reservation {
    Small,
    Value(Value),
    Large(Large),
}

#[derive(Debug)]
pub(super) struct Value {
    link: Rc<Transport>,
    bytes: usize,
    /// Reads also count against the per-core budget. Writes do not: they may wait for the disk, and
    /// reads must not queue behind them.
    is_read: bool,
}

impl Value {
    fn estimate(link: &Transport, is_read: bool) -> &Estimate {
        match is_read {
            true => &link.shared.value,
            false => &link.shared.former,
        }
    }
}

impl Drop for Value {
    fn drop(&mut self) {
        self.link.meter.release(self.bytes);
        if self.is_read {
            self.link.shared.values.release(self.bytes);
        }
    }
}

/// Charges a waiting call's request to the connection's buffered messages until dropped.
struct RequestCharge<'a>(&'a Transport, usize);

impl<'a> RequestCharge<'a> {
    fn new(link: &'a Transport, bytes: usize) -> Self {
        link.held.change(0, bytes);
        Self(link, bytes)
    }
}

impl Drop for RequestCharge<'_> {
    fn drop(&mut self) {
        self.0.held.change(self.1, 0);
    }
}

pub(super) struct ReservationRequest<'a> {
    pub link: &'a Rc<Transport>,
    pub id: u32,
    pub cost: Cost,
    /// Whether the call is read-only.
    pub is_read: bool,
    pub request: usize,
    /// On a retry, the size of the response that did not fit. Otherwise 0.
    pub answer: usize,
}

impl ReservationRequest<'_> {
    /// Waits for a reservation on the connection and, for larger responses, in the core's budget.
    /// Fails if the connection's buffered messages are evicted meanwhile.
    pub async fn find(&self) -> Result<Reservation, Status> {
        if self.has_room()
            && let Some(room) = self.take()
        {
            return Ok(room);
        }
        let evictions = &self.link.held.evictions;
        let before = evictions.get();
        let _kept = RequestCharge::new(self.link, self.request);
        let _place = QueueTicket(self.link, self.id);
        let mut room = pin!(async {
            poll_fn(|cx| self.poll_room(cx)).await;
            match self.take() {
                Some(room) => room,
                None => Reservation::Large(self.link.large(self.id).await),
            }
        });
        // Eviction wakes the call, so no waker is registered here.
        poll_fn(|cx| match evictions.get() == before {
            true => room.as_mut().poll(cx).map(Ok),
            false => Poll::Ready(Err(too_many())),
        })
        .await
    }

    fn counts_for_all(&self) -> bool {
        self.cost == Cost::Value && self.is_read
    }

    fn has_room(&self) -> bool {
        let values = &self.link.shared.values;
        self.link.meter.has_room() && (!self.counts_for_all() || values.has_room())
    }

    fn poll_room(&self, cx: &mut Context<'_>) -> Poll<()> {
        let values = &self.link.shared.values;
        if self.link.meter.poll_room(self.id.into(), cx).is_pending() {
            values.wake_next();
            return Poll::Pending;
        }
        if self.counts_for_all() {
            return values.poll_room(name(self.link, self.id), cx);
        }
        Poll::Ready(())
    }

    /// Reserves without waiting. Returns `None` if a large response has to wait.
    fn take(&self) -> Option<Reservation> {
        match self.cost {
            Cost::Small => Some(Reservation::Small),
            Cost::Large => self.link.try_large(self.id).map(Reservation::Large),
            Cost::Value => {
                let (link, is_read) = (self.link.clone(), self.is_read);
                let bytes = Value::estimate(&link, is_read).get().max(self.answer);
                link.meter.add(bytes);
                if is_read {
                    link.shared.values.add(bytes);
                }
                Some(Reservation::Value(Value {
                    link,
                    bytes,
                    is_read,
                }))
            }
        }
    }
}

/// Returns a waiter ID that is unique across the core's connections.
fn name(link: &Transport, id: u32) -> u64 {
    link.usage.number << 32 | u64::from(id)
}

/// Deregisters a waiter on drop, including when the connection drops all its calls. A stale waiter
/// would swallow the next one's wake-up.
struct QueueTicket<'a>(&'a Transport, u32);

impl Drop for QueueTicket<'_> {
    fn drop(&mut self) {
        let Self(link, id) = self;
        link.meter.forget((*id).into());
        link.shared.values.forget(name(link, *id));
    }
}

impl Reservation {
    /// Whether a response of `bytes` may be kept. A read that exceeded its reservation on a full
    /// connection is discarded, since it can be repeated.
    pub fn admits(&self, bytes: usize) -> bool {
        match self {
            Self::Value(value) if value.is_read => {
                bytes <= value.bytes || value.link.meter.has_room()
            }
            _ => true,
        }
    }

    /// Whether a write's response of `bytes` must be dropped. A write cannot be repeated, so this
    /// is the last resort: the response exceeds its reservation, its connection has more than
    /// `queued_max` unread, and the core is far over its budget.
    pub fn overflows(&self, bytes: usize, queued_max: usize) -> bool {
        match self {
            Self::Value(value) if !value.is_read && bytes > value.bytes => {
                let (link, unread) = (&value.link, value.link.unread());
                unread > queued_max && link.shared.is_far_over_with(&link.usage, unread)
            }
            _ => false,
        }
    }

    pub fn learn(&self, bytes: usize) {
        match self {
            Self::Small => {}
            Self::Value(value) => Value::estimate(&value.link, value.is_read).learn(bytes),
            Self::Large(large) => large.learn(bytes),
        }
    }

    /// Releases the reservation once the actual response of `bytes` is queued and counted.
    pub fn settle(self, link: &Transport, bytes: usize, now_ns: impl Fn() -> u64) {
        self.learn(bytes);
        if let Self::Large(_) = self {
            link.shared.note_unread(link, link.unread(), now_ns());
        }
    }
}

/// Maximum number of waiting calls to scan for one with an open flow-control window.
const LOOK_MAX: usize = 16;

/// A permit to read a large response from the store, released on drop.
#[derive(Debug)]
pub struct Large {
    link: Rc<Transport>,
    bytes: usize,
}

impl Large {
    /// Counts a new large response, reserves its estimated size and returns that size.
    fn begin(link: &Transport) -> usize {
        let usage = &link.usage;
        usage.begun.set(usage.begun.get() + 1);
        let bytes = link.shared.large.get();
        link.shared.set_aside(bytes);
        bytes
    }

    pub fn learn(&self, bytes: usize) {
        self.link.shared.large.learn(bytes);
    }
}

impl Drop for Large {
    fn drop(&mut self) {
        let (link, shared) = (&self.link, &self.link.shared);
        link.usage.begun.set(link.usage.begun.get() - 1);
        shared.give_back(self.bytes);
        shared.enter(link.clone());
        shared.admit();
    }
}

struct Waiting {
    link: Rc<Transport>,
    id: u32,
    waiter: Rc<Waiter>,
}

impl Waiting {
    fn take(&self) -> Option<Large> {
        let bytes = self.waiter.granted.take()?;
        let link = self.link.clone();
        Some(Large { link, bytes })
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        drop(self.take());
        let usage = &self.link.usage;
        usage.waiting.borrow_mut().remove(&self.id);
        if !usage.waits() {
            self.link.shared.leave(usage);
        }
    }
}

impl Transport {
    /// Returns a large-response permit for a stream if one is available without waiting.
    pub fn try_large(self: &Rc<Self>, id: u32) -> Option<Large> {
        let shared = &self.shared;
        let is_first = !self.usage.waits() && !shared.has_queue();
        (is_first && self.may_begin(id) && shared.has_large_budget()).then(|| Large {
            bytes: Large::begin(self),
            link: self.clone(),
        })
    }

    pub async fn large(self: &Rc<Self>, id: u32) -> Large {
        if let Some(large) = self.try_large(id) {
            return large;
        }
        let waiter = Rc::new(Waiter::default());
        self.usage.waiting.borrow_mut().insert(id, waiter.clone());
        let waiting = Waiting {
            link: self.clone(),
            id,
            waiter,
        };
        self.offer();
        poll_fn(|cx| match waiting.take() {
            Some(large) => Poll::Ready(large),
            None => {
                set_waker(&mut waiting.waiter.waker.borrow_mut(), cx);
                Poll::Pending
            }
        })
        .await
    }

    pub fn offer(self: &Rc<Self>) {
        if self.usage.waits() {
            self.shared.enter(self.clone());
            self.shared.admit();
        }
    }

    /// Grants a permit to the first eligible waiting call. Returns false if there is none.
    pub fn grant(&self) -> bool {
        let Some(id) = self.next_to_begin() else {
            return false;
        };
        let waiter = self.usage.waiting.borrow_mut().remove(&id);
        if let Some(waiter) = waiter {
            waiter.granted.set(Some(Large::begin(self)));
            let waker = waiter.waker.take();
            waker.into_iter().for_each(Waker::wake);
        }
        true
    }

    /// Returns the first waiting call that is blocked only by the core's budget.
    pub fn next_to_begin(&self) -> Option<u32> {
        let waiting = self.usage.waiting.borrow();
        let first = waiting.keys().take(LOOK_MAX).copied();
        first.into_iter().find(|id| self.may_begin(*id))
    }

    fn may_begin(&self, id: u32) -> bool {
        let has_slot = self.usage.begun.get() < LARGE_CALLS_MAX;
        has_slot && self.meter.has_room() && self.h2.borrow().has_window(id)
    }
}

#[cfg(test)]
mod tests;
