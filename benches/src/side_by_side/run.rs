//! Starts each server in turn on fresh data and runs the load generator against it.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use loadgen::bench::keys::{Keys, Space};
use loadgen::bench::run::run;
use loadgen::client::Options;
use loadgen::progress::{Progress, Stop};
use loadgen::report::number;
use loadgen::threads::Share;
use proto::etcdserverpb as pb;
use rustix::thread::{CpuSet, sched_setaffinity};
use serde::Serialize;
use testkit::page::of_each_core;
use testkit::target::{Kind, Launch, Target};
use testkit::throttle::Throttle;
use tokio::runtime::Runtime;
use tokio::task::LocalSet;

use super::beside::{BackgroundWriter, BusyCores, Wrote};
use super::distance::Distance;
use super::kernel::count_during;
use super::kubernetes;
use super::results::{Results, Sample};
use super::tls::Tls;
use super::workload::{Disk, KEYS, RANGE_KEYS, Shape, VALUE_BYTES, Workload};
use crate::{Failure, connect, options, pids};

/// Startup timeouts. Creating the files takes much longer on a throttled disk.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const SLOW_START_TIMEOUT: Duration = Duration::from_secs(600);

/// A fast server fills the default quota with large values in seconds.
const LARGE_QUOTA: &str = "--quota-backend-bytes=8589934592";

#[derive(Clone, Debug)]
pub struct Side {
    pub name: String,
    pub kind: Kind,
    pub program: PathBuf,
    pub version: String,
    pub extra: Vec<String>,
}

#[derive(Clone, Debug)]
pub struct Plan {
    /// Stoa, then etcd if it runs, then any other Stoas.
    pub sides: Vec<Side>,
    pub has_etcd: bool,
    /// Which side is divided by which.
    pub ratios: Vec<(usize, usize)>,
    /// Kinds of disk in their order, and what is measured on each.
    pub disks: Vec<(Disk, Vec<Workload>)>,
    pub settings: Settings,
}

#[derive(Clone, Debug)]
pub struct Settings {
    pub rounds: usize,
    pub duration: Duration,
    pub warm_up: Duration,
    pub seed: u64,
    pub dir: PathBuf,
    pub throttle: u32,
    pub busy_cores: u16,
    /// Cluster size; 1 for a standalone server.
    pub nodes: usize,
    /// The one member that requests go to, if not to all.
    pub only: Option<Role>,
    pub distance: Option<Distance>,
    /// Whether clients and peers use mutual TLS.
    pub tls: bool,
    /// The `GOMAXPROCS` of etcd, if not its default.
    pub go_max_procs: Option<u16>,
    /// Whether system calls are counted.
    pub system_calls: bool,
    /// Those of the servers and those of the clients, which then have a thread on each.
    pub own_cpus: Option<[CpuSet; 2]>,
}

impl Settings {
    /// Number of members that receive requests.
    pub fn asked(&self) -> usize {
        self.only.map_or(self.nodes, |_| 1)
    }
}

#[derive(Clone, Copy, Debug)]
pub enum Role {
    Leader,
    Follower,
}

impl Role {
    pub fn name(self) -> &'static str {
        match self {
            Role::Leader => "the leader",
            Role::Follower => "a follower",
        }
    }
}

/// Statistics of one server or cluster run: one round on one kind of disk.
#[derive(Clone, Debug, Serialize)]
pub struct ServerRun {
    pub disk: &'static str,
    pub round: usize,
    pub server: String,
    pub start_seconds: f64,
    pub seconds: f64,
    pub profile: Option<String>,
    /// Of a member of Stoa, as its metrics report them.
    pub executors: Option<usize>,
    pub shards: Option<u64>,
    /// Disk writes issued; counted only on a throttled disk.
    pub disk_writes: Option<u64>,
    pub beside: Option<Wrote>,
}

/// Why a run ended early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Early {
    Stopped,
    Failed(String),
}

impl From<Early> for Failure {
    fn from(early: Early) -> Self {
        match early {
            Early::Stopped => "interrupted".into(),
            Early::Failed(why) => why.into(),
        }
    }
}

#[derive(Debug, Default)]
pub struct Ended {
    pub results: Results,
    pub lives: Vec<ServerRun>,
    pub early: Option<Early>,
}

