//! Notification between tasks on one core. To avoid lost wake-ups, a task checks its condition and
//! registers its waker in a single step, and `Notify` stores a permit for a notification that
//! arrives before the task waits.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::{Poll, Waker};

/// An async condition variable for the tasks of one core.
#[derive(Default)]
pub struct Signal {
    /// Wakers, sorted by their increasing entry id. Calls mostly end in the order of their start.
    waiting: RefCell<VecDeque<(u64, Waker)>>,
    last_entry: Cell<u64>,
}

/// A registered waiter. It deregisters on drop, since the next `notify` may be a long time away.
struct Waiting<'a> {
    signal: &'a Signal,
    entry: u64,
}

impl Waiting<'_> {
    fn place_in(&self, waiting: &VecDeque<(u64, Waker)>) -> Option<usize> {
        // Unless an entry has left out of turn, the ids are consecutive.
        let guess = self.entry.checked_sub(waiting.front()?.0)? as usize;
        match waiting.get(guess) {
            Some((entry, _)) if *entry == self.entry => Some(guess),
            _ => waiting
                .binary_search_by_key(&self.entry, |(entry, _)| *entry)
                .ok(),
        }
    }

    fn wake_with(&mut self, waker: &Waker) {
        let mut waiting = self.signal.waiting.borrow_mut();
        match self.place_in(&waiting) {
            Some(at) => waiting[at].1.clone_from(waker),
            None => {
                self.entry = self.signal.last_entry.get() + 1;
                self.signal.last_entry.set(self.entry);
                waiting.push_back((self.entry, waker.clone()));
            }
        }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut waiting = self.signal.waiting.borrow_mut();
        let waker = self.place_in(&waiting).map(|at| waiting.remove(at));
        // Release the borrow first: dropping a waker may drop a task that owns other waiters.
        drop(waiting);
        drop(waker);
    }
}

/// Empties a list of waiters and keeps its memory. It is not borrowed meanwhile, because waking may
/// drop a task that owns other waiters.
pub(super) fn drain_each<T>(list: &RefCell<VecDeque<T>>, wake: impl FnMut(T)) {
    if list.borrow().is_empty() {
        return;
    }
    let mut taken = list.take();
    taken.drain(..).for_each(wake);
    if list.borrow().is_empty() {
        list.replace(taken);
    }
}

impl Signal {
    /// Wakes all waiters so that they recheck their conditions. Call it after changing the state.
    pub fn notify(&self) {
        drain_each(&self.waiting, |(_, waker)| waker.wake());
    }

    /// Wakes `waker` at the next `notify`.
    pub fn wake_next(&self, waker: &Waker) {
        let mut waiting = self.waiting.borrow_mut();
        if !waiting.iter().any(|(_, known)| known.will_wake(waker)) {
            self.last_entry.update(|last| last + 1);
            waiting.push_back((self.last_entry.get(), waker.clone()));
        }
    }

    /// Waits until `look` returns `Some`. Calls it immediately and after each `notify`.
    pub async fn until<T>(&self, mut look: impl FnMut() -> Option<T>) -> T {
        let mut waiting = Waiting {
            signal: self,
            entry: 0,
        };
        poll_fn(|context| {
            if let Some(found) = look() {
                return Poll::Ready(found);
            }
            waiting.wake_with(context.waker());
            Poll::Pending
        })
        .await
    }
}

/// Wakes a single worker task that drains its work and then waits. A notification that arrives
/// while the worker is busy stores a permit, so its next wait returns immediately.
#[derive(Default)]
pub struct Notify {
    permit: Cell<bool>,
    signal: Signal,
}

impl Notify {
    /// Signals that there may be work.
    pub fn notify(&self) {
        self.permit.set(true);
        self.signal.notify();
    }

    /// Waits for a notification, or returns immediately if one arrived since the last return.
    /// Notifications coalesce, so the caller must then check all its sources of work.
    pub async fn notified(&self) {
        let take = || self.permit.replace(false).then_some(());
        self.signal.until(take).await;
    }
}

#[cfg(test)]
mod tests;
