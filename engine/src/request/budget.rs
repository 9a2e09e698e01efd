//! How a request asks for the memory of its response, and for leave to do heavy work. The server
//! decides (`server/src/admission`). The engine asks, since only its search knows the size.
//!
//! A read begins with a fixed *allowance*. If its search finds more, it asks for that before it
//! loads a value. A read that has to wait keeps nothing of its search, and repeats it afterwards.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

use futures::future::LocalBoxFuture;

use super::cost::ReadCost;
use super::meter::Reserved;
use crate::error::Error;
use crate::limits::{GET_ALLOWANCE_BYTES, READ_ALLOWANCE_BYTES};

/// What a request waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Demand {
    /// 0 if the size is not known yet.
    pub response_bytes: usize,
    /// The memory of its work, if that is heavy.
    pub permit: Option<ReadCost>,
}

impl Demand {
    pub const ALLOWANCE: Self = Self::response(READ_ALLOWANCE_BYTES);
    pub const GET_ALLOWANCE: Self = Self::response(GET_ALLOWANCE_BYTES);

    pub const fn response(response_bytes: usize) -> Self {
        Self {
            response_bytes,
            permit: None,
        }
    }

    pub const fn heavy(cost: ReadCost) -> Self {
        Self {
            response_bytes: 0,
            permit: Some(cost),
        }
    }

    /// The demand after an attempt under this one has found that it `needs` more.
    pub(crate) fn raised_to(self, needs: Self) -> Self {
        let Some(permit) = self.permit else {
            return needs;
        };
        // Heavy work reads at the newest revision, so what it finds may have grown by then.
        let (found, more) = (needs.response_bytes, needs.response_bytes / 8);
        Self {
            response_bytes: found.saturating_add(more).max(self.response_bytes),
            permit: match found {
                0 => needs.permit.max(Some(permit.doubled())),
                _ => self.permit,
            },
        }
    }
}

/// Gives back what was admitted when it is dropped.
#[derive(Default)]
pub struct Admitted {
    /// Counts the response in its connection.
    pub response: Option<Reserved>,
    /// The core's memory and the permit, if the request has needed any.
    pub shares: Option<Box<dyn Any>>,
}

/// Admits the responses of one connection. `call` names one of its calls.
pub trait Budget {
    /// `None` if a response of `bytes` has to wait. For a small one it allocates nothing.
    fn try_admit(&self, call: u32, bytes: usize) -> Option<Admitted>;

    /// `request_bytes` is the memory that the request holds while it waits.
    fn admit(
        self: Rc<Self>,
        call: u32,
        demand: Demand,
        request_bytes: usize,
    ) -> LocalBoxFuture<'static, Result<Admitted, Error>>;
}

/// One call, and the budget that answers for it.
#[derive(Clone)]
pub struct Caller {
    /// `None` admits everything, as in a program that serves no clients.
    budget: Option<Rc<dyn Budget>>,
    call: u32,
}

thread_local! {
    static CURRENT: RefCell<Option<Caller>> = const { RefCell::new(None) };
}

impl Caller {
    pub const UNLIMITED: Self = Self {
        budget: None,
        call: 0,
    };

    pub fn new(budget: Rc<dyn Budget>, call: u32) -> Self {
        let budget = Some(budget);
        Self { budget, call }
    }

    /// The call that is being polled, if it has come over a client's gRPC connection.
    #[inline]
    pub fn current() -> Option<Self> {
        CURRENT.with_borrow(Clone::clone)
    }

    /// Has this call answer for what `poll` reads.
    #[inline]
    pub fn enter<T>(self, poll: impl FnOnce() -> T) -> T {
        let outer = CURRENT.replace(Some(self));
        let polled = poll();
        CURRENT.set(outer);
        polled
    }

    /// Waits until `demand` is admitted. `request_bytes` is as in [`Budget::admit`].
    ///
    /// # Errors
    /// Too many requests wait, or unread responses leave no memory.
    #[inline]
    pub async fn take(self, demand: Demand, request_bytes: usize) -> Result<Admitted, Error> {
        let Some(budget) = self.budget else {
            return Ok(Admitted::default());
        };
        if demand.permit.is_none()
            && let Some(admitted) = budget.try_admit(self.call, demand.response_bytes)
        {
            return Ok(admitted);
        }
        budget.admit(self.call, demand, request_bytes).await
    }

    /// [`Caller::take`] for a response that may prove larger than the `demand`.
    ///
    /// # Errors
    /// As for [`Caller::take`].
    pub async fn admit(self, demand: Demand, request_bytes: usize) -> Result<Grant, Error> {
        let first = self.clone().take(demand, request_bytes).await?;
        Ok(Grant {
            caller: self,
            permit: demand.permit,
            granted_bytes: Cell::new(demand.response_bytes),
            found_bytes: Cell::new(0),
            _first: first,
            more: Cell::new(None),
        })
    }
}

/// An admitted [`Demand`], for one attempt at a request.
pub struct Grant {
    caller: Caller,
    /// The memory of the heavy work that it allows, if any.
    pub permit: Option<ReadCost>,
    granted_bytes: Cell<usize>,
    found_bytes: Cell<usize>,
    _first: Admitted,
    /// What was admitted beyond the demand.
    more: Cell<Option<Admitted>>,
}

impl Grant {
    /// The largest response that needs no further admission.
    pub fn bytes(&self) -> usize {
        match self.caller.budget {
            Some(_) => self.granted_bytes.get(),
            None => usize::MAX,
        }
    }

    /// Adds `bytes` that a search has found to the response.
    ///
    /// # Errors
    /// The response has to wait. The error is the demand for the next attempt.
    pub fn add(&self, bytes: usize) -> Result<(), Demand> {
        self.found_bytes.update(|found| found.saturating_add(bytes));
        let found = self.found_bytes.get();
        if let Some(budget) = self.caller.budget.as_ref().filter(|_| found > self.bytes()) {
            let more = budget.try_admit(self.caller.call, found);
            self.more.set(Some(more.ok_or(Demand {
                response_bytes: found,
                permit: self.permit,
            })?));
            self.granted_bytes.set(found);
        }
        Ok(())
    }
}
