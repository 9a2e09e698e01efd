//! A whole run: one step, or several with `--find-nodes`. Each step has a cluster of its own.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::cluster::Cluster;
use super::connection::{Connection, retry};
use super::drive::Driver;
use super::outcome::{Found, Outcome, Verdict};
use super::record::{Kind, Series};
use super::worker::Worker;
use super::{Args, api, check, fill};
use crate::client::Status;
use crate::guard::Guard;
use crate::model::{Resource, Verb};
use crate::progress::{Progress, Stop};
use crate::server_process::Watcher;
use crate::threads::Threads;

/// The search stops when the failing node count is within `1 / NEAR` of the passing one.
const NEAR: usize = 8;
/// How long the final check may delay the cleanup of a run that was stopped.
const STOPPED_CHECK_LIMIT: Duration = Duration::from_secs(20);

/// With `--find-nodes`, doubles the node count until the objectives are missed, then bisects.
pub async fn run(args: &Args, guard: &Rc<Guard>, stop: Stop) -> Result<Found, String> {
    let connection = Connection::new(&guard.options, 0);
    let status = tokio::select! {
        status = retry(async || connection.status().await) => status,
        () = stop.wait() => return Err("stopped before anything was written".to_owned()),
    };
    let version = status.map_err(|status| status.to_string())?.version;
    let watcher = Watcher::new(&args.client.parsed_endpoints()?);
    let run = Run {
        args,
        guard,
        stop,
        connection,
        watcher,
        has_progress: api::has_progress(&version),
    };
    let most = if args.find_nodes {
        args.max_nodes
    } else {
        args.nodes
    } as usize;
    let (mut nodes, mut steps) = (most.min(args.nodes as usize), Vec::new());
    let (mut met, mut missed) = (0, None);
    loop {
        let mut step = Outcome::new(args.model(nodes));
        if let Err(status) = run.step(&mut step, steps.is_empty()).await {
            let why = format!("cannot set up the cluster: {status}");
            if steps.is_empty() {
                return Err(why);
            }
            step.unchecked = Some(why);
        }
        let verdict = step.verdict();
        let is_complete = !step.is_cut && step.unchecked.is_none();
        let was_too_much = is_complete && step.is_generator_limit();
        steps.push(step);
        match verdict {
            Verdict::Met => met = nodes,
            Verdict::Missed if args.find_nodes => missed = Some(nodes),
            // A smaller step may still raise the lower bound.
            Verdict::Inconclusive(_) if args.find_nodes && was_too_much => missed = Some(nodes),
            _ => break,
        }
        nodes = match missed {
            None if met == most => break,
            None => most.min(met * 2),
            Some(missed) if missed - met <= (met / NEAR).max(1) => break,
            Some(missed) => met.midpoint(missed),
        };
    }
    Ok(Found { steps, version })
}

struct Run<'a> {
    args: &'a Args,
    guard: &'a Rc<Guard>,
    stop: Stop,
    connection: Connection,
    watcher: Watcher,
    has_progress: bool,
}

