//! A whole run: one step, or several with `--find-nodes`. Each step has a cluster of its own.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::cluster::Cluster;
use super::connection::{Connection, retry};
use super::drive::Driver;
use super::found::Found;
use super::outcome::Outcome;
use super::record::{Kind, Series};
use super::worker::Worker;
use super::{Args, api, check, fill};
use crate::client::Status;
use crate::guard::{Guard, Shortage};
use crate::judge::{Doubt, Verdict};
use crate::model::{Model, Resource, Verb};
use crate::progress::{Progress, Stop};
use crate::report::number;
use crate::search::{Attempt, Plan, Search};
use crate::server_process::Watcher;
use crate::threads::Threads;

/// The search stops when the failing node count is this near to the passing one.
const NEAR: f64 = 0.125;
/// How long the final check may delay the cleanup of a run that was stopped.
const STOPPED_CHECK_LIMIT: Duration = Duration::from_secs(20);

/// Plays `--nodes` once, or searches with `--find-nodes`.
pub async fn run(args: &Args, guard: &Rc<Guard>, stop: Stop) -> Result<Found, String> {
    let (run, model) = (Run::new(args, guard, stop).await?, |n| args.model(n));
    if !args.find_nodes {
        return run.search(only(args.nodes as usize), 1, model).await;
    }
    // The margin is for the error of the estimate.
    let sizes = Vec::from_iter(1..=args.max_nodes as usize);
    let most = sizes.partition_point(|n| run.shortage(&model(n + n / 10)).is_none());
    let next = model(sizes.len().min(2 * most.max(1)));
    let shortage = run.shortage(&next);
    let mut plan = only(if shortage.is_some() {
        most.max(1)
    } else {
        sizes.len()
    });
    (plan.first, plan.least) = (args.nodes.into(), 1.0);
    if let Some(Shortage { text, .. }) = &shortage {
        crate::command::announce(&format!("The search stops at {most} nodes, since {text}."));
    }
    let mut found = run.search(plan, usize::MAX, model).await?;
    if let Some(mut shortage) = shortage.filter(|_| found.search.ceiling().is_none()) {
        let (mut step, size, is_full) = (run.unplayed(next), next.nodes as f64, true);
        shortage.verdict = Verdict::Inconclusive(Doubt::Quota);
        step.shortage = Some(shortage);
        found
            .search
            .add(Attempt { size, is_full }, step.verdict(), step);
    }
    Ok(found)
}

/// Plays `model`, and again if it fails. Then it clears the store for another load.
pub async fn try_out(
    args: &Args,
    model: Model,
    guard: &Rc<Guard>,
    stop: Stop,
) -> Result<Found, String> {
    let run = Run::new(args, guard, stop).await?;
    guard.delete_keys().await.map_err(|it| it.to_string())?;
    let found = run.search(only(model.nodes), usize::MAX, |_| model).await?;
    if found.verdict().is_within() {
        run.clear().await.map_err(|status| status.to_string())?;
    }
    Ok(found)
}

/// A search that has one size to try.
fn only(nodes: usize) -> Plan {
    let [first, least, most] = [nodes as f64; 3];
    Plan {
        first,
        least,
        most,
        near: NEAR,
        is_count: true,
        ..Plan::default()
    }
}

struct Run<'a> {
    args: &'a Args,
    guard: &'a Rc<Guard>,
    stop: Stop,
    connection: Connection,
    watcher: Watcher,
    version: String,
}

impl<'a> Run<'a> {
    async fn new(args: &'a Args, guard: &'a Rc<Guard>, stop: Stop) -> Result<Run<'a>, String> {
        // Each cache has a connection of its own.
        runtime::descriptors::raise();
        let connection = Connection::new(&guard.options, 0);
        let status = tokio::select! {
            status = retry(async || connection.status().await) => status,
            () = stop.wait() => return Err("stopped before anything was written".to_owned()),
        };
        Ok(Run {
            args,
            guard,
            stop,
            connection,
            watcher: Watcher::new(&guard.options.parsed_endpoints()?),
            version: status.map_err(|status| status.to_string())?.version,
        })
    }

    fn shortage(&self, model: &Model) -> Option<Shortage> {
        let what = format!("{} nodes", number::count(model.nodes as u64));
        self.guard
            .shortage_for(&what, fill::peak(self.args, model), model.store())
    }

    fn unplayed(&self, model: Model) -> Outcome {
        Outcome {
            model,
            storms: self.args.storm.clone(),
            shortage: self.shortage(&model),
            unchecked: Some("the load never began".to_owned()),
            ..Outcome::default()
        }
    }

    async fn search(
        &self,
        plan: Plan,
        steps_max: usize,
        model: impl Fn(usize) -> Model,
    ) -> Result<Found, String> {
        let (mut search, version) = (Search::new(plan), self.version.clone());
        while let Some(attempt) = search.next().filter(|_| search.steps.len() < steps_max) {
            let mut step = self.unplayed(model(attempt.size as usize));
            let (is_first, has_room) = (search.steps.is_empty(), step.shortage.is_none());
            if has_room && let Err(status) = self.step(&mut step, is_first).await {
                let why = format!("cannot set up the cluster: {status}");
                if is_first {
                    return Err(why);
                }
                step.unchecked = Some(why);
            }
            let verdict = step.verdict();
            search.add(attempt, verdict, step);
            let is_broken = matches!(verdict.doubt(), Some(Doubt::Incomplete | Doubt::EarlyEnd));
            if is_broken || !has_room || verdict == Verdict::Violation {
                break;
            }
        }
        Ok(Found { search, version })
    }

    /// Sets up, measures and checks one cluster. Fails only in the setup.
    async fn step(&self, step: &mut Outcome, is_first: bool) -> Result<(), Status> {
        let has_progress = api::has_progress(&self.version);
        let cluster = Arc::new(Cluster::new(self.args, step.model, has_progress));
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
        } else if self.args.compacts() {
            // The history of earlier runs must not take this one's room.
            self.guard.free_quota().await;
        }
        let (cluster, began) = (&threads.first().cluster, Instant::now());
        fill::write(
            threads,
            "creating the cluster's objects",
            fill::objects(cluster),
        )
        .await?;
        // An aged cluster has been compacted since most of its objects were written.
        if !self.args.age.is_zero() && self.args.compacts() && self.guard.may_compact().await {
            let (revision, _) = self.count_events().await?;
            retry(async || self.connection.compact(revision - 1, false).await).await?;
        }
        fill::write(threads, "creating past updates", fill::updates(cluster)).await?;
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
        let request = api::count(&self.args.key(Resource::Events.prefix()));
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
        step.began = Some(Instant::now());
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
