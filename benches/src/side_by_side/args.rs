//! Turns the `side_by_side` command line into a plan.

use std::collections::BTreeSet;
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use loadgen::span;
use testkit::target::{Kind, disk_dir};
use testkit::{node, peer};

use super::distance::Distance;
use super::results::{ETCD, STOA};
use super::run::{Plan, Role, Settings, Side};
use super::workload::{Disk, STEADY_CONNECTIONS, STEADY_RATE, Workload, chosen, names};

/// Compares Stoa with etcd over several rounds, using the same load generator and disk.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Number of rounds per server, each on fresh data and in a different order; three servers
    /// need six for all orders
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub rounds: u32,
    /// Measured time of each load in each round
    #[arg(long, default_value = "5s", value_parser = span::parse)]
    pub duration: Duration,
    /// Unmeasured warm-up before each load
    #[arg(long, default_value = "1s", value_parser = span::parse)]
    pub warm_up: Duration,
    /// Disk conditions to measure in turn, separated by commas
    #[arg(long, value_delimiter = ',', default_value = "plain")]
    pub disk: Vec<Disk>,
    /// Write IOPS limit of the throttled disk
    #[arg(long, default_value_t = 150, value_parser = clap::value_parser!(u32).range(1..))]
    pub throttle: u32,
    /// Only these loads, separated by commas [default: all on a plain disk, puts on others]
    #[arg(long, value_delimiter = ',', value_parser = names())]
    pub only: Vec<String>,
    /// Operations a second that the loads named *-steady offer, separated by commas; each rate is
    /// measured in turn
    #[arg(long, value_delimiter = ',', default_values_t = [STEADY_RATE],
          value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub rates: Vec<u32>,
    /// Connections of the loads named *-steady, which use as many as they have had requests in
    /// flight at once
    #[arg(long, value_name = "N", default_value_t = STEADY_CONNECTIONS,
          value_parser = clap::value_parser!(u16).range(1..))]
    pub connections: u16,
    /// Gives each load at most this many clients, for servers that the usual ones would overload
    #[arg(long, value_name = "N")]
    pub clients_max: Option<NonZero<usize>>,
    /// Also counts system calls, which needs perf and root; it slows the servers, so take times
    /// from a run without it
    #[arg(long)]
    pub system_calls: bool,
    /// The etcd to compare with [default: that of STOA_PEER_ETCD, else one found on the PATH]
    #[arg(long, value_name = "PATH")]
    pub etcd: Option<PathBuf>,
    /// Stoa binary to use instead of the one built from these sources; a script that adds flags
    /// works too
    #[arg(long, value_name = "PATH", conflicts_with = "etcd_twice")]
    pub stoa: Option<PathBuf>,
    /// A baseline Stoa binary, such as the previous commit's; measured as a third server, with its
    /// own ratio
    #[arg(long, value_name = "PATH", conflicts_with = "etcd_twice")]
    pub before: Option<PathBuf>,
    /// Measures Stoa on io_uring, and on glommio and epoll as further servers with their own ratios
    #[arg(long, conflicts_with = "etcd_twice")]
    pub runtimes: bool,
    /// Number of busy loops to run alongside each server, to simulate a shared host
    #[arg(long, value_name = "N", default_value_t = 0,
          value_parser = clap::value_parser!(u16).range(..=1024))]
    pub busy_cores: u16,
    /// Cluster size, all on this machine; connections are spread round-robin over the members,
    /// and a single client starts at the leader and moves on one member each round
    #[arg(long, value_name = "N", default_value_t = 1,
          value_parser = clap::value_parser!(u16).range(1..=5))]
    pub nodes: u16,
    /// Connects only to the leader, and measures only its CPU
    #[arg(long)]
    pub leader_only: bool,
    /// Connects only to one follower, and measures only its CPU
    #[arg(long, conflicts_with = "leader_only")]
    pub follower_only: bool,
    /// Round trip between members, such as 2ms, added by a relay in front of each
    #[arg(long, value_parser = span::parse)]
    pub distance: Option<Duration>,
    /// Numbers of Stoa shards, separated by commas; each is measured as a server of its own
    /// [default: Stoa's]
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u16).range(1..))]
    pub shards: Vec<u16>,
    /// Executors of each Stoa member: one number, or one for each of --shards; a number above the
    /// CPUs is also etcd's GOMAXPROCS [default: Stoa's, but one per CPU with --shards]
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u16).range(1..))]
    pub executors: Vec<u16>,
    /// Uses mutual TLS for clients and peers
    #[arg(long)]
    pub tls: bool,
    /// Leaves etcd out; Stoas with other shards or executors are then divided by the first
    #[arg(long, conflicts_with_all = ["etcd", "etcd_twice"])]
    pub no_etcd: bool,
    /// Directory for data directories and background writes [default: STOA_TEST_DIR, else one next
    /// to this program]
    #[arg(long)]
    pub dir: Option<PathBuf>,
    /// Random seed; incremented each round, the same for both servers
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Measures etcd against itself: every ratio should come out near 1
    #[arg(long)]
    pub etcd_twice: bool,
    /// Also writes every sample to this file as JSON
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Runs this process as the background writer
    #[arg(long, value_name = "FILE", hide = true)]
    pub write_beside: Option<PathBuf>,
    /// Makes this process a busy loop
    #[arg(long, hide = true)]
    pub loop_beside: bool,
}