fn failed(what: impl ToString) -> Early {
    Early::Failed(what.to_string())
}

pub fn all(plan: &Plan, stop: Stop) -> Ended {
    let mut ended = Ended::default();
    ended.early = rounds(plan, stop, &mut ended).err();
    ended
}

fn rounds(plan: &Plan, stop: Stop, ended: &mut Ended) -> Result<(), Early> {
    let settings = &plan.settings;
    check_disks(settings, plan.disks.iter().map(|(disk, _)| *disk)).map_err(Early::Failed)?;
    for (disk, loads) in &plan.disks {
        for round in 0..settings.rounds {
            for side in order(plan.sides.len(), round) {
                if stop.is_set() {
                    return Err(Early::Stopped);
                }
                let turn = Turn {
                    settings,
                    stop,
                    disk: *disk,
                    round,
                    side: &plan.sides[side],
                };
                let Ended { results, lives, .. } = ended;
                let on_sample = |load: &_, sample| results.add((*disk, load), round, side, sample);
                turn.take(loads, on_sample, lives)?;
            }
        }
    }
    Ok(())
}

/// Returns the order of the sides in a round. It varies so that no side always gets the warmer
/// machine or always follows the same side, whose files are still being deleted. Three sides cover
/// all permutations in six rounds.
fn order(sides: usize, round: usize) -> Vec<usize> {
    let mut order: Vec<usize> = (0..sides).collect();
    order.rotate_left(round / 2 % sides.max(1));
    if round % 2 == 1 {
        order.reverse();
    }
    order
}

/// Checks up front that every disk condition can be set up, so that a long run fails fast.
pub fn check_disks(
    settings: &Settings,
    disks: impl IntoIterator<Item = Disk>,
) -> Result<(), String> {
    disks
        .into_iter()
        .try_for_each(|disk| throttle(settings, disk).map(drop))
}

fn throttle(settings: &Settings, disk: Disk) -> Result<Option<Throttle>, String> {
    if disk != Disk::Throttled {
        return Ok(None);
    }
    let made = Throttle::new(&settings.dir, settings.throttle).map_err(|why| {
        format!(
            "--disk throttled: {why} (it needs root, the blkio or io cgroup controller, and a \
             --dir on a block device; omit it to measure the others)"
        )
    });
    made.map(Some)
}

#[derive(Clone, Copy, Debug)]
pub struct Turn<'a> {
    pub settings: &'a Settings,
    pub stop: Stop,
    pub disk: Disk,
    /// Zero-based.
    pub round: usize,
    pub side: &'a Side,
}

