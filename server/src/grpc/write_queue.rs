//! Where a core's writes wait before they take a revision, or are forwarded. Whatever has a
//! revision delays all later ones, so only a `WriteWindow` of them runs. The connections that
//! wait get equal bytes, by self-clocked fair queueing.
//!
//! A connection that writes little need not wait at all: it may overdraw the window.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Waker};

use engine::env::activity::Activity;
use engine::env::turn;
use engine::error::{Error, Limit};

use super::write_window::WriteWindow;

/// A connection may overdraw while it has no more in flight than 1/N of the unused overdraft.
const OVERDRAFT_PARTS: usize = 4;

/// What all connections together may overdraw.
const OVERDRAFT_BYTES: usize = 128 << 10;

/// A connection's turn goes on for this much after its first write. Writes that are let in together
/// are answered with one send.
const BURST_BYTES: usize = 64 << 10;

/// So many writes run however large they are, so that one is copied while another is synced.
const WRITES_MIN: usize = 2;

/// A write is not begun if it has waited this long and none has succeeded meanwhile. Without a
/// leader, each window of them would otherwise take a timeout of its own.
const STALLED_NS: u64 = 5_000_000_000;

/// A connection counts as flooding for this long after so many of its writes have waited.
const FLOOD_NS: u64 = 500_000_000;
const FLOOD_WRITES: usize = 8;

/// One connection's writes. Their sizes are in bytes, as in [`WriteQueue::weight`].
#[derive(Debug, Default)]
pub(super) struct Flow {
    running_bytes: Cell<usize>,
    waiting_bytes: Cell<usize>,
    /// The size and the task of each that waits, by its number.
    waiting: RefCell<BTreeMap<u64, (usize, Waker)>>,
    /// Its key in [`State::flows`], while any waits.
    place: Cell<(u64, u64)>,
    /// What it has taken in its last burst, and pays for with its next place.
    burst_bytes: Cell<usize>,
    floods_until_ns: Cell<u64>,
}

impl Flow {
    pub fn waiting_bytes(&self) -> usize {
        self.waiting_bytes.get()
    }
}

#[derive(Debug)]
pub struct WriteQueue(RefCell<State>);

/// For metrics.
pub struct WriteQueueStats {
    pub window_bytes: usize,
    pub waiting_bytes: usize,
    pub waited_ns: u64,
}

impl WriteQueue {
    /// All cores of a member share `flooded_cores`, the number of them on which writes wait.
    pub(super) fn new(flooded_cores: Arc<AtomicUsize>) -> Self {
        Self(RefCell::new(State {
            flooded_cores,
            ..State::default()
        }))
    }

    /// The size of a write, plus bytes that stand for the CPU time of its operations.
    pub(super) fn weight(&self, bytes: usize, operations: usize) -> usize {
        match operations {
            0 => bytes,
            _ => bytes + operations * self.0.borrow().window.operation_bytes(),
        }
    }

    /// Admits a write, or queues it.
    pub(super) fn enter<'a>(&'a self, flow: &'a Rc<Flow>, bytes: usize, now_ns: u64) -> Ticket<'a> {
        let stage = self.0.borrow_mut().enter(flow, bytes, now_ns);
        Ticket {
            queue: self,
            flow,
            bytes,
            since_ns: now_ns,
            stage,
        }
    }

    /// Whether writes wait, and `flow` has lately had its part in that.
    pub(super) fn is_flooded_by(&self, flow: &Flow, now_ns: u64) -> bool {
        now_ns < flow.floods_until_ns.get() && !self.0.borrow().flows.is_empty()
    }

    pub fn stats(&self) -> WriteQueueStats {
        let state = self.0.borrow();
        WriteQueueStats {
            window_bytes: state.window.bytes(),
            waiting_bytes: state.flows.values().map(|flow| flow.waiting_bytes()).sum(),
            waited_ns: state.waited_ns,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Under this number. It is admitted once its flow no longer has that.
    Queued(u64),
    Running,
    Ended,
    /// Running or ended, outside the window.
    Overdrawing,
}

/// A write's place in the queue, and then in the window.
pub(super) struct Ticket<'a> {
    queue: &'a WriteQueue,
    flow: &'a Rc<Flow>,
    bytes: usize,
    /// When it was queued, or began.
    since_ns: u64,
    stage: Stage,
}

impl Ticket<'_> {
    pub fn is_queued(&self) -> bool {
        matches!(self.stage, Stage::Queued(_))
    }

