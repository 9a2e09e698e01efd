//! Where a member's writes wait before they take a revision, or are forwarded. Whatever has a
//! revision delays all later ones, so only a [`WriteWindow`] of them runs, on all cores together.
//!
//! A small write, or one whose connection has few calls, need not wait at all: it may
//! *overdraw* the window. That takes no lock, so a light load meets none.
//!
//! Under overload, nearly all writes would begin just before their deadlines, and be done in vain.
//! So one that is *late* at its turn lets the others pass. It is not refused, since the latency
//! that makes it late may be that of a stall which has just ended.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use engine::error::Error;
use engine::node::resources::in_flight::{Load, LoadReservation};
use engine::request::connection::ConnectionId;
use engine::request::meter::Meter;

use super::fair_queue::{Entry, FairQueue};
use super::limits::{Limits, OVERDRAFT_BYTES, OVERDRAFT_PER_CALL, OVERDRAFT_WRITES, WRITES_MIN};
use super::write_window::WriteWindow;

/// From the opening of a call to its deadline.
type Deadline = std::ops::Range<u64>;

/// What the window needs to know of the cluster.
pub trait Cluster {
    /// What a write takes from this member if it meets no queue.
    fn base_latency_ns(&self) -> u64 {
        0
    }
}

/// For metrics.
pub struct WriteStats {
    /// The member's window, and the number of writes in it.
    pub window_bytes: usize,
    pub running: usize,
    /// The writes of this core that wait, and how long all of them have waited.
    pub waiting_bytes: usize,
    pub waited_ns: u64,
}

/// One core's way into the member's queue.
#[derive(Debug)]
pub struct CoreWrites {
    member: Arc<WriteQueue>,
    /// The memory of the writes that wait.
    waiting: Rc<Load>,
    /// Their weights, as in [`Limits::write_weight`].
    pub(crate) waiting_weights: Rc<Meter>,
    waited_ns: Cell<u64>,
}

impl CoreWrites {
    pub(super) fn new(member: Arc<WriteQueue>, limits: &Limits) -> Self {
        Self {
            member,
            waiting: Load::within(limits.core_waiting_writes_max, limits.memory.clone()),
            waiting_weights: Rc::default(),
            waited_ns: Cell::new(0),
        }
    }

    /// Admits a write of the weight `bytes`, or queues it. Its connection has so many open `calls`.
    pub(crate) fn enter(
        &self,
        connection: ConnectionId,
        (bytes, calls): (usize, usize),
        (now_ns, deadline): (u64, Option<Deadline>),
        cluster: &impl Cluster,
    ) -> Ticket<'_> {
        let wanted = bytes * OVERDRAFT_WRITES.min(OVERDRAFT_PER_CALL * calls);
        let stage = if self.member.overdrawn_bytes.load(Relaxed) + wanted <= OVERDRAFT_BYTES {
            self.member.overdrawn_bytes.fetch_add(bytes, Relaxed);
            Stage::Overdrawing
        } else {
            let times = (now_ns, deadline.unwrap_or(now_ns..u64::MAX));
            (self.member.state()).enter(connection, bytes, times, cluster)
        };
        Ticket {
            core: self,
            bytes,
            since_ns: now_ns,
            stage,
        }
    }

    /// Counts the memory of a queued write whose request has `bytes`.
    ///
    /// # Errors
    /// Too much waits.
    pub(crate) fn hold(&self, bytes: usize) -> Result<Option<LoadReservation>, Error> {
        self.waiting.hold(Some(bytes))
    }

    /// When a write in the member's window last succeeded.
    pub(crate) fn succeeded_at_ns(&self) -> u64 {
        self.member.state().succeeded_at_ns
    }

    pub fn stats(&self) -> WriteStats {
        let state = self.member.state();
        WriteStats {
            window_bytes: state.window.bytes(),
            running: state.running,
            waiting_bytes: self.waiting_weights.bytes(),
            waited_ns: self.waited_ns.get(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// With its deadline. The write is admitted once it is neither in the queue nor among the late.
    Queued(Entry, u64),
    Running,
    /// Running outside the window.
    Overdrawing,
    Ended,
}

/// A write's place in the queue, and then in the window. Keep it until the write has ended, even if
/// its caller has left.
pub(crate) struct Ticket<'a> {
    core: &'a CoreWrites,
    pub bytes: usize,
    /// When the write was queued, or began.
    since_ns: u64,
    stage: Stage,
}

impl Ticket<'_> {
    pub fn is_queued(&self) -> bool {
        matches!(self.stage, Stage::Queued(..))
    }

    pub fn is_overdrawing(&self) -> bool {
        self.stage == Stage::Overdrawing
    }

    /// Ready once the write may begin.
    pub fn poll_begin(&mut self, now_ns: u64, cx: &Context<'_>) -> Poll<()> {
        let Stage::Queued(entry, deadline_ns) = self.stage else {
            return Poll::Ready(());
        };
        let State { queue, late, .. } = &mut *self.core.member.state();
        let late = late.get_mut(&(deadline_ns, entry)).map(|(_, write)| write);
        if let Some(write) = queue.get_mut(entry).or(late) {
            write.task.clone_from(cx.waker());
            return Poll::Pending;
        }
        (self.core.waited_ns).update(|all| all + (now_ns - self.since_ns));
        (self.stage, self.since_ns) = (Stage::Running, now_ns);
        Poll::Ready(())
    }

    /// Dropping the ticket frees its room too, but tells the window nothing.
    pub fn end(mut self, has_succeeded: bool, now_ns: u64, cluster: &impl Cluster) {
        if self.stage != Stage::Running {
            return;
        }
        self.stage = Stage::Ended;
        let state = &mut *self.core.member.state();
        state.now_ns = state.now_ns.max(now_ns);
        // One that ends within its first turn has needed neither a disk nor a link.
        if has_succeeded && now_ns > self.since_ns {
            state.succeeded_at_ns = state.now_ns;
            (state.window).note(self.since_ns, now_ns, || cluster.base_latency_ns());
        }
        state.release(self.bytes);
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let (member, bytes) = (&self.core.member, self.bytes);
        match self.stage {
            Stage::Ended => {}
            Stage::Overdrawing => _ = member.overdrawn_bytes.fetch_sub(bytes, Relaxed),
            Stage::Queued(entry, deadline_ns) => member.state().withdraw(entry, deadline_ns, bytes),
            Stage::Running => member.state().release(bytes),
        }
    }
}

