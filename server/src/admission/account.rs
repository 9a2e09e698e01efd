//! One connection's responses. A response is admitted once, for the bytes that the engine's search
//! has found, and waits only for others of its class:
//!
//! | class | begins while | and then takes a share of |
//! |---|---|---|
//! | small | the connection has few small ones queued, as it does unless it reads nothing | |
//! | medium | it has few medium ones queued, or the core has plenty of room | the medium pool |
//! | large | it has under half of the core's budget | what is not unread of that budget |
//! | returned | as medium, for what a write returns | |
//!
//! What a write returns is known only after it has been executed, perhaps on another member. So it
//! is *promised* as much as the last ones have returned. While unread responses use up the memory,
//! a connection's calls also wait until it has none.

use std::cell::Cell;
use std::future::poll_fn;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use engine::error::Error;
use engine::limits::READ_ALLOWANCE_BYTES;
use engine::request::budget::{Admitted, Budget, Demand};
use engine::request::connection::ConnectionId;
use engine::request::wait::Wait;
use futures::future::LocalBoxFuture;

use super::fair_queue::FlowId;
use super::heavy::HeavyWork;
use super::limits::{
    MEDIUM_BYTES_MAX, PROGRESS_BYTES, SMALL_BYTES_MAX, TINY_BYTES_MAX, has_stalled,
};
use super::meter::{Meter, Parked, Reserved};
use super::output::Output;
use super::pool::{Pool, Share};
use super::requests::Held;
use super::responses::{Reader, Responses};
use super::{Admission, Returns};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    Small,
    Medium,
    Large,
}

#[derive(Debug)]
pub(crate) struct Account {
    connection: ConnectionId,
    output: Weak<dyn Output>,
    held: Rc<Held>,
    core: Rc<Responses>,
    heavy: HeavyWork,
    /// By [`Class`], the responses that are queued or admitted.
    meters: [Rc<Meter>; 3],
    /// What writes have returned, and what the running ones are promised.
    returned: Rc<Meter>,
    promised: Rc<Meter>,
    /// The queued messages of streams other than lists.
    pub streamed: Rc<Meter>,
    /// Calls that wait for the client to open its window, and those that wait for their ration.
    windowless: Parked,
    rationed: Parked,
    /// Streams that wait because the core is far over its budget.
    pub throttled: Parked,
    /// The unread bytes that the core knows of.
    unread: Cell<usize>,
    /// When the client last made progress, and [`Output::written`] then.
    progress: Cell<(u64, usize)>,
    /// How often it has lost responses. Connections that have lost fewer go first.
    losses: Cell<u32>,
    is_given_up: Cell<bool>,
}

impl Drop for Account {
    fn drop(&mut self) {
        self.core.remove(self.connection);
        self.core.count_unread(self.unread.get(), 0);
    }
}

impl Account {
    pub fn new(admission: &Admission, held: &Rc<Held>, output: Weak<dyn Output>) -> Rc<Self> {
        let (core, connection) = (&admission.responses, held.connection);
        let assured = || Meter::new(core.limits.queued_bytes_max, None);
        let account = Rc::new(Self {
            connection,
            output,
            held: held.clone(),
            core: core.clone(),
            heavy: admission.heavy.clone(),
            meters: [
                assured(),
                assured(),
                Meter::new(core.limits.connection_large_max(), None),
            ],
            returned: assured(),
            promised: assured(),
            streamed: assured(),
            windowless: Parked::default(),
            rationed: Parked::default(),
            throttled: Parked::default(),
            unread: Cell::new(0),
            progress: Cell::default(),
            losses: Cell::new(0),
            is_given_up: Cell::new(false),
        });
        core.add(connection, Rc::downgrade(&account) as Weak<dyn Reader>);
        account
    }

    /// The default once the connection has closed, which heavy work may outlast.
    fn output<T: Default>(&self, look: impl FnOnce(&dyn Output) -> T) -> T {
        self.output
            .upgrade()
            .map_or_else(T::default, |it| look(&*it))
    }

    /// A response that exceeds its stream's window is not small, since it may stay queued while the
    /// client reads others.
    fn class_of(&self, call: u32, bytes: usize) -> Class {
        match bytes {
            ..=SMALL_BYTES_MAX if bytes <= self.output(|it| it.window(call)) => Class::Small,
            ..=MEDIUM_BYTES_MAX => Class::Medium,
            _ => Class::Large,
        }
    }

    fn meter(&self, class: Class) -> &Rc<Meter> {
        &self.meters[class as usize]
    }

    /// The meter of the streamed lists, whose parts count as large responses.
    pub fn lists(&self) -> &Rc<Meter> {
        self.meter(Class::Large)
    }

    fn pool(&self, class: Class) -> Option<&Arc<Pool>> {
        [None, Some(&self.core.medium), Some(&self.core.large)][class as usize]
    }

    /// Whether the client has to read what is queued before it gets more.
    pub fn is_rationed(&self) -> bool {
        self.core.is_rationing() && self.output(|it| it.unread()) > TINY_BYTES_MAX
    }

