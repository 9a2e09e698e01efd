//! One connection's responses. A response is admitted once, for the bytes that the engine's search
//! has found, and waits only for others of its [`Class`].

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::Bound::{Excluded, Unbounded};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use engine::error::Error;
use engine::limits::READ_ALLOWANCE_BYTES;
use engine::request::budget::{Admitted, Budget, Demand};
use engine::request::cost::ReadCost;
use engine::request::meter::{Meter, Reserved};
use engine::request::wait::Wait;
use futures::FutureExt;
use futures::future::{LocalBoxFuture, OptionFuture};

use super::heavy::HeavyWork;
use super::limits::{MEDIUM_BYTES_MAX, RETURNED_BYTES_MIN, SMALL_BYTES_MAX, TINY_BYTES_MAX};
use super::pool::Pool;
use super::requests::Held;
use super::responses::Responses;
use super::unread::Unread;
use super::{Admission, Output, Returns};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    Small,
    Medium,
    /// Also the parts of streamed lists.
    Large,
    /// What a write has returned, if that is not small.
    Returned,
    /// What is set aside for running writes, whose responses are known only afterwards.
    Promised,
    /// The messages of streams other than lists.
    Streamed,
}

/// What a call waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    /// Nothing is read for a client that takes none of it.
    Window,
    Room(Class),
    /// Room for a small response that is yet to be read from the store.
    Allowance,
    Promise,
    /// A stream waits for others of its class only while the core is far over its budget.
    Stream(Class),
}

impl Need {
    /// What a response of `class` needs before it is read from the store.
    fn to_read(class: Class) -> Self {
        match class {
            Class::Small => Self::Allowance,
            _ => Self::Room(class),
        }
    }
}

pub(crate) struct Account {
    held: Rc<Held>,
    pub unread: Rc<Unread>,
    core: Rc<Responses>,
    heavy: HeavyWork,
    /// By [`Class`], the responses that are queued or admitted.
    meters: [Rc<Meter>; 6],
    /// The small responses that are admitted. Those count in `meters` only once they are queued.
    allowances: Rc<Meter>,
    /// What the connection's last writes have returned. It rises at once and falls slowly.
    returned_bytes: Cell<usize>,
    waiting: RefCell<BTreeMap<(Need, u32), Waker>>,
}

impl Account {
    pub fn new(admission: &Admission, held: &Rc<Held>, output: Weak<dyn Output>) -> Rc<Self> {
        let unread = Rc::new(Unread::new(output));
        admission.responses.add(held.connection, unread.clone());
        Rc::new(Self {
            held: held.clone(),
            unread,
            core: admission.responses.clone(),
            heavy: admission.heavy.clone(),
            meters: Default::default(),
            allowances: Meter::within(&admission.responses.allowances),
            returned_bytes: Cell::new(0),
            waiting: RefCell::default(),
        })
    }

    /// A response that exceeds its stream's window is not small, since it may stay queued while the
    /// client reads others.
    fn class_of(&self, call: u32, bytes: usize) -> Class {
        match bytes {
            ..=SMALL_BYTES_MAX if bytes <= self.unread.output(|it| it.window(call)) => Class::Small,
            ..=MEDIUM_BYTES_MAX => Class::Medium,
            _ => Class::Large,
        }
    }

    pub fn meter(&self, class: Class) -> &Rc<Meter> {
        &self.meters[class as usize]
    }

    fn pool(&self, class: Class) -> Option<&Arc<Pool>> {
        match class {
            Class::Medium => Some(&self.core.medium),
            Class::Large => Some(&self.core.large),
            _ => None,
        }
    }

    fn has_room(&self, class: Class) -> bool {
        let admitted = usize::from(class == Class::Small) * self.allowances.bytes();
        let (bytes, limits) = (self.meter(class).bytes() + admitted, &self.core.limits);
        match class {
            Class::Large => bytes <= limits.connection_large_max(),
            _ if bytes <= limits.queued_bytes_max => true,
            Class::Medium | Class::Returned => bytes <= self.core.plenty_bytes(),
            Class::Small | Class::Promised | Class::Streamed => false,
        }
    }

