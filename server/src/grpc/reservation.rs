//! Memory reservations for responses. A call reserves its estimated response size before it runs,
//! because merely checking a limit would admit a whole burst before the first response is counted.
//! The per-core budgets are in `budgets`.
//!
//! A response waits only for others of its class:
//!
//! | class | starts while |
//! |---|---|
//! | small | the connection has few small ones queued, which is so unless it reads nothing at all |
//! | medium | the connection has few medium ones queued, or a large one could start |
//! | large | it gets a permit: the core is within its budget, and the connection within half |
//!
//! While unread responses use up the memory, a connection's calls also wait until it has none.
//!
//! The request tells only how large a response may be. If one of that size would have to wait, the
//! service measures it, and the call waits with the class that it really has.
//!
//! A read that holds its reservation while the leader is confirmed holds it for a round trip. So
//! once room is scarce, reads are confirmed before they reserve.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use super::budgets::Estimate;
use super::limits::{LARGE_CALLS_MAX, MEDIUM_BYTES_MAX, SMALL_BYTES_MAX};
use super::meter::Meter;
use super::receiving::{set_waker, too_many};
use super::status::Status;
use super::transport::Transport;
use super::usage::Waiter;

/// How often a read is repeated because its response has outgrown its reservation.
const REPEATS_MAX: u8 = 4;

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
pub enum Reservation {
    Small,
    Value(Value),
    Large(Large),
}

#[derive(Debug)]
pub struct Value {
    link: Rc<Transport>,
    bytes: usize,
    /// Whether the bytes are reserved among the medium responses.
    is_medium: bool,
    /// Whether the call asks for a value or a few, so that its size says something about the next.
    is_typical: bool,
    /// Reads also count against the per-core budget. Writes do not: they may wait for the disk, and
    /// reads must not queue behind them.
    is_read: bool,
}

impl Value {
    fn estimate(&self) -> &Estimate {
        match self.is_read {
            true => &self.link.shared.value,
            false => &self.link.shared.former,
        }
    }

    fn meter(&self) -> &Meter {
        match self.is_medium {
            true => &self.link.medium,
            false => &self.link.small,
        }
    }
}

