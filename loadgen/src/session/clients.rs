//! The clients of one thread during one load, in a closed or an open loop. Each has at most one
//! operation in flight.

mod closed;

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio::task::{JoinSet, yield_now};

use super::record::Record;
use super::timer::Timer;
use super::timetable::Timetable;
use crate::client::Slot;
use crate::client::Status;

/// Maximum operations in flight in an open loop, of all threads. The rest queue, which counts as
/// latency.
pub const IN_FLIGHT_MAX: usize = 20_000;

/// A workload, shared by all threads.
pub trait Source: Send + Sync + 'static {
    type Client: Caller + 'static;

    /// Creates client `number` on the connection in `slot`. Numbers count from 0 over all threads.
    fn client(self: &Arc<Self>, slot: &Rc<Slot>, number: u64) -> Self::Client;
}

pub trait Caller {
    fn call(&mut self, due: Instant) -> impl Future<Output = Called>;

    /// Undoes the last call, outside any latency.
    fn restore(&mut self) -> impl Future<Output = ()> {
        async {}
    }

    /// If the next operation is one unary call, replaces `frame` by its request and returns its
    /// method. That is cheaper than [`Caller::call`], which must follow unless it is sent.
    fn request(&mut self, _due: Instant, _frame: &mut Vec<u8>) -> Option<&'static str> {
        None
    }

    /// Takes the `start` of the response to the last request, and returns the operation's name.
    ///
    /// # Errors
    /// The response shows that the operation has failed.
    fn answered(&mut self, _start: &[u8]) -> Result<&'static str, Status> {
        unreachable!("it makes no requests")
    }
}

pub struct Called {
    pub name: &'static str,
    /// The start time for the latency, or `None` if the latency is recorded elsewhere.
    pub result: Result<Option<Instant>, Status>,
}

/// For each client of a task, the due time of its current operation, if any.
type Current = Rc<[Cell<Option<Instant>>]>;

pub(super) struct Clients<S: Source> {
    source: Arc<S>,
    record: Rc<Record>,
    slots: Vec<Rc<Slot>>,
    timetable: Timetable,
    tasks: RefCell<JoinSet<()>>,
    count: Cell<usize>,
    current: RefCell<Vec<Current>>,
    /// The operations from `taken` to `arrived` are due and wait for a client.
    taken: Cell<u64>,
    arrived: Cell<u64>,
    /// Operations from here on have waited for a response, so their delay is not the generator's.
    prompt: Cell<u64>,
    arrival: Notify,
    /// A woken client counts as idle until it takes its operation.
    idle: Cell<u64>,
    stopping: Cell<bool>,
}

impl<S: Source> Clients<S> {
    pub fn new(
        source: Arc<S>,
        record: Rc<Record>,
        slots: Vec<Rc<Slot>>,
        timetable: Timetable,
    ) -> Rc<Clients<S>> {
        Rc::new(Clients {
            source,
            record,
            slots,
            timetable,
            tasks: RefCell::default(),
            count: Cell::new(0),
            current: RefCell::default(),
            taken: Cell::new(0),
            arrived: Cell::new(0),
            prompt: Cell::new(0),
            arrival: Notify::new(),
            idle: Cell::new(0),
            stopping: Cell::new(false),
        })
    }

    pub fn count(&self) -> usize {
        self.count.get()
    }

    fn queued(&self) -> u64 {
        self.arrived.get() - self.taken.get()
    }

    /// Number of queued and in-flight operations.
    fn outstanding(&self) -> u64 {
        self.queued() + self.count() as u64 - self.idle.get()
    }

    /// Adds a client, and returns it with the number of its connection.
    fn add(&self) -> (S::Client, usize) {
        let place = self.count.replace(self.count() + 1);
        let (number, slot) = (self.timetable.share.nth(place), place % self.slots.len());
        (self.source.client(&self.slots[slot], number as u64), slot)
    }

    /// The cells for a task with so many `clients`.
    fn add_current(&self, clients: usize) -> Current {
        let current = Current::from(vec![Cell::new(None); clients]);
        self.current.borrow_mut().push(current.clone());
        current
    }

