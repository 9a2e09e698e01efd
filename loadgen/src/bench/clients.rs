//! The client pool, driven in a closed or open loop. Each client has at most one operation in
//! flight.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use rustix::fd::OwnedFd;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::io::unix::AsyncFd;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::record::Record;
use super::schedule::Schedule;
use super::slot::Slot;
use crate::client::Status;
use crate::progress::Stop;

/// Maximum operations in flight in an open loop. The rest queue, which counts as latency.
pub(super) const IN_FLIGHT_MAX: usize = 20_000;

/// Interval for polling the stop flag while nothing is due.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Due time of a client's current operation, if any.
type Due = Rc<Cell<Option<Instant>>>;

/// An operation that is due but not yet picked up by a client.
#[derive(Clone, Copy)]
struct Waiting {
    due: Instant,
    /// Queued because of the in-flight limit, so the delay is not the generator's fault.
    for_answer: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum RunEnd {
    /// The schedule completed or the run was interrupted.
    ToTheEnd,
    /// Aborted at this time because too many operations were outstanding.
    Aborted(Instant),
}

pub trait Source: 'static {
    type Client: Caller + 'static;

    /// Creates client `number` (zero-based) on the connection in `slot`.
    fn client(self: &Rc<Self>, slot: &Rc<Slot>, number: u64) -> Self::Client;
}

pub trait Caller {
    fn call(&mut self, due: Instant) -> impl Future<Output = Called>;
}

pub struct Called {
    pub name: &'static str,
    /// The start time for the latency, or `None` if the latency is recorded elsewhere.
    pub result: Result<Option<Instant>, Status>,
}

pub(super) struct Clients<S: Source> {
    source: Rc<S>,
    record: Rc<Record>,
    slots: Vec<Rc<Slot>>,
    tasks: RefCell<JoinSet<()>>,
    making: RefCell<Vec<Due>>,
    queue: RefCell<VecDeque<Waiting>>,
    arrived: Notify,
    idle: Cell<usize>,
    stopping: Cell<bool>,
}

impl<S: Source> Clients<S> {
    pub fn new(source: &Rc<S>, record: &Rc<Record>, slots: Vec<Rc<Slot>>) -> Rc<Clients<S>> {
        Rc::new(Clients {
            source: source.clone(),
            record: record.clone(),
            slots,
            tasks: RefCell::default(),
            making: RefCell::default(),
            queue: RefCell::default(),
            arrived: Notify::new(),
            idle: Cell::new(0),
            stopping: Cell::new(false),
        })
    }

    pub fn count(&self) -> usize {
        self.making.borrow().len()
    }

    /// Number of queued and in-flight operations.
    fn outstanding(&self) -> usize {
        // A woken client counts as idle until it dequeues its operation.
        self.queue.borrow().len() + self.count() - self.idle.get()
    }

    /// Spawns a client. It loops on its own if `closed`, and otherwise serves the queue.
    fn add(self: &Rc<Self>, closed: bool) {
        let number = self.count();
        let slot = &self.slots[number % self.slots.len()];
        let client = self.source.client(slot, number as u64);
        let due = Due::default();
        self.making.borrow_mut().push(due.clone());
        let (ours, mut tasks) = (self.clone(), self.tasks.borrow_mut());
        if closed {
            tasks.spawn_local(async move { ours.run_closed_loop(client, &due).await });
        } else {
            // Idle until its first poll dequeues an operation.
            self.idle.set(self.idle.get() + 1);
            tasks.spawn_local(async move { ours.serve(client, &due).await });
        }
    }

    pub fn start_closed(self: &Rc<Self>, clients: usize) {
        for _ in 0..clients {
            self.add(true);
        }
    }

    async fn run_closed_loop(&self, mut client: S::Client, making: &Due) {
        while !self.stopping.get() {
            self.make(&mut client, Instant::now(), making).await;
        }
    }

    async fn serve(&self, mut client: S::Client, making: &Due) {
        loop {
            let next = self.queue.borrow_mut().pop_front();
            let Some(next) = next else {
                if self.stopping.get() {
                    return;
                }
                self.arrived.notified().await;
                continue;
            };
            self.idle.set(self.idle.get() - 1);
            if !next.for_answer {
                self.record.sent(next.due);
            }
            self.make(&mut client, next.due, making).await;
            self.idle.set(self.idle.get() + 1);
        }
    }

