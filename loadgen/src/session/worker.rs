//! One thread of a session: its connections, and its part of each load.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep_until;

use super::clients::{Clients, Source};
use super::record::Record;
use super::schedule::Schedule;
use super::timer::Timer;
use super::timetable::Timetable;
use crate::client::Slot;
use crate::client::{Options, Status};
use crate::progress::Stop;
use crate::threads::{Effort, EffortClock, Share};

/// Default timeout for draining responses after a load, and the maximum after an interrupt.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The timing of one load. Counts and rates are those of all threads together.
#[derive(Clone, Debug)]
pub struct When {
    pub schedule: Schedule,
    /// Number of clients in a closed loop.
    pub clients: usize,
    /// When the warm-up begins, unless at once.
    pub begin: Option<Instant>,
    /// Unmeasured, and run at the schedule's initial rate.
    pub warmup: Duration,
    pub duration: Duration,
    pub drain_timeout: Duration,
    /// An open loop is aborted when more operations than this are outstanding.
    pub behind_max: Option<usize>,
}

/// Ends a load early on all threads.
#[derive(Clone)]
pub(super) struct EarlyEnd {
    pub stop: Stop,
    pub is_overrun: watch::Sender<bool>,
}

impl EarlyEnd {
    /// Runs `work`, unless the end comes first.
    pub async fn cut<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut is_overrun = self.is_overrun.subscribe();
        tokio::select! {
            biased;
            () = self.stop.wait() => None,
            _ = is_overrun.wait_for(|is_so| *is_so) => None,
            done = work => Some(done),
        }
    }
}

pub struct Worker {
    pub share: Share,
    /// Never empty.
    pub slots: Vec<Rc<Slot>>,
    pub record: Rc<Record>,
    background: RefCell<JoinSet<()>>,
}

impl Worker {
    /// Opens this thread's share of `conns` connections.
    pub(super) async fn open(
        options: Options,
        conns: usize,
        share: Share,
    ) -> Result<Worker, Status> {
        let mut slots = Vec::new();
        for number in share.of(conns) {
            slots.push(Slot::open(&options, number).await?);
        }
        assert!(!slots.is_empty(), "every thread has a connection");
        Ok(Worker {
            share,
            slots,
            record: Rc::default(),
            background: RefCell::default(),
        })
    }

    /// Runs `task` until the session ends. It must not hold the worker.
    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.background.borrow_mut().spawn_local(task);
    }

    /// Runs this thread's part of a load that is measured from `start`, and drains it. Returns the
    /// number of its clients, and its effort.
    pub(super) async fn hold<S: Source>(
        &self,
        source: Arc<S>,
        when: &When,
        start: Instant,
        early: &EarlyEnd,
    ) -> io::Result<(usize, Effort)> {
        let timetable = Timetable {
            schedule: when.schedule.clone(),
            share: self.share,
            warmup: when.warmup,
            start,
            duration: when.duration,
        };
        let clients = Clients::new(source, self.record.clone(), self.slots.clone(), timetable);
        let (timer, mut clock) = (Timer::new()?, None);
        self.record.begin(start, when.duration, &when.schedule);
        let drive = async {
            timer.until(start - when.warmup).await?;
            if when.schedule == Schedule::Closed {
                clients.start_closed(when.clients);
            } else if !clients.follow(&timer, when.behind_max).await? {
                early.is_overrun.send_replace(true);
            }
            timer.until(start + when.duration).await
        };
        let read_clock = async {
            sleep_until(start.into()).await;
            clock = Some(EffortClock::now());
        };
        let driven = early.cut(async { tokio::join!(drive, read_clock).0 }).await;
        self.record.end(Instant::now());
        let effort = clock.map(EffortClock::elapsed).unwrap_or_default();
        if *early.is_overrun.borrow() {
            let text = "aborted: the backlog kept growing";
            clients.fail_queue(&Status::new(Status::CANCELLED, text));
        }
        let limit = match early.stop.is_set() {
            true => when.drain_timeout.min(DRAIN_TIMEOUT),
            false => when.drain_timeout,
        };
        clients.finish(limit).await;
        driven.transpose().map(|_| (clients.count(), effort))
    }
}
