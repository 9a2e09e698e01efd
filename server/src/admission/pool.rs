//! Bytes that requests take for a while, and for which they wait in the [`FairQueue`].

use std::future::poll_fn;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

use engine::request::wait::Wait;

use super::fair_queue::{Entry, FairQueue, FlowId};

/// What is taken of a pool.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Taken {
    pub shares: usize,
    pub bytes: usize,
    pub shares_peak: usize,
}

/// Whether a share of so many bytes may be added to what is taken.
type Rule = dyn Fn(Taken, usize) -> bool + Send + Sync;

pub(super) struct Pool {
    fits: Box<Rule>,
    state: Mutex<State>,
    /// The length of the queue, which is read in each turn of a connection.
    waiting: AtomicUsize,
}

#[derive(Default)]
struct State {
    taken: Taken,
    queue: FairQueue<Waker>,
}

/// Bytes of a pool, or the wait for them. Dropping it ends either.
pub(super) struct Share {
    pool: Arc<Pool>,
    bytes: usize,
    /// The share waits while this entry is in the queue, and has its bytes otherwise.
    entry: Entry,
}

impl Pool {
    pub fn new(fits: impl Fn(Taken, usize) -> bool + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self {
            fits: Box::new(fits),
            state: Mutex::default(),
            waiting: AtomicUsize::new(0),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn taken(&self) -> Taken {
        self.state().taken
    }

    pub fn waiting(&self) -> usize {
        self.waiting.load(Relaxed)
    }

    pub fn has_waiting(&self, flow: FlowId) -> bool {
        self.state().queue.has(flow)
    }

    pub async fn take(self: &Arc<Self>, flow: FlowId, bytes: usize) -> Share {
        let entry = {
            let state = &mut *self.state();
            let entry = state.queue.push(flow, bytes, Waker::noop().clone());
            self.admit(state);
            entry
        };
        let pool = self.clone();
        let (share, _waiting) = (Share { pool, bytes, entry }, Wait::Permit.begin());
        poll_fn(|cx| match self.state().queue.get_mut(entry) {
            Some(task) => {
                task.clone_from(cx.waker());
                Poll::Pending
            }
            None => Poll::Ready(()),
        })
        .await;
        share
    }

    /// Admits what fits by now. To be called when what the rule looks at may have changed.
    pub fn reconsider(&self) {
        if self.waiting() > 0 {
            self.admit(&mut self.state());
        }
    }

    /// It wakes under the lock, so that no task can end and leave another thread its last waker.
    fn admit(&self, state: &mut State) {
        let State { taken, queue } = state;
        while let Some((_, bytes, task)) = queue.pop_if(|it| (self.fits)(*taken, it)) {
            (taken.shares, taken.bytes) = (taken.shares + 1, taken.bytes + bytes);
            taken.shares_peak = taken.shares_peak.max(taken.shares);
            task.wake();
        }
        self.waiting.store(queue.len(), Relaxed);
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let state = &mut *self.pool.state();
        if state.queue.remove(self.entry).is_none() {
            let taken = &mut state.taken;
            let is_taken = taken.shares > 0 && taken.bytes >= self.bytes;
            assert!(is_taken, "a share is returned once");
            taken.shares -= 1;
            taken.bytes -= self.bytes;
        }
        self.pool.admit(state);
    }
}