    /// Whether the core is far over its budget, with what this connection has queued in this turn.
    pub fn is_throttling(&self) -> bool {
        let now = self.output(|it| it.unread());
        (self.core).is_far_over(self.core.unread() - self.unread.get() + now)
    }

    /// Whether a stream may add a large message that could as well be sent in parts.
    pub fn has_plenty(&self) -> bool {
        self.streamed.bytes() < self.core.plenty_bytes()
    }

    /// Nothing is read for a client that takes none of it.
    fn has_window(&self, call: u32) -> bool {
        self.output(|it| it.window(call) > 0)
    }

    /// Waits until each of `meters` has room, and the connection its ration. A call that
    /// `needs_window` waits for that too. `request_bytes` count as buffered meanwhile.
    async fn wait(
        &self,
        call: u32,
        meters: &[&Rc<Meter>],
        needs_window: bool,
        request_bytes: usize,
    ) -> Result<(), Error> {
        let (_waiting, _waiter) = (Wait::Client.begin(), Waiter(self, meters, call));
        let poll = |cx: &mut Context<'_>| {
            ready!(
                self.windowless
                    .poll(call, !needs_window || self.has_window(call), cx)
            );
            ready!(self.rationed.poll(call, !self.is_rationed(), cx));
            let has_room = meters
                .iter()
                .all(|it| it.poll_room(call.into(), cx).is_ready());
            if has_room {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        };
        self.held.keep_while(request_bytes, poll_fn(poll)).await
    }

    /// The meters that must have room before a unary call begins.
    fn meters_before(&self, returns: Returns) -> [&Rc<Meter>; 3] {
        let small = self.meter(Class::Small);
        match returns {
            Returns::Nothing | Returns::Found => [small; 3],
            Returns::Values | Returns::Ranges => [small, &self.returned, &self.promised],
        }
    }

    pub fn may_begin(&self, returns: Returns) -> bool {
        self.meters_before(returns).iter().all(|it| it.has_room()) && !self.is_rationed()
    }

    /// # Errors
    /// The connection's buffered requests were evicted meanwhile.
    pub async fn wait_to_begin(
        &self,
        call: u32,
        returns: Returns,
        request_bytes: usize,
    ) -> Result<(), Error> {
        self.wait(call, &self.meters_before(returns), false, request_bytes)
            .await
    }

    /// Sets aside what a unary call that is about to begin `returns`.
    pub fn promise(&self, returns: Returns) -> Option<Reserved> {
        let bytes = self.core.promise_bytes(returns);
        (bytes > 0).then(|| self.promised.reserve(bytes))
    }

    /// The meter in which a unary call's response of `bytes` counts while it is queued.
    ///
    /// # Errors
    /// The response has to be dropped, as a last resort: unread ones leave no memory, or it exceeds
    /// its `promise` while the connection has no room and the core is far over its budget.
    pub fn end(
        &self,
        call: u32,
        returns: Returns,
        promise: Option<Reserved>,
        bytes: usize,
    ) -> Result<&Rc<Meter>, Error> {
        let class = match returns {
            Returns::Nothing => Class::Small,
            _ => self.class_of(call, bytes),
        };
        let Some(promise) = promise else {
            // Dropping a larger one would let the engine read the next while the allocator still
            // holds the pages.
            if bytes <= SMALL_BYTES_MAX {
                self.core.check_room(bytes)?;
            }
            return Ok(self.meter(class));
        };
        self.core.note_returned(bytes);
        self.core.check_room(bytes)?;
        if class == Class::Small {
            return Ok(self.meter(class));
        }
        if bytes > promise.bytes() && !self.returned.has_room() && self.is_throttling() {
            return Err(Error::NoMemoryFor("more unread responses"));
        }
        Ok(&self.returned)
    }

    /// Admits the next part of a streamed list. Hold the result until the part is queued.
    ///
    /// # Errors
    /// As for [`Account::wait_to_begin`].
    pub async fn admit_part(&self, call: u32, bytes: usize) -> Result<Admitted, Error> {
        // The stream's own limit stands for its window.
        let class = match bytes {
            ..=SMALL_BYTES_MAX => Class::Small,
            _ => Class::Large,
        };
        self.wait(call, &[self.meter(class)], false, 0).await?;
        Ok(Box::new(self.take(class, bytes).await))
    }

    /// Counts a response for which the connection has room, and waits for the core's.
    async fn take(&self, class: Class, bytes: usize) -> (Reserved, Option<Share>) {
        let reserved = self.meter(class).reserve(bytes);
        let flow = FlowId {
            rank: self.losses.get(),
            connection: self.connection,
        };
        match self.pool(class) {
            Some(pool) => (reserved, Some(pool.take(flow, bytes).await)),
            None => (reserved, None),
        }
    }