    /// Whether a stream may add a large message that could as well be sent in parts.
    pub fn has_plenty(&self) -> bool {
        self.meter(Class::Streamed).bytes() < self.core.plenty_bytes()
    }

    /// See [`Responses::track_unread`].
    pub fn track_unread(&self, bytes: usize) -> impl Drop + use<> {
        self.core.track_unread(bytes)
    }

    /// Whether the core is far over its budget, with what this connection has queued in this turn.
    fn is_far_over(&self) -> bool {
        let others = self.core.unread() - self.unread.counted_bytes.get();
        (self.core).is_far_over(others + self.unread.output(|it| it.unread()))
    }

    pub fn is_met(&self, need: Need, call: u32) -> bool {
        let has_unread = || self.unread.output(|it| it.unread()) > TINY_BYTES_MAX;
        match need {
            Need::Window => self.unread.output(|it| it.window(call) > 0),
            _ if self.core.is_rationing() && has_unread() => false,
            Need::Room(class) => self.has_room(class),
            Need::Allowance => {
                self.has_room(Class::Small)
                    && self.allowances.bytes() <= self.core.spare_allowance()
            }
            Need::Promise => [Class::Small, Class::Returned, Class::Promised]
                .into_iter()
                .all(|class| self.has_room(class)),
            Need::Stream(class) => self.has_room(class) || !self.is_far_over(),
        }
    }

    /// Each call that goes on wakes the next with the same need. A call that gives up its wait must
    /// be [forgotten](Self::forget).
    pub fn poll(&self, need: Need, call: u32, cx: &Context<'_>) -> Poll<()> {
        if !self.is_met(need, call) {
            (self.waiting.borrow_mut()).insert((need, call), cx.waker().clone());
            return Poll::Pending;
        }
        self.forget(need, call);
        self.wake_first(need);
        Poll::Ready(())
    }

    pub fn forget(&self, need: Need, call: u32) {
        self.waiting.borrow_mut().remove(&(need, call));
    }

    fn wake_first(&self, need: Need) {
        let waiting = &mut *self.waiting.borrow_mut();
        if let Some((&(_, call), _)) = waiting.range((need, 0)..=(need, u32::MAX)).next()
            && self.is_met(need, call)
        {
            waiting.remove(&(need, call)).expect("it waits").wake();
        }
    }

    /// Wakes the calls that may go on. To be called in each turn.
    pub fn wake_waiting(&self) {
        let first = |from| Some(self.waiting.borrow().range((from, Unbounded)).next()?.0.0);
        let next = |need: &Need| first(Excluded((*need, u32::MAX)));
        std::iter::successors(first(Unbounded), next).for_each(|need| self.wake_first(need));
    }

    /// Whether a call may wait for something that only other connections can change.
    pub fn waits_for_others(&self) -> bool {
        !self.waiting.borrow().is_empty()
            || self.meter(Class::Large).bytes() > 0 && self.core.large.waiting() > 0
    }

    /// # Errors
    /// The connection's buffered requests were evicted meanwhile, with this call's `request_bytes`.
    pub async fn wait(&self, need: Need, call: u32, request_bytes: usize) -> Result<(), Error> {
        let _waiting = Wait::Client.begin();
        let _waiter = scopeguard::guard((), |()| self.forget(need, call));
        let room = poll_fn(|cx| self.poll(need, call, cx));
        self.held.keep_while(request_bytes, room).await
    }