/// The executors and the shards of a Stoa, where they are given.
type Layout = (Option<u16>, Option<u16>);

fn joined(numbers: &[u16], by: &str) -> String {
    Vec::from_iter(numbers.iter().map(u16::to_string)).join(by)
}

impl Args {
    pub fn plan(&self) -> Result<Plan, String> {
        if self.duration < Duration::from_millis(100) {
            return Err("--duration must be at least 100ms".to_owned());
        }
        if self.nodes == 1 && (self.follower_only || self.distance.is_some()) {
            return Err("--follower-only and --distance need --nodes 2 or more".to_owned());
        }
        self.check_rates()?;
        let distance = self.distance.map(Distance::calibrate).transpose();
        let dir = self.dir.clone().unwrap_or_else(disk_dir);
        let dir = dir
            .canonicalize()
            .map_err(|e| format!("--dir {}: {e}", dir.display()))?;
        if !dir.is_dir() {
            return Err(format!("--dir {} is not a directory", dir.display()));
        }
        let mut disks = Vec::new();
        for disk in &self.disk {
            if disks.iter().all(|(known, _)| known != disk) {
                disks.push((*disk, self.loads(*disk)));
            }
        }
        let executors_max = self.executors.iter().copied().max();
        let mut plan = Plan {
            sides: Vec::new(),
            has_etcd: !self.no_etcd,
            ratios: Vec::new(),
            disks,
            settings: Settings {
                rounds: self.rounds as usize,
                duration: self.duration,
                warm_up: self.warm_up,
                seed: self.seed,
                dir,
                throttle: self.throttle,
                busy_cores: self.busy_cores,
                nodes: usize::from(self.nodes),
                only: match (self.leader_only, self.follower_only) {
                    (true, _) => Some(Role::Leader),
                    (_, true) => Some(Role::Follower),
                    _ => None,
                },
                distance: distance.map_err(|e| format!("--distance: the relay failed: {e}"))?,
                tls: self.tls,
                go_max_procs: executors_max.and_then(crate::go_max_procs),
                system_calls: self.system_calls,
                own_cpus: None,
            },
        };
        self.add_sides(&mut plan)?;
        Ok(plan)
    }

    fn check_rates(&self) -> Result<(), String> {
        let mut seen = BTreeSet::new();
        if let Some(rate) = self.rates.iter().find(|rate| !seen.insert(**rate)) {
            return Err(format!("--rates names {rate} twice"));
        }
        let mut loads = self.disk.iter().flat_map(|disk| self.loads(*disk));
        match self.rates == [STEADY_RATE] || loads.any(|load| load.rate().is_some()) {
            true => Ok(()),
            false => Err("--rates needs a steady load, such as --only put-steady".to_owned()),
        }
    }

    fn loads(&self, disk: Disk) -> Vec<Workload> {
        let at_rates = |load: &Workload| load.at_rates(&self.rates, self.connections.into());
        let most = self.clients_max.map_or(usize::MAX, NonZero::get);
        chosen(disk, &self.only)
            .into_iter()
            .flat_map(at_rates)
            .map(|load| Workload {
                clients: load.clients.min(most),
                conns: load.conns.min(most),
                ..load
            })
            .collect()
    }