    /// Starts this thread's share of `clients`, which each send as soon as they have a response.
    pub fn start_closed(self: &Rc<Self>, clients: usize) {
        let mut by_slot = Vec::from_iter(self.slots.iter().map(|_| Vec::new()));
        for _ in self.timetable.share.of(clients) {
            let (client, slot) = self.add();
            by_slot[slot].push(client);
        }
        for (slot, clients) in self.slots.iter().cloned().zip(by_slot) {
            let (ours, current) = (self.clone(), self.add_current(clients.len()));
            let run = async move { closed::run(&ours, &slot, clients, &current).await };
            self.tasks.borrow_mut().spawn_local(run);
        }
    }

    async fn serve(self: Rc<Self>, mut client: S::Client, current: Current) {
        while self.queued() > 0 || !self.stopping.get() {
            if self.queued() == 0 {
                self.arrival.notified().await;
                continue;
            }
            let place = self.taken.replace(self.taken.get() + 1);
            let due = self.timetable.due(place);
            self.idle.update(|idle| idle - 1);
            if place < self.prompt.get() {
                self.record.sent(due);
            }
            self.make(&mut client, due, &current[0]).await;
            self.idle.update(|idle| idle + 1);
        }
    }

    /// Runs and records one operation.
    async fn make(&self, client: &mut S::Client, due: Instant, current: &Cell<Option<Instant>>) {
        current.set(Some(due));
        let called = client.call(due).await;
        current.set(None);
        let now = Instant::now();
        match &called.result {
            Ok(Some(since)) => self.record.took(called.name, due, *since, now),
            Ok(None) => {}
            Err(status) => {
                self.record.failed(status, due, 1);
                // Calls that fail immediately must not starve other tasks and timers.
                yield_now().await;
            }
        }
        if !self.stopping.get() {
            client.restore().await;
        }
    }

    /// Hands the operations that are due by now to idle clients, and adds clients if need be.
    fn arrive(self: &Rc<Self>) {
        let before = self.arrived.get();
        let arrived = self.timetable.count_before(Instant::now(), before + 1);
        self.arrived.set(arrived);
        for _ in before..arrived.min(before + self.idle.get()) {
            self.arrival.notify_one();
        }
        let most = IN_FLIGHT_MAX / self.timetable.share.count();
        while self.idle.get() < self.queued() && self.count() < most {
            self.idle.update(|idle| idle + 1);
            let serve = self.clone().serve(self.add().0, self.add_current(1));
            self.tasks.borrow_mut().spawn_local(serve);
        }
        self.prompt
            .set(arrived.min(self.taken.get() + self.idle.get()));
    }

    /// Issues the timetable's operations. Gives up, and returns false, once more than this thread's
    /// share of `behind_max` are outstanding.
    pub async fn follow(
        self: &Rc<Self>,
        timer: &Timer,
        behind_max: Option<usize>,
    ) -> io::Result<bool> {
        let most = behind_max.map(|most| most.div_ceil(self.timetable.share.count()) as u64);
        loop {
            let due = self.timetable.due(self.arrived.get());
            if due >= self.timetable.end() {
                return Ok(true);
            }
            if self.queued() > self.idle.get() {
                // No client is free, so there is no hurry.
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            timer.until(due).await?;
            if most.is_some_and(|most| self.outstanding() > most) {
                return Ok(false);
            }
            self.arrive();
        }
    }

    /// Records the operations that wait for a client as failed.
    pub fn fail_queue(&self, status: &Status) {
        for boundary in self.timetable.boundaries() {
            let from = self.taken.get();
            let to = self
                .timetable
                .count_before(boundary, from)
                .min(self.arrived.get());
            if to > from {
                self.record
                    .failed(status, self.timetable.due(from), to - from);
                self.taken.set(to);
            }
        }
        assert_eq!(self.queued(), 0);
    }

    /// Stops the clients and drains outstanding operations. Those not done within `limit` are
    /// recorded as failed.
    pub async fn finish(&self, limit: Duration) {
        self.stopping.set(true);
        self.arrival.notify_waiters();
        let mut tasks = self.tasks.take();
        let all = async { while tasks.join_next().await.is_some() {} };
        if tokio::time::timeout(limit, all).await.is_ok() {
            return;
        }
        tasks.shutdown().await;
        let text = format!("no answer within {limit:?} after the end of the run");
        let late = Status::new(Status::DEADLINE_EXCEEDED, text);
        for due in self
            .current
            .take()
            .iter()
            .flat_map(|it| &**it)
            .filter_map(Cell::get)
        {
            self.record.failed(&late, due, 1);
        }
        self.fail_queue(&late);
    }
}

#[cfg(test)]
mod tests;