    /// Sets aside what a unary call that is about to begin `returns`.
    pub fn promise(&self, returns: Returns) -> Option<Reserved> {
        let least = match returns {
            Returns::Nothing | Returns::Found => return None,
            Returns::Values => RETURNED_BYTES_MIN,
            Returns::Ranges => 4 * RETURNED_BYTES_MIN,
        };
        let bytes = self.returned_bytes.get().max(least);
        Some(self.meter(Class::Promised).reserve(bytes))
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
        if promise.is_some() {
            (self.returned_bytes).update(|last| bytes.clamp(last / 8 * 7, MEDIUM_BYTES_MAX));
        }
        // Dropping a larger read would let the engine read the next while the allocator still holds
        // the pages.
        if promise.is_some() || bytes <= SMALL_BYTES_MAX {
            self.core.check_room(bytes)?;
        }
        let is_over = || !self.has_room(Class::Returned) && self.is_far_over();
        Ok(self.meter(match promise {
            _ if returns == Returns::Nothing => Class::Small,
            None => self.class_of(call, bytes),
            Some(_) if self.class_of(call, bytes) == Class::Small => Class::Small,
            Some(promise) if bytes <= promise.bytes() || !is_over() => Class::Returned,
            Some(_) => return Err(Error::NoMemoryFor("more unread responses")),
        }))
    }

    /// Admits the next part of a streamed list. Hold the result until the part is queued.
    pub async fn admit_part(&self, call: u32, bytes: usize) -> Result<Admitted, Error> {
        // The stream's own limit stands for its window.
        let class = match bytes {
            ..=SMALL_BYTES_MAX => Class::Small,
            _ => Class::Large,
        };
        self.wait(Need::to_read(class), call, 0).await?;
        // Within what its connection may always queue, a part waits for no other client's reading.
        let is_assured = self.meter(class).bytes() <= self.core.limits.queued_bytes_max
            && bytes <= MEDIUM_BYTES_MAX
            && !self.core.would_ration();
        let pool = match class {
            Class::Large if is_assured => self.pool(Class::Medium),
            _ => self.pool(class),
        };
        self.take(class, pool, bytes, None).await
    }

    /// Counts a response for which the connection has room, and waits for the core's `pool` and for
    /// a `permit`. Connections that have lost fewer responses go first.
    async fn take(
        &self,
        class: Class,
        pool: Option<&Arc<Pool>>,
        bytes: usize,
        permit: Option<ReadCost>,
    ) -> Result<Admitted, Error> {
        let response = Some(match class {
            Class::Small => self.allowances.reserve(bytes),
            _ => self.meter(class).reserve(bytes),
        });
        let flow @ (_, connection) = (self.unread.losses.get(), self.held.connection);
        let share = pool.map(|it| it.take(flow, bytes));
        let share = OptionFuture::from(share).await;
        let permit = self.heavy.permit(connection, permit).await?;
        let shares = Some(Box::new((share, permit)) as _);
        Ok(Admitted { response, shares })
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.core.remove(self.held.connection);
    }
}

impl Budget for Account {
    fn try_admit(&self, call: u32, bytes: usize) -> Option<Admitted> {
        let class = self.class_of(call, bytes + TINY_BYTES_MAX);
        let has_window = class == Class::Small || self.is_met(Need::Window, call);
        match self.pool(class) {
            _ if !has_window || !self.is_met(Need::to_read(class), call) => None,
            _ if self.core.is_short() => None,
            pool @ Some(_) => self.take(class, pool, bytes, None).now_or_never()?.ok(),
            None => Some(Admitted {
                response: Some(self.allowances.reserve(bytes)),
                shares: None,
            }),
        }
    }

    fn admit(
        self: Rc<Self>,
        call: u32,
        demand: Demand,
        request_bytes: usize,
    ) -> LocalBoxFuture<'static, Result<Admitted, Error>> {
        Box::pin(async move {
            let bytes = demand.response_bytes;
            let is_found = bytes > READ_ALLOWANCE_BYTES || demand.permit.is_some();
            let class = self.class_of(call, bytes + TINY_BYTES_MAX);
            if is_found {
                self.wait(Need::Window, call, request_bytes).await?;
            }
            self.wait(Need::to_read(class), call, request_bytes).await?;
            if is_found && class == Class::Medium {
                self.core.check_room(bytes)?;
            }
            let taken = self.take(class, self.pool(class), bytes, demand.permit);
            self.held.keep_while(request_bytes, taken).await?
        })
    }
}

#[cfg(test)]
mod tests;
