//! Where a core's writes wait before they take a revision, or are forwarded. Whatever has a
//! revision delays all later ones, so only a `WriteWindow` of them runs. The connections that
//! wait get equal bytes, by self-clocked fair queueing.
//!
//! A connection that writes little need not wait at all: it may overdraw the window.
//!
//! Under overload, nearly all writes would begin just before their deadlines, and be done in vain.
//! So one that is *late* at its turn lets the others pass. It is not refused, since the latency
//! that makes it late may be that of a stall which has just ended.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use engine::env::activity::Activity;
use engine::env::turn;
use engine::error::Error;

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

/// A connection counts as flooding for this long after so many of its writes have waited.
const FLOOD_NS: u64 = 500_000_000;
const FLOOD_WRITES: usize = 8;

/// One connection's writes. Their sizes are in bytes, as in [`WriteQueue::weight`].
#[derive(Debug, Default)]
pub(super) struct Flow {
    running_bytes: Cell<usize>,
    /// Those in `waiting`, and the late ones.
    waiting_bytes: Cell<usize>,
    /// Those that wait for their turn, by their numbers.
    waiting: RefCell<BTreeMap<u64, Waiting>>,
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

/// A write that has not been admitted.
#[derive(Debug)]
struct Waiting {
    bytes: usize,
    task: Waker,
    /// When it was queued, by the clock and by the window's rounds.
    since_ns: u64,
    since_round: u64,
    deadline_ns: u64,
}

impl Waiting {
    /// The time that it must have left to be worth beginning. Its client may give up before the
    /// deadline that is known here, the more so the longer the queues are. So it also needs a
    /// quarter of its wait, counted at the present speed, which leaves out stalls. With over half
    /// of its time left, it goes ahead whatever others have taken.
    fn needed_ns(&self, window: &WriteWindow, now_ns: u64) -> u64 {
        let (latency_ns, rounds) = (window.latency_ns(), window.rounds() - self.since_round);
        (2 * latency_ns + rounds.saturating_mul(latency_ns) / 4).min(now_ns - self.since_ns)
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

    /// Frees the room of the writes that were abandoned under an earlier leader. Each of them is
    /// committed or void by now.
    pub(super) fn note_leader_changes(&self, leader_changes: u64) {
        let state = &mut *self.0.borrow_mut();
        if std::mem::replace(&mut state.leader_changes, leader_changes) != leader_changes {
            state.forget_abandoned(u64::MAX);
            state.admit_waiting();
        }
    }

    /// Admits a write, or queues it.
    pub(super) fn enter<'a>(
        &'a self,
        flow: &'a Rc<Flow>,
        bytes: usize,
        now_ns: u64,
        deadline_ns: Option<u64>,
    ) -> Ticket<'a> {
        let deadline_ns = deadline_ns.unwrap_or(u64::MAX);
        let stage = self.0.borrow_mut().enter(flow, bytes, now_ns, deadline_ns);
        Ticket {
            queue: self,
            flow,
            bytes,
            since_ns: now_ns,
            deadline_ns,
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
            waiting_bytes: state.waiting_bytes,
            waited_ns: state.waited_ns,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Under this number. It is admitted once it is neither in its flow nor among the late.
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
    deadline_ns: u64,
    stage: Stage,
}

impl Ticket<'_> {
    pub fn is_queued(&self) -> bool {
        matches!(self.stage, Stage::Queued(_))
    }

    /// Ready once the write may begin.
    ///
    /// # Errors
    /// It has waited for the time of `patience`, and no write has succeeded meanwhile. Each window
    /// of writes would otherwise take a timeout of its own.
    pub fn poll_begin(
        &mut self,
        now_ns: u64,
        patience: impl FnOnce() -> Duration,
        cx: &Context<'_>,
    ) -> Poll<Result<(), Error>> {
        let Stage::Queued(number) = self.stage else {
            return Poll::Ready(Ok(()));
        };
        let state = &mut *self.queue.0.borrow_mut();
        let mut in_flow = self.flow.waiting.borrow_mut();
        let late = state.late.get_mut(&(self.deadline_ns, number));
        if let Some(write) = in_flow.get_mut(&number).or(late.map(|(_, write)| write)) {
            write.task.clone_from(cx.waker());
            return Poll::Pending;
        }
        let waited_ns = now_ns - self.since_ns;
        state.waited_ns += waited_ns;
        if state.succeeded_at_ns <= self.since_ns && Duration::from_nanos(waited_ns) >= patience() {
            return Poll::Ready(Err(Error::Timeout));
        }
        (self.stage, self.since_ns) = (Stage::Running, now_ns);
        Poll::Ready(Ok(()))
    }

