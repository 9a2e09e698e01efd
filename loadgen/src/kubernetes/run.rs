//! Drives a whole run: one measured phase, or several with `--find-nodes`.

use std::rc::Rc;
use std::time::Instant;

use super::cluster::Cluster;
use super::drive::{TIMEOUT, drive};
use super::outcome::{Found, Outcome};
use super::{Args, check, fill};
use crate::client::Status;
use crate::guard::Guard;
use crate::progress::{Progress, Stop};
use crate::report::number;
use crate::server_process::Watcher;

/// The search stops when the failing node count is within `1 / NEAR` of the passing one.
const NEAR: usize = 8;

pub async fn run(args: &Args, guard: &Rc<Guard>, stop: Stop) -> Result<Found, String> {
    let cluster = Cluster::new(args, guard);
    let mut version = String::new();
    for apiserver in &cluster.apiservers {
        version = apiserver
            .probe()
            .await
            .map_err(|status| status.to_string())?;
    }
    let watcher = Watcher::new(&args.client.parsed_endpoints()?);
    let mut run = Run {
        args,
        stop,
        cluster,
        watcher,
        phases: Vec::new(),
        fill_seconds: 0.0,
        is_started: false,
    };
    let shown = if args.find_nodes {
        run.search().await?
    } else {
        run.phase(args.nodes as usize).await?;
        0
    };
    if run.phases.is_empty() {
        return Err(format!(
            "stopped before anything was measured; the cluster's objects take {}",
            number::bytes(run.cluster.model(args.nodes as usize).bytes() as u64)
        ));
    }
    // Report the measurements even if the server has since gone down.
    let (caches, unchecked) = match check::check(&run.cluster).await {
        Ok(caches) => (caches, None),
        Err(status) => (Vec::new(), Some(status.to_string())),
    };
    let apiservers = run.cluster.apiservers.iter();
    Ok(Found {
        shown,
        caches,
        unchecked,
        apiservers: apiservers.map(|a| *a.counts.borrow()).collect(),
        version,
        has_progress: run.cluster.front(0).has_progress.get(),
        fill_seconds: run.fill_seconds,
        is_cut: stop.is_set(),
        phases: run.phases,
    })
}

struct Run<'a> {
    args: &'a Args,
    stop: Stop,
    cluster: Rc<Cluster>,
    watcher: Watcher,
    phases: Vec<Outcome>,
    fill_seconds: f64,
    is_started: bool,
}

impl Run<'_> {
    /// Grows the cluster to `nodes` and measures it. Records no phase if interrupted during setup.
    async fn phase(&mut self, nodes: usize) -> Result<(), String> {
        let began = Instant::now();
        let filled = fill::fill(&self.cluster, nodes, self.stop).await;
        match filled {
            Ok(true) => {}
            Err(status) if !self.stop.is_set() => return Err(self.fill_error(nodes, &status)),
            _ => return Ok(()),
        }
        self.fill_seconds += began.elapsed().as_secs_f64();
        if !self.is_started {
            let starts = self.cluster.apiservers.iter().map(|a| a.start());
            // Measure the initial lists as a cold start of all apiservers at once.
            self.cluster.record.measure(true);
            tokio::select! {
                _ = futures::future::join_all(starts) => {}
                () = self.stop.wait() => return Ok(()),
            }
            self.is_started = true;
        }
        // Drain the previous phase's backlog so that it is not charged to this one.
        self.cluster.settled(TIMEOUT, self.stop).await;
        let seconds = self.args.duration.as_secs();
        let progress = Progress::new(&format!("simulating {nodes} nodes"), seconds);
        self.watcher.begin();
        let (args, cluster, watcher) = (self.args, &self.cluster, &self.watcher);
        let seconds = drive(cluster, args, nodes, watcher, self.stop, &progress).await;
        self.watcher.look();
        let model = cluster.model(nodes);
        let outcome = Outcome::of(&cluster.record, watcher, model, seconds, args);
        self.phases.push(Outcome {
            is_cut: self.stop.is_set(),
            ..outcome
        });
        Ok(())
    }

    fn fill_error(&self, nodes: usize, status: &Status) -> String {
        let hint = match status.code {
            Status::RESOURCE_EXHAUSTED => {
                let bytes = self.cluster.model(nodes).bytes();
                format!("; they take {bytes} bytes: see the server's --quota-backend-bytes")
            }
            _ => String::new(),
        };
        format!("cannot create the objects: {status}{hint}")
    }

    /// Doubles the node count until the objectives are missed, then bisects. Returns the index of
    /// the largest passing phase, or 0 if none passed.
    async fn search(&mut self) -> Result<usize, String> {
        let most = self.args.max_nodes as usize;
        let (mut held, mut failed) = (0, None);
        let mut nodes = (self.args.nodes as usize).min(most);
        while !self.stop.is_set() {
            let before = self.phases.len();
            self.phase(nodes).await?;
            let Some(phase) = self.phases.get(before) else {
                break;
            };
            if phase.is_held() {
                held = nodes;
            } else {
                failed = Some(nodes);
            }
            nodes = match failed {
                None if held == most => break,
                None => (held * 2).min(most),
                Some(failed) if failed - held <= (held / NEAR).max(1) => break,
                Some(failed) => held + (failed - held) / 2,
            };
        }
        let at = self
            .phases
            .iter()
            .position(|phase| phase.model.nodes == held);
        Ok(at.unwrap_or(0))
    }
}