    /// Ready once the write may begin.
    ///
    /// # Errors
    /// It would probably not end in time. Under overload, nearly all writes would otherwise begin
    /// just before their deadlines, and be done in vain.
    pub fn poll_begin(
        &mut self,
        now_ns: u64,
        deadline_ns: Option<u64>,
        cx: &Context<'_>,
    ) -> Poll<Result<(), Error>> {
        let Stage::Queued(number) = self.stage else {
            return Poll::Ready(Ok(()));
        };
        if let Some((_, waker)) = self.flow.waiting.borrow_mut().get_mut(&number) {
            waker.clone_from(cx.waker());
            return Poll::Pending;
        }
        let state = &mut *self.queue.0.borrow_mut();
        let waited_ns = now_ns - self.since_ns;
        state.waited_ns += waited_ns;
        // With over half of its time left, it goes ahead whatever others have taken.
        let needed_ns = waited_ns.min(2 * state.latency_ns + waited_ns / 4);
        if deadline_ns.is_some_and(|end_ns| now_ns + needed_ns > end_ns) {
            return Poll::Ready(Err(Limit::WriteQueue.into()));
        }
        if waited_ns >= STALLED_NS && state.succeeded_at_ns <= self.since_ns {
            return Poll::Ready(Err(Error::Timeout));
        }
        (self.stage, self.since_ns) = (Stage::Running, now_ns);
        Poll::Ready(Ok(()))
    }

    /// A write whose ticket is dropped without this counts as abandoned.
    pub fn end(mut self, has_succeeded: bool, now_ns: u64) {
        // One that ends within its first turn has needed neither a disk nor a link.
        if has_succeeded && now_ns > self.since_ns {
            self.queue
                .0
                .borrow_mut()
                .note_success(self.since_ns, now_ns);
        }
        if self.stage == Stage::Running {
            self.stage = Stage::Ended;
        }
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let state = &mut *self.queue.0.borrow_mut();
        match self.stage {
            Stage::Queued(number) if state.withdraw(self.flow, number) => return,
            Stage::Queued(_) | Stage::Ended => state.release(self.bytes),
            Stage::Running => state.abandon(self.bytes, self.since_ns),
            Stage::Overdrawing => state.overdrawn_bytes -= self.bytes,
        }
        self.flow.running_bytes.update(|all| all - self.bytes);
        state.admit_waiting();
    }
}

#[derive(Debug, Default)]
struct State {
    window: WriteWindow,
    /// The writes in the window.
    running: usize,
    /// Their bytes, and those of `abandoned`.
    used_bytes: usize,
    overdrawn_bytes: usize,
    /// The starts and sizes of writes whose callers have left. Those go on, so they take up the
    /// window until a later write has succeeded.
    abandoned: VecDeque<(u64, usize)>,
    /// The connections that wait, by the virtual end and the number of their next write.
    flows: BTreeMap<(u64, u64), Rc<Flow>>,
    /// The virtual end of the write that left the queue last.
    virtual_bytes: u64,
    last_number: u64,
    flooded_cores: Arc<AtomicUsize>,
    /// About the longest latency of the recent writes.
    latency_ns: u64,
    succeeded_at_ns: u64,
    waited_ns: u64,
}

impl State {
    fn enter(&mut self, flow: &Rc<Flow>, bytes: usize, now_ns: u64) -> Stage {
        if self.flows.is_empty() && self.has_room() {
            self.admit(flow, bytes);
            return Stage::Running;
        }
        self.window.note_full();
        let is_first = flow.waiting.borrow().is_empty();

        if is_first
            && now_ns >= flow.floods_until_ns.get()
            && self.overdrawn_bytes + OVERDRAFT_PARTS * (flow.running_bytes.get() + bytes)
                <= OVERDRAFT_BYTES
        {
            self.overdrawn_bytes += bytes;
            flow.running_bytes.update(|all| all + bytes);
            return Stage::Overdrawing;
        }
        self.last_number += 1;
        flow.waiting
            .borrow_mut()
            .insert(self.last_number, (bytes, Waker::noop().clone()));
        flow.waiting_bytes.update(|all| all + bytes);
        if flow.waiting.borrow().len() >= FLOOD_WRITES {
            flow.floods_until_ns.set(now_ns + FLOOD_NS);
        }
        if self.flows.is_empty() {
            self.flooded_cores.fetch_add(1, Relaxed);
        }
        if is_first {
            self.line_up(flow);
        }
        Stage::Queued(self.last_number)
    }