impl Turn<'_> {
    /// Starts the server or cluster on fresh data, runs each load and passes its sample to
    /// `on_sample`. Appends the run's statistics to `lives` even if a load fails.
    pub fn take(
        &self,
        loads: &[Workload],
        mut on_sample: impl FnMut(&Workload, Sample),
        lives: &mut Vec<ServerRun>,
    ) -> Result<(), Early> {
        let Turn { settings, side, .. } = *self;
        let throttle = throttle(settings, self.disk).map_err(Early::Failed)?;
        let throttle = throttle.map(Arc::new);
        let begun = Instant::now();
        self.show_progress("starting");
        // Processes and threads inherit it.
        let move_to = |side: usize| {
            settings
                .own_cpus
                .map_or(Ok(()), |it| sched_setaffinity(None, &it[side]))
                .map_err(failed)
        };
        move_to(0)?;
        let (targets, tls) = self.start(loads, throttle.clone())?;
        move_to(1)?;
        let started = begun.elapsed();
        let stoa = targets.first().filter(|it| it.is_stoa());
        let layout = stoa.and_then(|it| of_each_core(it.addr(), "stoa_core_shards").ok());
        let beside = match self.disk {
            Disk::Busy => Some(BackgroundWriter::start(&settings.dir).map_err(failed)?),
            Disk::Plain | Disk::Throttled => None,
        };
        let busy = BusyCores::start(settings.busy_cores).map_err(failed)?;
        let asked = self.ask(loads, &targets, tls.as_ref(), &mut on_sample);
        drop(busy);
        let beside = beside
            .map(BackgroundWriter::finish)
            .transpose()
            .map_err(failed);
        let writes = throttle.map(|throttle| throttle.writes()).transpose();
        lives.push(ServerRun {
            disk: self.disk.name(),
            round: self.round + 1,
            server: side.name.clone(),
            start_seconds: started.as_secs_f64(),
            seconds: begun.elapsed().as_secs_f64(),
            profile: targets.first().and_then(profile),
            executors: layout.as_ref().map(Vec::len),
            shards: layout.map(|it| it.iter().sum()),
            disk_writes: writes.map_err(failed)?,
            beside: beside.as_ref().copied().unwrap_or_default(),
        });
        // A load error takes precedence over a background writer error.
        asked.and(beside.map(drop))
    }

    /// Starts the nodes. Dropping them kills them and removes their data.
    fn start(
        &self,
        loads: &[Workload],
        throttle: Option<Arc<Throttle>>,
    ) -> Result<(Vec<Target>, Option<Tls>), Early> {
        let side = self.side;
        let limit = match throttle {
            Some(_) => SLOW_START_TIMEOUT,
            None => START_TIMEOUT,
        };
        let launch = Launch {
            cgroups: Vec::from_iter(None),
            dir: self.settings.dir.clone(),
            program: Some(side.program.clone()),
            throttle,
            limit,
            stop: Some(self.stop.flag()),
            is_bound: true,
            hosts: None,
            peer_delay: self.settings.distance.map(|it| it.delay),
            peers_secured: false,
            no_io_uring: None,
            no_huge_page_exception: false,
            no_ipv6: false,
            go_max_procs: self.settings.go_max_procs,
        };
        let mut extra: Vec<&str> = side.extra.iter().map(String::as_str).collect();
        if loads.iter().any(|it| matches!(it.shape, Shape::Values(_))) {
            extra.push(LARGE_QUOTA);
        }
        let (kind, nodes) = (&side.kind, self.settings.nodes);
        let started = match self.settings.tls {
            true => Tls::cluster(kind, nodes, &extra, launch).map(|(all, tls)| (all, Some(tls))),
            false => Target::cluster_as(kind, nodes, &extra, &launch).map(|all| (all, None)),
        };
        match started {
            Ok(started) => Ok(started),
            Err(_) if self.stop.is_set() => Err(Early::Stopped),
            Err(e) => Err(failed(format!("{} failed to start: {e}", side.name))),
        }
    }

    /// Runs each load against running servers and passes its sample to `on_sample`.
    pub fn ask(
        &self,
        loads: &[Workload],
        targets: &[Target],
        tls: Option<&Tls>,
        on_sample: &mut impl FnMut(&Workload, Sample),
    ) -> Result<(), Early> {
        let runtime = loadgen::threads::runtime().map_err(failed)?;
        for load in loads {
            let sample = self.one_load(load, targets, tls, &runtime)?;
            self.show_progress(&format!(
                "{:<10} {:>10}  p50 {:>8}  p99 {:>8}",
                load.label(),
                number::rate(sample.operations_per_second),
                number::latency_of(sample.latency_us.p50 * 1e3),
                number::latency_of(sample.latency_us.p99 * 1e3),
            ));
            on_sample(load, sample);
        }
        Ok(())
    }

    fn one_load(
        &self,
        workload: &Workload,
        targets: &[Target],
        tls: Option<&Tls>,
        runtime: &Runtime,
    ) -> Result<Sample, Early> {
        let settings = self.settings;
        let seed = settings.seed.wrapping_add(self.round as u64);
        let mut load = workload.load(settings.asked(), settings.warm_up, settings.duration, seed);
        if let Some([_, of_clients]) = settings.own_cpus {
            load.threads = load.conns.min(of_clients.count() as usize);
        }
        let named = |why: String| {
            failed(format!(
                "{} of {} on a {} disk: {why}",
                workload.label(),
                self.side.name,
                self.disk.name()
            ))
        };
        let total = u64::try_from(settings.duration.as_millis()).unwrap_or(u64::MAX);
        let progress = Progress::new(workload.name, total);
        let local = LocalSet::new();
        let found = local.block_on(runtime, self.endpoints(targets, tls));
        let (leader, options) = found.map_err(named)?;
        if let Shape::Script(script) = workload.shape
            && let Some(stock) = script.stock()
        {
            let filled = local.block_on(runtime, stock.fill(targets));
            filled.map_err(|why| named(why.to_string()))?;
        }
        if let Shape::Kubernetes(cluster) = workload.shape {
            let played = kubernetes::play(&options, cluster, settings.duration);
            return match self.stop.is_set() {
                true => Err(Early::Stopped),
                false => played.map_err(|why| named(why.to_string())),
            };
        }
        let running = async {
            match workload.shape {
                Shape::Script(script) => script.run(&load, &options, self.stop, &progress).await,
                _ => Ok(run(&load, &options, self.stop, &progress).await?.outcome),
            }
        };
        let counted = count_during(running, &progress, pids(targets), settings.system_calls);
        let outcome = local.block_on(runtime, counted);
        // Discard an interrupted sample: it is shorter than the others.
        if self.stop.is_set() {
            return Err(Early::Stopped);
        }
        let (outcome, counts) = outcome.map_err(named)?;
        drop(progress);
        crate::repeat::check(&outcome.results).map_err(named)?;
        if workload.shape == Shape::Usual && load.needs_keys() {
            let read = local.block_on(runtime, read_back(leader));
            read.map_err(named)?;
        }
        Ok(Sample::of(&outcome, counts))
    }

    /// Returns the leader's address and the endpoints to load. A single client uses the first: the
    /// leader in round 0, then the next member in each round.
    async fn endpoints(
        &self,
        targets: &[Target],
        tls: Option<&Tls>,
    ) -> Result<(SocketAddr, Options), String> {
        let leader = tokio::time::timeout(START_TIMEOUT, Target::leader(targets)).await;
        let leader = leader.map_err(|_| "the cluster has no leader")?;
        let mut members: Vec<usize> = (0..targets.len()).collect();
        let past_leader = match self.settings.only {
            Some(Role::Leader) => 0,
            Some(Role::Follower) => 1,
            None => self.round,
        };
        members.rotate_left((leader + past_leader) % targets.len());
        members.truncate(self.settings.asked());
        let addrs: Vec<_> = members.iter().map(|at| targets[*at].addr()).collect();
        let options = tls.map_or_else(|| options(&addrs), |tls| tls.options(&members));
        Ok((targets[leader].addr(), options))
    }

    /// Prints progress to stderr, since results may go to stdout.
    fn show_progress(&self, what: &str) {
        let (rounds, disk) = (self.settings.rounds, self.disk.name());
        let (round, side) = (self.round + 1, &self.side.name);
        eprintln!("{disk} disk, round {round} of {rounds}, {side}: {what}");
    }
}