    async fn make(&self, client: &mut S::Client, due: Instant, making: &Due) {
        making.set(Some(due));
        let called = client.call(due).await;
        match called.result {
            Ok(Some(since)) => self.record.took_since(called.name, due, since),
            // Recorded elsewhere.
            Ok(None) => {}
            Err(status) => {
                self.record.failed(&status, due);
                // Calls that fail immediately must not starve other tasks and timers.
                tokio::task::yield_now().await;
            }
        }
        making.set(None);
    }

    /// Queues a due operation for the next idle client, spawning one if needed.
    fn arrive(self: &Rc<Self>, due: Instant) {
        let is_taken = self.idle.get() <= self.queue.borrow().len();
        let is_full = self.count() >= IN_FLIGHT_MAX;
        if is_taken && !is_full {
            self.add(false);
        }
        let for_answer = is_taken && is_full;
        self.queue
            .borrow_mut()
            .push_back(Waiting { due, for_answer });
        self.arrived.notify_one();
    }

    /// Issues operations according to `schedule` until `length` elapses, `stop` is set, or more
    /// than `behind_max` are outstanding.
    pub async fn follow(
        self: &Rc<Self>,
        schedule: &Schedule,
        start: Instant,
        length: Duration,
        behind_max: Option<usize>,
        stop: Stop,
    ) -> io::Result<RunEnd> {
        let timer = Timer::new()?;
        let mut number = 0;
        loop {
            let due = schedule.time_of(number, length);
            if due >= length || stop.is_set() {
                return Ok(RunEnd::ToTheEnd);
            }
            // Operations may be minutes apart, so poll for Ctrl-C in between.
            while Instant::now() + STOP_POLL_INTERVAL < start + due {
                timer.until(Instant::now() + STOP_POLL_INTERVAL).await?;
                if stop.is_set() {
                    return Ok(RunEnd::ToTheEnd);
                }
            }
            timer.until(start + due).await?;
            if behind_max.is_some_and(|most| self.outstanding() > most) {
                let text = "aborted: the backlog kept growing";
                self.fail_queue(&Status::new(Status::CANCELLED, text));
                return Ok(RunEnd::Aborted(Instant::now()));
            }
            self.arrive(start + due);
            number += 1;
            // Keep reading responses even when far behind schedule.
            if number % 64 == 0 {
                tokio::task::yield_now().await;
            }
        }
    }

    fn fail_queue(&self, status: &Status) {
        for waiting in self.queue.take() {
            self.record.failed(status, waiting.due);
        }
    }

    /// Stops the clients and drains outstanding operations. Those not done within `limit` are
    /// recorded as failed.
    pub async fn finish(&self, limit: Duration) {
        self.stopping.set(true);
        self.arrived.notify_waiters();
        let mut tasks = std::mem::take(&mut *self.tasks.borrow_mut());
        let all = async { while tasks.join_next().await.is_some() {} };
        if tokio::time::timeout(limit, all).await.is_ok() {
            return;
        }
        tasks.shutdown().await;
        let text = format!("no answer within {limit:?} after the end of the run");
        let late = Status::new(Status::DEADLINE_EXCEEDED, text);
        for due in self.making.borrow().iter().filter_map(|due| due.get()) {
            self.record.failed(&late, due);
        }
        self.fail_queue(&late);
    }
}

pub(super) struct Timer(AsyncFd<OwnedFd>);

impl Timer {
    pub fn new() -> io::Result<Timer> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let fd = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        // SAFETY: an `OwnedFd` always returns the same descriptor and closes it only on drop. The
        // `AsyncFd` owns it and deregisters it before dropping it.
        Ok(Timer(unsafe { AsyncFd::register(fd) }?))
    }

    /// Sleeps until `at`. Returns immediately if that is in the past.
    pub async fn until(&self, at: Instant) -> io::Result<()> {
        let left = at.saturating_duration_since(Instant::now());
        if left < Duration::from_micros(1) {
            return Ok(());
        }
        let spec = Itimerspec {
            it_interval: Timespec::default(),
            it_value: Timespec {
                tv_sec: i64::try_from(left.as_secs()).unwrap_or(i64::MAX),
                tv_nsec: left.subsec_nanos().into(),
            },
        };
        timerfd_settime(self.0.get_ref(), TimerfdTimerFlags::empty(), &spec)?;
        loop {
            let mut ready = self.0.readable().await?;
            let mut expired = [0_u8; 8];
            let read = ready.try_io(|fd| Ok(rustix::io::read(fd.get_ref(), &mut expired)?));
            // An error means spurious readiness, so wait again.
            if let Ok(result) = read {
                return result.map(drop);
            }
        }
    }
}

#[cfg(test)]
mod tests;
