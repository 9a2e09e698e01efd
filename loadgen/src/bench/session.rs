//! Runs successive loads over one set of connections.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use super::clients::{Clients, RunEnd, Source};
use super::record::Record;
use super::schedule::Schedule;
use super::slot::Slot;
use crate::client::{Options, Status};
use crate::progress::{Progress, Stop};
use crate::server_process::{Usage, Watcher};

/// Default timeout for draining responses after a load, and the maximum after an interrupt.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval for sampling the server processes and polling for Ctrl-C.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

pub struct Session<S> {
    source: Rc<S>,
    slots: Vec<Rc<Slot>>,
    processes: Watcher,
}

pub struct When<'a> {
    pub schedule: &'a Schedule,
    /// Number of clients in a closed loop.
    pub clients: usize,
    /// Unmeasured warm-up, run at the schedule's initial rate.
    pub warmup: Duration,
    pub duration: Duration,
    pub drain_timeout: Duration,
    /// An open-loop load is aborted when more operations than this are outstanding.
    pub behind_max: Option<usize>,
}

impl<S: Source> Session<S> {
    pub async fn open(
        options: &Options,
        conns: usize,
        source: Rc<S>,
    ) -> Result<Session<S>, Status> {
        let options = Rc::new(options.clone());
        let mut slots = Vec::new();
        for number in 0..conns.max(1) {
            slots.push(Slot::open(&options, number).await?);
        }
        let places = options
            .parsed_endpoints()
            .map_err(|why| Status::new(Status::INVALID_ARGUMENT, why))?;
        Ok(Session {
            source,
            slots,
            processes: Watcher::new(&places),
        })
    }

    pub fn source(&self) -> &Rc<S> {
        &self.source
    }

    /// The connections. Never empty.
    pub fn slots(&self) -> &[Rc<Slot>] {
        &self.slots
    }

    /// Runs a load for its duration or until `stop` is set, then drains outstanding responses.
    /// `what` labels the progress bar.
    ///
    /// # Errors
    /// The timerfd fails. Failed operations are reported in the outcome instead.
    pub async fn hold(
        &self,
        record: &Rc<Record>,
        when: &When<'_>,
        what: &str,
        stop: Stop,
        progress: &Progress,
    ) -> Result<Outcome, Status> {
        let clients = Clients::new(&self.source, record, self.slots.clone());
        let start = Instant::now() + when.warmup;
        record.begin(start, when.duration, when.schedule);
        let is_overrun = Cell::new(false);
        let drive = async {
            match when.schedule.first() {
                None => clients.start_closed(when.clients),
                Some(rate) => {
                    let even = Schedule::Rate(rate);
                    let begun = Instant::now();
                    clients
                        .follow(&even, begun, when.warmup, None, stop)
                        .await?;
                    let (schedule, most) = (when.schedule, when.behind_max);
                    let driven = clients.follow(schedule, start, when.duration, most, stop);
                    if let RunEnd::Aborted(at) = driven.await? {
                        record.end(at);
                        is_overrun.set(true);
                    }
                }
            }
            Ok(())
        };
        let is_over = || stop.is_set() || is_overrun.get();
        let monitor = self.monitor(when, start, what, &is_over, progress);
        let (driven, ()) = tokio::join!(drive, monitor);
        let failed =
            |e: io::Error| Status::new(Status::INTERNAL, format!("cannot create a timer: {e}"));
        driven.map_err(failed)?;
        record.end(Instant::now());
        self.processes.look();
        let (client_cpu_us, server) = (self.processes.own_us(), self.processes.servers());
        progress.say("waiting for the last responses");
        let limit = match stop.is_set() {
            true => when.drain_timeout.min(DRAIN_TIMEOUT),
            false => when.drain_timeout,
        };
        clients.finish(limit).await;
        record.close();
        Ok(Outcome {
            measured: record.measured(),
            record: record.clone(),
            client_cpu_us,
            server,
            clients: clients.count(),
            is_overrun: is_overrun.get(),
            check: None,
        })
    }

    async fn monitor(
        &self,
        when: &When<'_>,
        start: Instant,
        what: &str,
        is_over: &impl Fn() -> bool,
        progress: &Progress,
    ) {
        let mut begun = false;
        progress.say("warming up");
        loop {
            let now = Instant::now();
            if now >= start && !begun {
                begun = true;
                self.processes.begin();
                progress.say(what);
            }
            if now >= start + when.duration || is_over() {
                return;
            }
            if begun {
                self.processes.look();
                let done = now.saturating_duration_since(start);
                progress.set(u64::try_from(done.as_millis()).unwrap_or(u64::MAX));
            }
            let next = if begun { start + when.duration } else { start };
            let left = next.saturating_duration_since(now);
            tokio::time::sleep(left.min(SAMPLE_INTERVAL)).await;
        }
    }
}

#[derive(Clone, Debug, Default, serde::Serialize)]
pub struct Checked {
    pub compared: u64,
    pub faults: u64,
    #[serde(rename = "first_faults")]
    pub told: Vec<String>,
}

pub struct Outcome {
    pub record: Rc<Record>,
    /// Length of the measurement window, shorter than requested if the run ended early.
    pub measured: Duration,
    pub client_cpu_us: u64,
    /// CPU time and peak memory of the servers during the window, if they are local.
    pub server: Option<Usage>,
    /// Final number of clients. An open loop may exceed the configured number.
    pub clients: usize,
    /// Whether the load was aborted because the backlog kept growing.
    pub is_overrun: bool,
    pub check: Option<Checked>,
}

impl Outcome {
    pub fn operations(&self) -> u64 {
        let latencies = self.record.latencies.borrow();
        latencies.values().map(hdrhistogram::Histogram::len).sum()
    }

    pub fn per_second(&self) -> f64 {
        self.operations() as f64 / self.measured.as_secs_f64().max(1e-9)
    }

    /// Divides `us` by the number of operations.
    pub fn each(&self, us: u64) -> f64 {
        us as f64 / self.operations().max(1) as f64
    }
}