    fn has_room(&self) -> bool {
        let may_overlap = || {
            self.window.bytes() > 0
                && self.abandoned.is_empty()
                && self.flooded_cores.load(Relaxed) <= 1
        };
        self.used_bytes < self.window.bytes()
            || self.running == 0
            || self.running < WRITES_MIN && may_overlap()
    }

    fn admit(&mut self, flow: &Flow, bytes: usize) {
        self.running += 1;
        self.used_bytes += bytes;
        flow.running_bytes.update(|all| all + bytes);
    }

    /// Gives a flow that has no place the one of its next write, if it has any.
    fn line_up(&mut self, flow: &Rc<Flow>) {
        if let Some((number, (bytes, _))) = flow.waiting.borrow().first_key_value() {
            flow.place.set((
                self.virtual_bytes + (flow.burst_bytes.take() + bytes) as u64,
                *number,
            ));
            self.flows.insert(flow.place.get(), flow.clone());
        } else if self.flows.is_empty() {
            self.flooded_cores.fetch_sub(1, Relaxed);
        }
    }

    /// Puts the flow that was just served in front again, if its next write fits in its burst.
    fn extend_burst(&mut self, flow: &Rc<Flow>) -> bool {
        let next = flow
            .waiting
            .borrow()
            .values()
            .next()
            .map(|(bytes, _)| flow.burst_bytes.get() + bytes);
        let Some(burst_bytes) = next.filter(|all| *all <= BURST_BYTES) else {
            return false;
        };
        flow.burst_bytes.set(burst_bytes);
        self.flows.insert(flow.place.get(), flow.clone());
        true
    }

    fn admit_waiting(&mut self) {
        while !self.flows.is_empty() && self.has_room() {
            let ((end, _), flow) = self.flows.pop_first().expect("one waits");
            let (_, (bytes, task)) = flow
                .waiting
                .borrow_mut()
                .pop_first()
                .expect("it is lined up");
            flow.waiting_bytes.update(|all| all - bytes);
            self.virtual_bytes = end;
            self.window.note_full();
            self.admit(&flow, bytes);
            if !self.extend_burst(&flow) {
                self.line_up(&flow);
            }
            // A connection whose writes queue is flooding.
            turn::enter(Activity::LargeWrite, || task.wake());
        }
    }

    /// Takes a write out of the queue. False if it has been admitted meanwhile.
    fn withdraw(&mut self, flow: &Rc<Flow>, number: u64) -> bool {
        let Some((bytes, _)) = flow.waiting.borrow_mut().remove(&number) else {
            return false;
        };
        flow.waiting_bytes.update(|all| all - bytes);
        if flow.waiting.borrow().is_empty() {
            self.flows
                .remove(&flow.place.get())
                .expect("it was lined up");
            self.line_up(flow);
        }
        true
    }

    fn release(&mut self, bytes: usize) {
        self.running -= 1;
        self.used_bytes -= bytes;
    }

    fn abandon(&mut self, bytes: usize, began_ns: u64) {
        self.release(bytes);
        // More would change nothing, and the list would grow for as long as none succeeds.
        if self.used_bytes <= 2 * self.window.bytes().max(bytes) {
            self.used_bytes += bytes;
            self.abandoned.push_back((began_ns, bytes));
        }
    }

    fn note_success(&mut self, began_ns: u64, now_ns: u64) {
        let took_ns = now_ns - began_ns;
        let passed_ns = now_ns.saturating_sub(self.succeeded_at_ns);
        self.latency_ns = took_ns.max(self.latency_ns.saturating_sub(passed_ns / 8));
        self.succeeded_at_ns = now_ns;
        self.window
            .note(began_ns, now_ns, || self.flooded_cores.load(Relaxed));
        while let Some((_, bytes)) = self.abandoned.pop_front_if(|it| it.0 <= began_ns) {
            self.used_bytes -= bytes;
        }
    }
}

#[cfg(test)]
mod tests;
