//! Accounting for the node's heavy work, and per-core scheduling of its steps. `heavy.rs` grants
//! the permits.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::task::{Poll, Waker};

use crate::env::Env;
use crate::limits::{HEAVY_BYTES, HEAVY_MIN};
use crate::node::message::Responder;
use crate::node::task::yield_now;

/// Outstanding and requested heavy-work permits, tracked by core 0.
#[derive(Debug, Default)]
pub struct Heavy {
    pub(crate) running: Cell<usize>,
    pub(crate) most: Cell<usize>,
    pub(crate) bytes: Cell<u64>,
    pub(crate) waiting: RefCell<VecDeque<(u64, Responder)>>,
}

impl Heavy {
    /// Returns the current and peak number of concurrent heavy requests.
    pub fn running(&self) -> (usize, usize) {
        (self.running.get(), self.most.get())
    }

    /// Whether work of `cost` bytes may start on a node with `cores` cores. Work that exceeds the
    /// whole budget runs alone.
    pub(crate) fn admits(&self, cost: u64, cores: u16) -> bool {
        let running = self.running.get();
        running == 0
            || running < HEAVY_MIN.max(usize::from(cores))
                && self.bytes.get().saturating_add(cost) <= HEAVY_BYTES
    }

    pub(crate) fn begin(&self, cost: u64) {
        self.running.set(self.running.get() + 1);
        self.most.set(self.most.get().max(self.running.get()));
        self.bytes.set(self.bytes.get().saturating_add(cost));
    }
}

/// FIFO scheduler for heavy work on one core. Runs one step per executor turn.
#[derive(Debug, Default)]
pub struct Steps {
    last: Cell<u64>,
    /// Keyed by ticket number. The lowest runs next.
    waiting: RefCell<BTreeMap<u64, Option<Waker>>>,
}

impl Steps {
    /// Waits until all earlier steps and all other ready tasks have run.
    pub(crate) async fn next<E: Env>(&self) {
        let number = self.last.get() + 1;
        self.last.set(number);
        self.waiting.borrow_mut().insert(number, None);
        let place = Ticket {
            steps: self,
            number,
        };
        poll_fn(|cx| {
            let mut waiting = self.waiting.borrow_mut();
            if waiting.first_key_value().map(|(first, _)| *first) == Some(number) {
                return Poll::Ready(());
            }
            waiting.insert(number, Some(cx.waker().clone()));
            Poll::Pending
        })
        .await;
        yield_now::<E>().await;
        drop(place);
    }
}

struct Ticket<'a> {
    steps: &'a Steps,
    number: u64,
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let mut waiting = self.steps.waiting.borrow_mut();
        waiting.remove(&self.number);
        if let Some(mut first) = waiting.first_entry()
            && let Some(waker) = first.get_mut().take()
        {
            waker.wake();
        }
    }
}