impl Drop for Value {
    fn drop(&mut self) {
        self.meter().sub(self.bytes);
        if self.is_read {
            self.link.shared.values.sub(self.bytes);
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
    /// Whether the response is one of a stream, which counts with the large ones whatever its size.
    pub is_part: bool,
    pub request: usize,
}

impl ReservationRequest<'_> {
    /// Waits for a reservation. Calls `measure` for the response's size if that decides whether it
    /// has to wait. Fails if the connection's buffered messages are evicted meanwhile.
    pub async fn find(&self, measure: impl AsyncFnOnce() -> usize) -> Result<Reservation, Status> {
        if self.has_room()
            && let Some(room) = self.take()
        {
            return Ok(room);
        }
        self.queue(async {
            poll_fn(|cx| self.poll_room(cx)).await;
            match self.take() {
                Some(room) => room,
                None => Box::pin(async { self.wait(measure().await).await }).await,
            }
        })
        .await
    }

    /// Like [`Self::find`], for a response that was discarded `repeats` times and last had `bytes`.
    /// One that keeps growing waits for a permit, under which any size is kept.
    pub async fn find_again(&self, bytes: usize, repeats: u8) -> Result<Reservation, Status> {
        let bytes = match repeats {
            ..REPEATS_MAX => bytes,
            _ => bytes.max(MEDIUM_BYTES_MAX + 1),
        };
        self.queue(self.wait(bytes)).await
    }

    /// Whether this is a read that would wait for room, or leave little of it to others.
    pub fn is_scarce(&self) -> bool {
        let link = self.link;
        self.counts_for_all()
            && (link.small.is_half_full()
                || link.shared.values.is_half_full()
                || self.cost == Cost::Large && !link.may_begin_now())
    }

    /// Counts the request among the connection's buffered messages until `room` is ready.
    pub async fn queue<T>(&self, room: impl Future<Output = T>) -> Result<T, Status> {
        let evictions = &self.link.held.evictions;
        let before = evictions.get();
        let _kept = RequestCharge::new(self.link, self.request);
        let _place = QueueTicket(self.link, self.id);
        let mut room = pin!(room);
        // Eviction wakes the call, so no waker is registered here.
        poll_fn(|cx| match evictions.get() == before {
            true => room.as_mut().poll(cx).map(Ok),
            false => Poll::Ready(Err(too_many())),
        })
        .await
    }

    /// Waits for a reservation in the class of a response of `bytes`.
    async fn wait(&self, bytes: usize) -> Reservation {
        let (link, id) = (self.link, self.id);
        poll_fn(|cx| link.windowless.poll(id, self.has_window(), cx)).await;
        if link.is_small(id, bytes) || self.is_part && bytes <= SMALL_BYTES_MAX {
            poll_fn(|cx| self.poll_room(cx)).await;
            return self.value(bytes, false);
        }
        let may_be_medium = bytes <= MEDIUM_BYTES_MAX && !self.is_part;
        let mut permit = pin!(link.large(id));
        poll_fn(|cx| {
            if may_be_medium && self.poll_meter(&link.medium, cx).is_ready() {
                return Poll::Ready(self.value(bytes, true));
            }
            permit.as_mut().poll(cx).map(Reservation::Large)
        })
        .await
    }

    /// Nothing is read for a client that takes none of it. A stream has its own limit.
    fn has_window(&self) -> bool {
        self.is_part || self.link.h2.borrow().window(self.id) > 0
    }

    fn counts_for_all(&self) -> bool {
        self.cost != Cost::Small && self.is_read
    }

    fn has_room(&self) -> bool {
        let values = &self.link.shared.values;
        !self.link.is_rationed()
            && self.link.small.has_room()
            && (!self.counts_for_all() || values.has_room())
    }

    fn poll_room(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.poll_meter(&self.link.small, cx)
    }

    fn poll_meter(&self, meter: &Meter, cx: &mut Context<'_>) -> Poll<()> {
        let (values, name) = (&self.link.shared.values, name(self.link, self.id));
        let ration = self
            .link
            .rationed
            .poll(self.id, !self.link.is_rationed(), cx);
        if ration.is_pending() || meter.poll_room(self.id.into(), cx).is_pending() {
            values.wake_next();
            return Poll::Pending;
        }
        match self.counts_for_all() {
            true => values.poll_room(name, cx),
            false => Poll::Ready(()),
        }
    }

    /// Reserves without waiting, if there is room for the largest response that the call may have.
    fn take(&self) -> Option<Reservation> {
        match self.cost {
            Cost::Small => Some(Reservation::Small),
            Cost::Value => self.link.medium.has_room().then(|| self.value(0, false)),
            Cost::Large if self.has_window() => self.link.try_large().map(Reservation::Large),
            Cost::Large => None,
        }
    }

    fn value(&self, bytes: usize, is_medium: bool) -> Reservation {
        let mut value = Value {
            link: self.link.clone(),
            bytes,
            is_medium,
            is_typical: self.cost == Cost::Value,
            is_read: self.is_read,
        };
        value.bytes = value.estimate().get().max(bytes);
        value.meter().add(value.bytes);
        if value.is_read {
            self.link.shared.values.add(value.bytes);
        }
        Reservation::Value(value)
    }

    /// Whether a response of `bytes` may be kept. A read for whose class there is no room is
    /// discarded, since it can be repeated.
    pub fn admits(&self, room: &Reservation, bytes: usize) -> bool {
        let link = self.link;
        match room {
            Reservation::Value(value) if value.is_read => {
                link.is_small(self.id, bytes)
                    || value.is_medium && bytes <= value.bytes
                    || bytes <= MEDIUM_BYTES_MAX && link.medium.has_room()
                    || self.has_window() && link.may_begin_now()
            }
            _ => true,
        }
    }

    /// Whether a write's response of `bytes` must be dropped. A write cannot be repeated, so this
    /// is the last resort: the response exceeds its reservation, there is no room for its class,
    /// and the core is far over its budget. Or the memory is all but gone.
    pub fn overflows(&self, room: &Reservation, bytes: usize) -> bool {
        let link = self.link;
        if !self.is_read && link.shared.check_room(bytes).is_err() {
            return true;
        }
        matches!(room, Reservation::Value(value) if !value.is_read && bytes > value.bytes)
            && !link.is_small(self.id, bytes)
            && !link.medium.has_room()
            && link.is_throttling()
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
        link.small.forget((*id).into());
        link.medium.forget((*id).into());
        link.windowless.forget(*id);
        link.rationed.forget(*id);
        link.shared.values.forget(name(link, *id));
    }
}

impl Reservation {
    /// Returns the meter in which a unary call's response of `bytes` counts while it is queued.
    pub(super) fn meter<'a>(&self, link: &'a Transport, id: u32, bytes: usize) -> &'a Rc<Meter> {
        match self {
            Self::Small => &link.small,
            _ if link.is_small(id, bytes) => &link.small,
            Self::Large(_) => &link.large,
            // Such a read was kept because a large one could have started.
            Self::Value(value) if value.is_read && bytes > MEDIUM_BYTES_MAX => &link.large,
            Self::Value(_) => &link.medium,
        }
    }

    /// Refuses a read that is expected to be far from small, if unread responses take the memory.
    pub(super) fn check_before_read(&self) -> Result<(), Status> {
        match self {
            Self::Value(value) if value.is_read && value.bytes > 2 * SMALL_BYTES_MAX => {
                Ok(value.link.shared.check_room(value.bytes)?)
            }
            _ => Ok(()),
        }
    }

    pub(super) fn learn(&self, bytes: usize) {
        match self {
            Self::Value(value) if value.is_typical => value.estimate().learn(bytes),
            Self::Small | Self::Value(_) => {}
            Self::Large(large) => large.learn(bytes),
        }
    }

    /// Releases the reservation once the actual response of `bytes` is queued and counted.
    pub(super) fn settle(self, link: &Transport, bytes: usize, now_ns: impl Fn() -> u64) {
        self.learn(bytes);
        if let Self::Large(_) = self {
            link.shared.note_unread(link, link.unread(), now_ns());
        }
    }
}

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
    /// Whether a large response could start without waiting.
    fn may_begin_now(&self) -> bool {
        let is_first = !self.usage.waits() && !self.shared.has_queue();
        is_first && self.may_begin() && self.shared.has_large_budget()
    }

    fn try_large(self: &Rc<Self>) -> Option<Large> {
        self.may_begin_now().then(|| Large {
            bytes: Large::begin(self),
            link: self.clone(),
        })
    }

    async fn large(self: &Rc<Self>, id: u32) -> Large {
        if let Some(large) = self.try_large() {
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
        let first = self.usage.waiting.borrow().keys().next().copied();
        first.filter(|_| self.may_begin())
    }

    fn may_begin(&self) -> bool {
        let has_slot = self.usage.begun.get() < LARGE_CALLS_MAX;
        let has_room = self.large.has_room_with(self.medium.bytes());
        has_slot && has_room && self.h2.borrow().has_window()
    }
}

#[cfg(test)]
mod tests;
