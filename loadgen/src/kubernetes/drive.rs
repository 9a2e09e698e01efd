//! Directs the measurement from the first thread: the steady load of all threads, compactions,
//! apiserver restarts and storms.

use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::future::join_all;
use tokio::time::{sleep, sleep_until, timeout};

use super::cluster::Cluster;
use super::compactor::Compactor;
use super::load::Load;
use super::record::Window;
use super::saturation::Saturation;
use super::storm;
use super::worker::Worker;
use crate::client::CALL_LIMIT;
use crate::guard::Guard;
use crate::model::{STORM_SPREAD, Storm, ZONES};
use crate::progress::Progress;
use crate::server_process::Watcher;
use crate::threads::Threads;

/// How long a restart of all apiservers is measured after they are back, for the backlog.
const BACKLOG_TIME: Duration = Duration::from_secs(5);

pub struct Driver<'a> {
    threads: &'a Threads<Worker>,
    cluster: &'a Cluster,
    began: Instant,
}

impl Driver<'_> {
    pub fn new(threads: &Threads<Worker>) -> Driver<'_> {
        Driver {
            threads,
            cluster: &threads.first().cluster,
            began: Instant::now(),
        }
    }

    pub fn seconds(&self) -> f64 {
        self.began.elapsed().as_secs_f64()
    }

    /// Work that is still not done after this time has missed every objective, and is given up.
    fn time_limit(&self) -> Duration {
        let args = &self.cluster.args;
        CALL_LIMIT
            + args
                .list_objective
                .max(args.write_objective)
                .max(args.lag_objective)
    }

    /// Runs `work`, and measures each thread's saturation meanwhile.
    async fn observed<T>(&self, work: impl Future<Output = T>) -> T {
        let measure = async |worker: Rc<Worker>| {
            Saturation::measure(&worker.cluster, &worker.saturation).await;
        };
        tokio::select! {
            biased;
            _ = self.threads.each(measure) => unreachable!("it measures until it is dropped"),
            result = work => result,
        }
    }

    /// Of the busiest threads, in the last start or run.
    pub async fn saturation(&self) -> Saturation {
        let all = self
            .threads
            .each(async |worker: Rc<Worker>| worker.saturation.get())
            .await;
        all.into_iter().fold(Saturation::default(), Saturation::max)
    }

    /// Starts all apiservers at once. Returns whether they filled their caches in time.
    pub async fn start(&self) -> bool {
        let _progress = Progress::new("starting the apiservers", 0);
        let started = self
            .observed(timeout(self.time_limit(), self.restart_all()))
            .await;
        if started.is_err() {
            self.give_up().await;
        }
        started.is_ok()
    }

    /// Runs the load, and waits for its last writes and events. The first compaction is at
    /// `revision`.
    pub async fn run(&self, guard: &Guard, watcher: &Watcher, revision: i64) {
        let (cluster, began) = (self.cluster, self.began);
        let end = began + cluster.args.duration;
        let what = format!("simulating {} nodes", cluster.model.nodes);
        let progress = Progress::new(&what, cluster.args.duration.as_secs());
        let (ended, has_ended) = tokio::sync::oneshot::channel();
        let deadline = async {
            if cluster.args.storm.is_empty() {
                cluster.end_load_at(end);
            }
            sleep_until(end.into()).await;
            if !cluster.args.storm.is_empty() {
                self.storms(&progress).await;
                cluster.end_load_at(Instant::now());
            }
            cluster.record().end_load(self.seconds());
            let _ = ended.send(());
            sleep(self.time_limit()).await;
        };
        let work = async {
            let load = self
                .threads
                .each(async move |worker| Load::run(worker, began).await);
            let (restarts, timeline) = (self.restarts(end), self.timeline(watcher, &progress));
            let _ = tokio::join!(
                load,
                restarts,
                timeline,
                self.compactions(guard, revision),
                has_ended
            );
            self.settle().await;
        };
        tokio::select! {
            () = self.observed(work) => {}
            () = deadline => self.give_up().await,
        }
    }

    /// Waits until every cache has the writes that have been acknowledged.
    async fn settle(&self) {
        let settle = async |worker: Rc<Worker>| {
            join_all(worker.caches().map(|cache| cache.settled())).await;
        };
        self.threads.each(settle).await;
    }

    async fn give_up(&self) {
        self.cluster.record().measured.missed += 1;
        let note =
            async |worker: Rc<Worker>| worker.caches().for_each(|cache| cache.note_overdue_list());
        self.threads.each(note).await;
    }

    fn mark(&self, since: f64, label: &str) {
        let mark = (since, self.seconds(), label.to_owned());
        self.cluster.record().measured.marks.push(mark);
    }

    async fn timeline(&self, watcher: &Watcher, progress: &Progress) {
        while self
            .cluster
            .lasts_until(Instant::now() + Duration::from_secs(1))
            .await
        {
            self.cluster.record().tick(self.seconds());
            watcher.look();
            progress.set(self.seconds() as u64);
        }
    }

    async fn compactions(&self, guard: &Guard, revision: i64) {
        let (args, apiservers) = (&self.cluster.args, &self.threads.first().apiservers);
        let new = |apiserver| Compactor {
            apiserver,
            version: 0,
            revision,
        };
        let mut compactors: Vec<_> = (0..apiservers.len()).map(new).collect();
        let mut due = self.began + args.compact_every.min(args.duration / 4);
        while args.compacts() && self.cluster.lasts_until(due).await {
            if guard.may_compact().await {
                let (since, all) = (self.seconds(), compactors.iter_mut().zip(apiservers));
                let rounds = all.map(|(one, of)| one.round(self.cluster, &of.maintenance));
                if join_all(rounds).await.contains(&Some(())) {
                    self.mark(since, "compaction");
                }
            }
            due = Instant::now().max(due + args.compact_every);
        }
    }

    /// Restarts the apiservers in turn until `end`, but none that is still filling its caches.
    async fn restarts(&self, end: Instant) {
        let args = &self.cluster.args;
        let times = (1..).map(|turn| self.began + args.restart() * turn);
        let times = times.take_while(|due| *due < end && !args.restart().is_zero());
        let turns = futures::stream::iter(times.zip((0..args.apiservers as usize).cycle()));
        let restart = async |(due, number): (Instant, usize)| {
            sleep_until(due.into()).await;
            if self.cluster.is_up(number) {
                let since = self.seconds();
                self.restart(number).await;
                self.cluster.record().measured.restarts += 1;
                self.mark(since, "relist");
            }
        };
        turns
            .for_each_concurrent(2 * args.apiservers as usize, restart)
            .await;
    }

    async fn restart(&self, number: usize) {
        self.cluster.set_up(number, false);
        let restart = async move |worker: Rc<Worker>| worker.apiservers[number].restart().await;
        self.threads.each(restart).await;
        self.cluster.set_up(number, true);
        if !self.cluster.args.count_every.is_zero() {
            let count = async move |worker: Rc<Worker>| worker.apiservers[number].count_all().await;
            self.threads.each(count).await;
        }
    }

    async fn restart_all(&self) {
        join_all((0..self.cluster.args.apiservers as usize).map(|number| self.restart(number)))
            .await;
    }

    async fn storms(&self, progress: &Progress) {
        let mut pods = self.cluster.model.pods;
        for storm in &self.cluster.args.storm {
            progress.say(storm.name());
            let since = self.seconds();
            self.cluster.record().storm = Some(Window::new());
            let played = timeout(self.time_limit(), self.storm(*storm, &mut pods)).await;
            self.mark(since, storm.name());
            let mut record = self.cluster.record();
            let window = record.storm.take().expect("storms do not overlap");
            record
                .measured
                .storms
                .push((*storm, self.seconds() - since, window));
            if played.is_err() {
                record.measured.missed += 1;
                return;
            }
        }
    }

    /// Plays a storm on a cluster of `pods` pods, and adds those that it creates.
    async fn storm(&self, storm: Storm, pods: &mut usize) {
        let (threads, cluster) = (self.threads, self.cluster);
        match storm {
            Storm::Create => {
                let new = *pods..*pods + cluster.model.nodes;
                *pods = new.end;
                threads
                    .each(async move |worker| storm::create_pods(worker, new).await)
                    .await;
            }
            Storm::Zone => {
                let zone = cluster.model.nodes.div_ceil(ZONES);
                let wave = async |after, failed, is_ready| {
                    sleep(after).await;
                    cluster.failed_nodes.store(failed, Relaxed);
                    let mark = async move |worker| storm::mark_nodes(worker, zone, is_ready).await;
                    threads.each(mark).await;
                };
                let failure = wave(Duration::ZERO, zone, false);
                tokio::join!(failure, wave(STORM_SPREAD, 0, true));
            }
            Storm::Restart => {
                self.restart_all().await;
                cluster.record().measured.restarts += u64::from(cluster.args.apiservers);
                sleep(BACKLOG_TIME).await;
            }
        }
        self.settle().await;
    }
}
