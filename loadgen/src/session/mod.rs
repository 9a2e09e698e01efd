//! The load engine: runs successive loads of one [`Source`] over one set of threads and
//! connections.
//!
//! On each thread a `worker` holds reconnecting connections. Its `clients` send in a
//! closed loop or by the `timetable` of a `schedule`, and its `record` collects the `results`. They
//! add up to an `outcome`.

mod clients;
mod outcome;
mod record;
pub mod results;
pub mod schedule;
mod timer;
mod timetable;
mod worker;

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::sleep_until;

pub use clients::{Called, Caller, IN_FLIGHT_MAX, Source};
pub use outcome::{BACKLOG_SLACK, Outcome};
pub use record::Record;
pub use schedule::Schedule;
use worker::EarlyEnd;
pub use worker::{DRAIN_TIMEOUT, When, Worker};

pub use crate::client::Slot;
use crate::client::{Options, Status};
use crate::progress::{Progress, Stop};
use crate::server_process::Watcher;
use crate::threads::Threads;

/// Interval for sampling the server processes.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// Time for the threads to get ready for a load.
const LEAD: Duration = Duration::from_millis(10);

pub struct Session<S> {
    source: Arc<S>,
    workers: Threads<Worker>,
    processes: Watcher,
    options: Options,
}

impl<S: Source> Session<S> {
    /// Opens `conns` connections, spread over at most `threads` threads.
    ///
    /// # Errors
    /// A connection or a thread cannot be opened.
    pub async fn open(
        options: &Options,
        threads: usize,
        conns: usize,
        source: Arc<S>,
    ) -> Result<Session<S>, Status> {
        let endpoints = options.parsed_endpoints();
        let endpoints = endpoints.map_err(|why| Status::new(Status::INVALID_ARGUMENT, why))?;
        let own = options.clone();
        let open = async move |share| Worker::open(own, conns, share).await;
        Ok(Session {
            source,
            workers: Threads::start(threads.min(conns), open).await?,
            processes: Watcher::new(&endpoints),
            options: options.clone(),
        })
    }

    pub fn source(&self) -> &Arc<S> {
        &self.source
    }

    /// A connection of the calling thread.
    pub fn slot(&self) -> &Slot {
        &self.workers.first().slots[0]
    }

    /// Runs `job` on all threads at once, as to fill keys or to start watches.
    ///
    /// # Errors
    /// The first of any thread, after all have ended.
    pub async fn each<T, J>(&self, job: J) -> Result<Vec<T>, Status>
    where
        T: Send + 'static,
        J: AsyncFnOnce(Rc<Worker>, Arc<S>) -> Result<T, Status> + Clone + Send + 'static,
    {
        let source = self.source.clone();
        let all = self
            .workers
            .each(async move |worker| job(worker, source).await);
        all.await.into_iter().collect()
    }

    /// Runs a load for its duration or until `stop` is set, then drains outstanding responses.
    /// `what` labels the progress bar.
    ///
    /// # Errors
    /// A timer fails. Failed operations are in the outcome instead.
    pub async fn hold(
        &self,
        when: &When,
        what: &str,
        stop: Stop,
        progress: &Progress,
    ) -> Result<Outcome, Status> {
        self.hold_then(when, what, stop, progress, async {}).await
    }

    /// Like [`Session::hold`], but goes on recording until `settle`, which follows the drain, ends.
    ///
    /// # Errors
    /// As for [`Session::hold`].
    pub async fn hold_then(
        &self,
        when: &When,
        what: &str,
        stop: Stop,
        progress: &Progress,
        settle: impl Future<Output = ()>,
    ) -> Result<Outcome, Status> {
        let start = when.begin.unwrap_or(Instant::now() + LEAD) + when.warmup;
        let early = EarlyEnd {
            stop,
            is_overrun: watch::Sender::new(false),
        };
        let (plan, ends) = (when.clone(), early.clone());
        let drive = self.each(async move |worker, source| {
            let held = worker.hold(source, &plan, start, &ends).await;
            held.map_err(|e| Status::new(Status::INTERNAL, format!("cannot set a timer: {e}")))
        });
        let monitor = async {
            early.cut(self.monitor(when, start, what, progress)).await;
            self.processes.look();
            progress.say("waiting for the last responses");
        };
        let driven = tokio::join!(drive, monitor).0?;
        settle.await;
        let results = self.workers.each(async |worker| worker.record.take()).await;
        if !stop.is_set() {
            self.processes.look_at_caches(&self.options).await;
        }
        let of_thread = |(results, (clients, effort))| Outcome {
            results,
            clients,
            threads: 1,
            effort,
            ..Outcome::default()
        };
        let mut all = results.into_iter().zip(driven).map(of_thread);
        let mut sum = all.next().expect("a session has a thread");
        all.for_each(|one| sum.add(&one));
        Ok(Outcome {
            began: Some(start),
            is_open_loop: when.schedule != Schedule::Closed,
            is_overrun: *early.is_overrun.borrow(),
            client_cpu_us: self.processes.own_us(),
            server: self.processes.servers(),
            ..sum
        })
    }

    /// Samples the processes and shows the progress until the measured time ends.
    async fn monitor(&self, when: &When, start: Instant, what: &str, progress: &Progress) {
        sleep_until((start - when.warmup).into()).await;
        progress.say("warming up");
        sleep_until(start.into()).await;
        self.processes.begin();
        progress.say(what);
        while let Some(left) = when.duration.checked_sub(start.elapsed()) {
            self.processes.look();
            progress.set(u64::try_from(start.elapsed().as_millis()).unwrap_or(u64::MAX));
            tokio::time::sleep(left.min(SAMPLE_INTERVAL)).await;
        }
    }
}