    fn add_sides(&self, plan: &mut Plan) -> Result<(), String> {
        let Plan { sides, ratios, .. } = plan;
        let mut add = |side| {
            sides.push(side);
            sides.len() - 1
        };
        let layouts = self.layouts()?;
        let mut etcd = (!self.no_etcd).then(|| self.etcd()).transpose()?;
        for (executors, shards) in layouts.iter().copied() {
            let numbers: Vec<u16> = executors.into_iter().chain(shards).collect();
            let named = |name: &str, side: Side| match layouts.len() {
                1 => Side {
                    name: name.to_owned(),
                    ..side
                },
                _ => Side {
                    name: format!("{name}-{}", joined(&numbers, "x")),
                    ..side
                },
            };
            let build = |flag, path| {
                let extra = Vec::from_iter(executors.map(|it| format!("--cores={it}")));
                stoa(flag, path, shards).map(|side| Side { extra, ..side })
            };
            // Validate the arguments before building anything.
            let before = self.before.as_deref().map(|it| build("--before", Some(it)));
            let mut others = Vec::from_iter(before.transpose()?.map(|it| named("before", it)));
            let mut own = match self.etcd_twice {
                true => named("etcd(a)", self.etcd()?),
                false => named("stoa", build("--stoa", self.stoa.as_deref())?),
            };
            if self.runtimes {
                let [uring, rest @ ..] = ["uring", "glommio", "epoll"].map(|runtime| {
                    let mut side = named(runtime, own.clone());
                    side.extra.push(format!("--runtime={runtime}"));
                    side
                });
                own = uring;
                others.extend(rest);
            }
            let own = add(own);
            if let Some(etcd) = etcd.take() {
                add(etcd);
            }
            let base = if self.no_etcd { STOA } else { ETCD };
            ratios.extend((own != base).then_some((own, base)));
            ratios.extend(others.into_iter().map(|other| (own, add(other))));
        }
        Ok(())
    }

    fn layouts(&self) -> Result<Vec<Layout>, String> {
        let mut layouts = Vec::new();
        for at in 0..self.executors.len().max(self.shards.len()).max(1) {
            let pick = |numbers: &[u16]| match numbers.len() {
                0 | 1 => Ok(numbers.first().copied()),
                count if at < count => Ok(Some(numbers[at])),
                _ => Err("--executors takes one number, or one for each of --shards"),
            };
            let layout = (pick(&self.executors)?, pick(&self.shards)?);
            if !layouts.contains(&layout) {
                layouts.push(layout);
            }
        }
        Ok(layouts)
    }

    fn etcd(&self) -> Result<Side, String> {
        let etcd = match &self.etcd {
            Some(path) => peer::etcd_at(path).map_err(|why| format!("--etcd {why}"))?,
            None => crate::find_etcd()?,
        };
        Ok(Side {
            name: "etcd".to_owned(),
            kind: Kind::EtcdAt(etcd.path.clone()),
            program: etcd.path,
            version: etcd.version,
            extra: Vec::new(),
        })
    }
}

/// Describes the Stoa binary at `path`, or the one built from these sources. `flag` is for error
/// messages. `shards` of `None` keeps Stoa's default.
pub fn stoa(flag: &str, path: Option<&Path>, shards: Option<u16>) -> Result<Side, String> {
    let program = match path {
        Some(path) => path
            .canonicalize()
            .map_err(|e| format!("{flag} {}: {e}", path.display()))?,
        None => node::stoa().map_err(|e| e.to_string())?,
    };
    let shown = program.display();
    let output = Command::new(&program)
        .arg("--version")
        .output()
        .map_err(|e| format!("{shown} cannot be run: {e}"))?;
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    let mut lines = said.lines();
    let version = lines.find_map(|line| line.strip_prefix("Stoa Version: "));
    let version = version
        .ok_or_else(|| format!("{shown} is not a Stoa binary: --version prints no Stoa version"))?;
    Ok(Side {
        name: "stoa".to_owned(),
        kind: shards.map_or(Kind::StoaByDefault, Kind::Stoa),
        program,
        version: version.to_owned(),
        extra: Vec::new(),
    })
}