/// Verifies that a range's keys and values exist, since the read loads look only at response
/// lengths.
async fn read_back(addr: SocketAddr) -> Result<(), String> {
    let keys = Keys::new(Space::Sequential, KEYS, 32, Share::WHOLE);
    let request = pb::RangeRequest {
        key: keys.key(0),
        range_end: keys.key(RANGE_KEYS),
        ..Default::default()
    };
    let channel = connect(addr).await;
    let channel = channel.map_err(|status| status.to_string())?;
    let answer = channel.range(&request).await.map_err(|e| e.to_string())?;
    let is_whole = |kv: &&proto::mvccpb::KeyValue| kv.value.len() == VALUE_BYTES;
    let whole = answer.kvs.iter().filter(is_whole).count() as u64;
    if whole == RANGE_KEYS {
        return Ok(());
    }
    Err(format!("read back only {whole} of {RANGE_KEYS} keys"))
}

/// The name of the tuning profile that Stoa's first start has picked.
fn profile(target: &Target) -> Option<String> {
    let text = std::fs::read_to_string(target.data_dir().join("member/TUNING.toml")).ok()?;
    let mut lines = text.lines();
    let name = lines.find_map(|line| line.strip_prefix("name = "))?;
    Some(name.trim_matches('"').to_owned())
}

// Not `tests`, which is the name of a crate.
#[cfg(test)]
mod orders {
    use std::collections::BTreeSet;

    use super::order;

    #[test]
    fn rounds_cover_all_server_orders() {
        let of = |sides, rounds| -> BTreeSet<Vec<usize>> {
            (0..rounds).map(|round| order(sides, round)).collect()
        };
        assert_eq!(of(3, 6).len(), 6);
        assert_eq!(of(2, 2).len(), 2);
        assert_eq!(order(1, 5), [0]);
    }
}