/// A write that has not been admitted.
#[derive(Debug)]
struct Waiting {
    task: Waker,
    /// The window round in which it was queued.
    since_round: u64,
    /// Flow control may have kept its message in the client since the call was opened.
    deadline: Deadline,
}

impl Waiting {
    /// The time that the write must have left to be worth beginning. Its client may give up before
    /// the deadline that is known here, the more so the longer the queues are. So it also needs a
    /// quarter of its wait, counted at the present speed, which leaves out stalls. With over half
    /// of its time left, it goes ahead whatever others have taken.
    fn needed_ns(&self, window: &WriteWindow, now_ns: u64) -> u64 {
        let (latency_ns, rounds) = (window.latency_ns, window.rounds - self.since_round);
        (2 * latency_ns + rounds.saturating_mul(latency_ns) / 4)
            .min(now_ns.saturating_sub(self.deadline.start))
    }
}

/// One for a member. It wakes tasks under its lock, so that none can end and leave another thread
/// its last waker.
#[derive(Debug, Default)]
pub(super) struct WriteQueue {
    state: Mutex<State>,
    overdrawn_bytes: AtomicUsize,
}

impl WriteQueue {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug, Default)]
struct State {
    window: WriteWindow,
    /// The number of writes in the window.
    running: usize,
    /// Their bytes.
    used_bytes: usize,
    queue: FairQueue<Waiting>,
    /// The writes that were late at their turns, by deadline, each with its bytes.
    late: BTreeMap<(u64, Entry), (usize, Waiting)>,
    /// The latest time at which a write has entered or ended, on any core.
    now_ns: u64,
    succeeded_at_ns: u64,
}

impl State {
    fn enter(
        &mut self,
        connection: ConnectionId,
        bytes: usize,
        (now_ns, deadline): (u64, Deadline),
        cluster: &impl Cluster,
    ) -> Stage {
        self.now_ns = self.now_ns.max(now_ns);
        if self.used_bytes == 0 {
            self.window.note_empty(cluster.base_latency_ns());
        }
        if self.queue.len() == 0 && self.has_room() {
            self.admit(bytes);
            return Stage::Running;
        }
        self.window.note_full();
        let write = Waiting {
            task: Waker::noop().clone(),
            since_round: self.window.rounds,
            deadline: deadline.clone(),
        };
        let entry = self.queue.push((0, connection), bytes, write);
        Stage::Queued(entry, deadline.end)
    }

    fn has_room(&self) -> bool {
        self.used_bytes < self.window.bytes() || self.running < WRITES_MIN
    }

    fn admit(&mut self, bytes: usize) {
        assert!(self.has_room(), "no write passes a full window");
        (self.running, self.used_bytes) = (self.running + 1, self.used_bytes + bytes);
    }

    fn admit_waiting(&mut self) {
        while self.has_room()
            && let Some((bytes, write)) = (self.take_recovered())
                .or_else(|| self.take_in_turn())
                .or_else(|| self.take_probe())
        {
            self.window.note_full();
            self.admit(bytes);
            write.task.wake();
        }
    }

    /// The most urgent of the late writes that have enough time again, since the latency has
    /// fallen. The last of them stands for all in how much that is.
    fn take_recovered(&mut self) -> Option<(usize, Waiting)> {
        let (_, (_, last)) = self.late.last_key_value()?;
        let end_ns = self.now_ns + last.needed_ns(&self.window, self.now_ns);
        let key = *self.late.range((end_ns, Entry::default())..).next()?.0;
        self.late.remove(&key)
    }

    /// The late write with the best chance, if little else runs. It shows whether the latency has
    /// fallen. A window of them would keep it up, and probably be done in vain.
    fn take_probe(&mut self) -> Option<(usize, Waiting)> {
        (self.running < WRITES_MIN).then(|| Some(self.late.pop_last()?.1))?
    }

    /// The next write of the queue that is not late. Those before it are set aside.
    fn take_in_turn(&mut self) -> Option<(usize, Waiting)> {
        loop {
            let (entry, bytes, write) = self.queue.pop_if(|_| true)?;
            if self.now_ns + write.needed_ns(&self.window, self.now_ns) <= write.deadline.end {
                return Some((bytes, write));
            }
            self.late
                .insert((write.deadline.end, entry), (bytes, write));
        }
    }

    /// Takes a write out of the queue, or out of the window if it has been admitted meanwhile.
    fn withdraw(&mut self, entry: Entry, deadline_ns: u64, bytes: usize) {
        if self.queue.remove(entry).is_none() && self.late.remove(&(deadline_ns, entry)).is_none() {
            self.release(bytes);
        }
    }

    fn release(&mut self, bytes: usize) {
        let is_running = self.running > 0 && self.used_bytes >= bytes;
        assert!(is_running, "a write leaves the window once");
        (self.running, self.used_bytes) = (self.running - 1, self.used_bytes - bytes);
        self.admit_waiting();
    }
}

#[cfg(test)]
mod tests;