    /// A write whose ticket is dropped without this counts as abandoned.
    pub fn end(mut self, has_succeeded: bool, now_ns: u64) {
        let mut state = self.queue.0.borrow_mut();
        state.now_ns = state.now_ns.max(now_ns);
        // One that ends within its first turn has needed neither a disk nor a link.
        if has_succeeded && now_ns > self.since_ns {
            state.note_success(self.since_ns, now_ns);
        }
        drop(state);
        if self.stage == Stage::Running {
            self.stage = Stage::Ended;
        }
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let state = &mut *self.queue.0.borrow_mut();
        match self.stage {
            Stage::Queued(number) if state.withdraw(self.flow, number, self.deadline_ns) => return,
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
    /// window until a later write has succeeded, or there is another leader.
    abandoned: VecDeque<(u64, usize)>,
    /// The connections that wait, by the virtual end and the number of their next write.
    flows: BTreeMap<(u64, u64), Rc<Flow>>,
    /// The writes that were late at their turns, by deadline and number.
    late: BTreeMap<(u64, u64), (Rc<Flow>, Waiting)>,
    /// Those of all flows.
    waiting_bytes: usize,
    /// The virtual end of the write that left the queue last.
    virtual_bytes: u64,
    last_number: u64,
    flooded_cores: Arc<AtomicUsize>,
    leader_changes: u64,
    /// The latest time at which a write has entered or ended.
    now_ns: u64,
    succeeded_at_ns: u64,
    waited_ns: u64,
}

impl State {
    fn enter(&mut self, flow: &Rc<Flow>, bytes: usize, now_ns: u64, deadline_ns: u64) -> Stage {
        self.now_ns = self.now_ns.max(now_ns);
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
        let write = Waiting {
            bytes,
            task: Waker::noop().clone(),
            since_ns: now_ns,
            since_round: self.window.rounds(),
            deadline_ns,
        };
        flow.waiting.borrow_mut().insert(self.last_number, write);
        self.waiting_bytes += bytes;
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
        if let Some((number, write)) = flow.waiting.borrow().first_key_value() {
            flow.place.set((
                self.virtual_bytes + (flow.burst_bytes.take() + write.bytes) as u64,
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
            .map(|write| flow.burst_bytes.get() + write.bytes);
        let Some(burst_bytes) = next.filter(|all| *all <= BURST_BYTES) else {
            return false;
        };
        flow.burst_bytes.set(burst_bytes);
        self.flows.insert(flow.place.get(), flow.clone());
        true
    }

    fn admit_waiting(&mut self) {
        while !(self.flows.is_empty() && self.late.is_empty()) && self.has_room() {
            // Room that no other write wants goes to the late one with the best chance.
            let (flow, write) = (self.take_recovered())
                .or_else(|| self.take_in_turn())
                .or_else(|| Some(self.late.pop_last()?.1))
                .expect("one waits");
            self.stop_waiting(&flow, &write);
            self.window.note_full();
            self.admit(&flow, write.bytes);
            // A connection whose writes queue is flooding.
            turn::enter(Activity::LargeWrite, || write.task.wake());
        }
    }

    /// The most urgent of the late writes that have enough time again, since the latency has
    /// fallen. The last of them stands for all in how much that is.
    fn take_recovered(&mut self) -> Option<(Rc<Flow>, Waiting)> {
        let (_, (_, last)) = self.late.last_key_value()?;
        let end_ns = self.now_ns + last.needed_ns(&self.window, self.now_ns);
        let key = *self.late.range((end_ns, 0)..).next()?.0;
        self.late.remove(&key)
    }

    /// The next write by fair queueing that is not late. Those before it are set aside.
    fn take_in_turn(&mut self) -> Option<(Rc<Flow>, Waiting)> {
        loop {
            let ((end, _), flow) = self.flows.pop_first()?;
            let first = flow.waiting.borrow_mut().pop_first();
            let (number, write) = first.expect("it is lined up");
            self.virtual_bytes = end;
            if !self.extend_burst(&flow) {
                self.line_up(&flow);
            }
            if self.now_ns + write.needed_ns(&self.window, self.now_ns) <= write.deadline_ns {
                return Some((flow, write));
            }
            self.late.insert((write.deadline_ns, number), (flow, write));
        }
    }

    fn stop_waiting(&mut self, flow: &Flow, write: &Waiting) {
        flow.waiting_bytes.update(|all| all - write.bytes);
        self.waiting_bytes -= write.bytes;
    }

    /// Takes a write out of the queue. False if it has been admitted meanwhile.
    fn withdraw(&mut self, flow: &Rc<Flow>, number: u64, deadline_ns: u64) -> bool {
        if let Some((_, write)) = self.late.remove(&(deadline_ns, number)) {
            self.stop_waiting(flow, &write);
            return true;
        }
        let Some(write) = flow.waiting.borrow_mut().remove(&number) else {
            return false;
        };
        self.stop_waiting(flow, &write);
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
        self.succeeded_at_ns = now_ns;
        self.window
            .note(began_ns, now_ns, || self.flooded_cores.load(Relaxed));
        self.forget_abandoned(began_ns);
    }

    /// Frees the room of the abandoned writes that began by `began_ns`.
    fn forget_abandoned(&mut self, began_ns: u64) {
        while let Some((_, bytes)) = self.abandoned.pop_front_if(|it| it.0 <= began_ns) {
            self.used_bytes -= bytes;
        }
    }
}

#[cfg(test)]
mod tests;