impl Run<'_> {
    /// Sets up, measures and checks one cluster. Fails only in the setup.
    async fn step(&self, step: &mut Outcome, is_first: bool) -> Result<(), Status> {
        let cluster = Arc::new(Cluster::new(self.args, step.model.nodes, self.has_progress));
        let (shared, options) = (cluster.clone(), self.guard.options.clone());
        let worker = async move |share| Ok(Worker::new(shared, &options, share));
        let threads = Threads::start(self.args.threads.threads.into(), worker).await?;
        let start = tokio::select! {
            biased;
            () = self.stop.wait() => None,
            start = self.set_up(&threads, step, is_first) => start?,
        };
        step.is_cut = self.stop.is_set();
        if let Some((revision, events)) = start {
            self.measure(&threads, step, revision).await;
            let stopped = async {
                self.stop.wait().await;
                tokio::time::sleep(STOPPED_CHECK_LIMIT).await;
            };
            let checked = tokio::select! {
                checked = self.check(&threads, step, events) => checked.map_err(|e| e.to_string()),
                () = stopped => Err("the run was stopped".to_owned()),
            };
            step.unchecked = checked
                .err()
                .map(|why| format!("cannot check for lost writes: {why}"));
        }
        step.judge(&cluster);
        Ok(())
    }

    /// Returns the store's revision and number of events, or `None` if no load can follow.
    async fn set_up(
        &self,
        threads: &Threads<Worker>,
        step: &mut Outcome,
        is_first: bool,
    ) -> Result<Option<(i64, u64)>, Status> {
        if !is_first {
            self.clear().await?;
        }
        let (cluster, began) = (&threads.first().cluster, Instant::now());
        fill::write(
            threads,
            "creating the cluster's objects",
            fill::objects(cluster),
        )
        .await?;
        step.fill_seconds = began.elapsed().as_secs_f64();
        let driver = Driver::new(threads);
        let is_started = driver.start().await;
        step.saturated_at_start = driver.saturation().await.longest;
        if !is_started {
            return Ok(None);
        }
        let began = Instant::now();
        fill::write(threads, "creating past events", fill::events(cluster)).await?;
        step.fill_seconds += began.elapsed().as_secs_f64();
        self.count_events().await.map(Some)
    }

    /// Removes the last step's cluster, which would slow down a smaller one.
    async fn clear(&self) -> Result<(), Status> {
        let _progress = Progress::new("deleting the last cluster", 0);
        retry(async || self.guard.delete_keys().await).await?;
        if self.args.compacts() && self.guard.may_compact().await {
            let (revision, _) = self.count_events().await?;
            retry(async || self.connection.compact(revision, true).await).await?;
            self.guard.free_quota().await;
        }
        Ok(())
    }

    /// Returns the store's revision and number of events.
    async fn count_events(&self) -> Result<(i64, u64), Status> {
        let request = api::count(Resource::Events.prefix());
        let answer = retry(async || self.connection.range(&request).await).await?;
        Ok((
            api::revision(answer.header.as_ref()),
            answer.count.unsigned_abs(),
        ))
    }

    async fn measure(&self, threads: &Threads<Worker>, step: &mut Outcome, revision: i64) {
        let cluster = &threads.first().cluster;
        // The first lists count for their latency, but not for rates or CPU time.
        cluster.record().measured.operations = 0;
        self.guard.take_held_back();
        self.watcher.begin();
        let driver = Driver::new(threads);
        tokio::select! {
            biased;
            () = self.stop.wait() => {
                step.is_cut = true;
                cluster.record().end_load(driver.seconds());
            }
            () = driver.run(self.guard, &self.watcher, revision) => {}
        }
        self.watcher.look();
        step.was_held_back = self.guard.take_held_back();
        step.usage_seconds = driver.seconds();
        step.own_rss_bytes = crate::server_process::usage("self").map_or(0, |own| own.rss_bytes);
        // Once the threads have answered this, they have also dropped a load that was cut short.
        step.saturation = driver.saturation().await;
        if !step.is_cut {
            self.watcher.look_at_caches(&self.guard.options).await;
        }
        (step.server, step.own_us) = (self.watcher.servers(), self.watcher.own_us());
    }

    /// `events` were in the store when the load began.
    async fn check(
        &self,
        threads: &Threads<Worker>,
        step: &mut Outcome,
        events: u64,
    ) -> Result<(), Status> {
        let (_, left) = self.count_events().await?;
        {
            let measured = &mut threads.first().cluster.record().measured;
            let created = Series(Kind::Write(Verb::Create), Some(Resource::Events));
            let created = measured.latencies.get(&created).map_or(0, |all| all.len());
            measured.expired_events = (events + created).saturating_sub(left);
        }
        check::check(threads, &mut step.caches).await
    }
}