    /// Tells the core what is unread now.
    pub fn note_unread(&self, now_ns: u64) {
        let (unread, written) = self.output(|it| (it.unread(), it.written()));
        let before = self.unread.replace(unread);
        let moved = written.wrapping_sub(self.progress.get().1);
        if before == 0 || unread == 0 || moved >= PROGRESS_BYTES {
            self.progress.set((now_ns, written));
        }
        self.core.count_unread(before, unread);
    }

    /// Wakes the calls that may go on. To be called in each turn.
    pub fn unpark(&self) {
        let assured = self.core.limits.queued_bytes_max;
        for meter in [self.meter(Class::Medium), &self.returned] {
            if meter.bytes() > 0 {
                meter.set_mark(assured.max(self.core.plenty_bytes()));
            }
        }
        if !self.windowless.is_empty() && self.output(|it| it.is_open()) {
            self.windowless.wake_all();
        }
        if !self.rationed.is_empty() && !self.is_rationed() {
            self.rationed.wake_all();
        }
        let has_room = || self.streamed.has_room() && self.lists().has_room();
        if !self.throttled.is_empty()
            && (has_room() || !self.is_throttling())
            && !self.is_rationed()
        {
            self.throttled.wake_all();
        }
    }

    /// Whether a call waits for something that only other connections can change.
    pub fn waits_for_others(&self) -> bool {
        let is_full = |meter: &Rc<Meter>| !meter.has_room();
        !(self.throttled.is_empty() && self.rationed.is_empty())
            || self.lists().bytes() > 0 && self.core.large.waiting() > 0
            || is_full(self.meter(Class::Medium))
            || is_full(&self.returned)
    }

    /// Whether the client has taken next to nothing for a long time.
    pub fn is_stalled(&self, now_ns: u64) -> bool {
        has_stalled(self.progress.get().0, now_ns)
    }

    /// Whether the connection is to drop its stalled responses now.
    pub fn take_given_up(&self) -> bool {
        self.is_given_up.take()
    }

    /// Whether the connection has been told to drop responses, and has not done so yet.
    pub fn is_given_up(&self) -> bool {
        self.is_given_up.get()
    }
}

impl Reader for Account {
    fn unread_since_ns(&self) -> Option<u64> {
        (self.unread.get() > 0).then(|| self.progress.get().0)
    }

    fn give_up_stalled(&self, now_ns: u64) -> usize {
        let stalled = match self.is_stalled(now_ns) {
            true => self.unread.get(),
            false => self.output(|it| it.stalled_streams(now_ns)),
        };
        if stalled > 0 {
            self.losses.update(|losses| losses.saturating_add(1));
            self.is_given_up.set(true);
            self.output(|it| it.touch());
        }
        stalled
    }
}

impl Budget for Account {
    fn try_allowance(&self, call: u32) -> bool {
        let small = self.meter(Class::Small);
        let has_room = self.class_of(call, READ_ALLOWANCE_BYTES + TINY_BYTES_MAX) == Class::Small
            && small.has_room()
            && !self.is_rationed();
        small.add(usize::from(has_room) * READ_ALLOWANCE_BYTES);
        has_room
    }

    fn return_allowance(&self) {
        self.meter(Class::Small).sub(READ_ALLOWANCE_BYTES);
    }

    fn try_admit(self: Rc<Self>, call: u32, bytes: usize) -> Option<Admitted> {
        let class = self.class_of(call, bytes + TINY_BYTES_MAX);
        let has_room = self.meter(class).has_room()
            && (class == Class::Small || self.has_window(call))
            && !self.is_rationed()
            && !self.core.is_short();
        let share = match self.pool(class) {
            _ if !has_room => return None,
            Some(pool) => Some(pool.try_take(bytes)?),
            None => None,
        };
        Some(Box::new((self.meter(class).reserve(bytes), share)))
    }

    fn admit(
        self: Rc<Self>,
        call: u32,
        demand: Demand,
        request_bytes: usize,
    ) -> LocalBoxFuture<'static, Result<Admitted, Error>> {
        Box::pin(async move {
            let bytes = demand.response_bytes;
            let class = self.class_of(call, bytes + TINY_BYTES_MAX);
            let needs_window = class != Class::Small && demand != Demand::ALLOWANCE;
            (self.wait(call, &[self.meter(class)], needs_window, request_bytes)).await?;
            if class == Class::Medium && needs_window {
                self.core.check_room(bytes)?;
            }
            let shares = async {
                let response = self.take(class, bytes).await;
                let permit = match demand.permit {
                    Some(cost) => Some(self.heavy.permit(self.connection, cost).await?),
                    None => None,
                };
                Ok(Box::new((response, permit)) as Admitted)
            };
            self.held.keep_while(request_bytes, shares).await?
        })
    }
}

/// Deregisters a waiting call when it is dropped. A stale waker would swallow the next wake-up.
struct Waiter<'a>(&'a Account, &'a [&'a Rc<Meter>], u32);

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let Self(account, meters, call) = *self;
        meters.iter().for_each(|meter| meter.forget(call.into()));
        account.windowless.forget(call);
        account.rationed.forget(call);
    }
}

#[cfg(test)]
mod tests;
