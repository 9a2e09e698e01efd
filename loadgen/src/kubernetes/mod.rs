//! `stoa-loadgen kubernetes`: simulates the etcd load of kube-apiservers serving many nodes.
//!
//! - `api`, `connection`, `write`, `list`, `cache`, `freshness`, `compactor`, `apiserver`: an
//!   apiserver's parts.
//! - `objects`, `cluster`: what all threads share. `worker`: one thread and its writes.
//! - `load`, `rollout`, `storm`: what kubelets and controllers do, and when.
//! - `run`: one step for each node count, which is `fill`, `drive` and `check`.
//! - `record`, `saturation`, `outcome`: measurements. `objectives`, `found`: their verdict.
//! - `summary`, `json`: the report.

mod api;
mod apiserver;
mod cache;
mod check;
mod cluster;
mod compactor;
mod connection;
mod drive;
mod fill;
mod found;
mod freshness;
mod json;
mod list;
mod load;
mod objectives;
mod objects;
mod outcome;
mod record;
mod rollout;
mod run;
mod saturation;
mod storm;
mod summary;
mod worker;
mod write;

use std::process::ExitCode;
use std::time::Duration;

pub(crate) use found::Found;
pub(crate) use run::try_out;

use crate::client::Options;
use crate::guard::{CAPACITY, COMPACT_KEY, REGISTRY, Safety, Scope};
use crate::model::{self, CHANGES_PER_NODE, Inputs, Model, NODES_MAX, Resource, Sizes, Storm};
use crate::report::Outputs;
use crate::threads::ThreadCount;
use crate::{command, span};

/// Options of `stoa-loadgen kubernetes`.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    client: Options,
    #[command(flatten)]
    safety: Safety,
    #[command(flatten)]
    threads: ThreadCount,
    /// Number of nodes; with --find-nodes, the starting point
    #[arg(long, default_value_t = 100,
          value_parser = clap::value_parser!(u32).range(1..=i64::from(NODES_MAX)))]
    nodes: u32,
    /// Pods per node; the published limit for a large cluster is 30 on average
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(0..=1000))]
    pods_per_node: u32,
    /// Number of kube-apiservers, each caching and watching all objects but events
    #[arg(long, default_value_t = model::APISERVERS,
          value_parser = clap::value_parser!(u32).range(1..=64))]
    apiservers: u32,
    /// Measurement duration
    #[arg(long, value_name = "SPAN", default_value = "60s", value_parser = span::parse)]
    duration: Duration,
    /// Storms to play after --duration, one after the other, while the steady load goes on
    #[arg(long, value_delimiter = ',')]
    storm: Vec<Storm>,
    /// The cluster's age at the start: it has up to 1h of events and 5m of history
    #[arg(long, value_name = "SPAN", default_value = "1h", value_parser = span::parse)]
    age: Duration,
    /// Pod creations and deletions per second [default: 20 per 5,000 nodes]
    #[arg(long, value_name = "PER_SECOND")]
    changes: Option<f64>,
    /// Streams lists if the server supports it, also for a --kubernetes-version before 1.37
    #[arg(long)]
    range_stream: bool,
    /// Compaction interval, the first within a quarter of --duration; 0s disables it
    #[arg(long, value_name = "SPAN", default_value = "5m", value_parser = span::parse)]
    compact_every: Duration,
    /// Interval between each apiserver's object counts; 0s disables them
    #[arg(long, value_name = "SPAN", default_value = "1m", value_parser = span::parse)]
    count_every: Duration,
    /// Interval between each apiserver's consistent reads; 0s disables them
    #[arg(long, value_name = "SPAN", default_value = "1s", value_parser = span::parse)]
    read_every: Duration,
    /// Least interval between the lists with which each cache checks itself; 0s disables them
    #[arg(long, value_name = "SPAN", default_value = "5m", value_parser = span::parse)]
    list_every: Duration,
    /// Interval between round-robin apiserver restarts; 0s disables them [default: half of
    /// --duration]
    #[arg(long, value_name = "SPAN", value_parser = span::parse)]
    restart_apiserver_every: Option<Duration>,
    /// Size of a stored node
    #[arg(long, value_name = "BYTES", default_value_t = 20_000,
          value_parser = clap::value_parser!(u32).range(16..=1_000_000))]
    node_bytes: u32,
    #[command(flatten)]
    inputs: Inputs,
    /// Searches for the largest number of nodes that meets the objectives
    #[arg(long)]
    find_nodes: bool,
    /// Upper bound for --find-nodes
    #[arg(long, default_value_t = NODES_MAX,
          value_parser = clap::value_parser!(u32).range(1..=i64::from(NODES_MAX)))]
    max_nodes: u32,
    /// Maximum p99 latency of writes and single-object reads
    #[arg(long, value_name = "SPAN", default_value = model::WRITE_OBJECTIVE,
          value_parser = span::parse)]
    write_objective: Duration,
    /// Maximum p99 latency of lists; consistent reads from a cache get at most 3s
    #[arg(long, value_name = "SPAN", default_value = model::LIST_OBJECTIVE,
          value_parser = span::parse)]
    list_objective: Duration,
    /// Maximum p99 watch lag
    #[arg(long, value_name = "SPAN", default_value = model::LAG_OBJECTIVE,
          value_parser = span::parse)]
    lag_objective: Duration,
    /// Random seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[command(flatten)]
    outputs: Outputs,
    /// Adds each second's figures and the marked intervals to the JSON, for the benchmarks. The
    /// report of a long run is then too large for `compare`
    #[arg(long, hide = true)]
    json_timeline: bool,
    /// What every key begins with, before its name in a real cluster.
    #[arg(skip)]
    root: &'static str,
}

impl Args {
    /// The default play, but below `capacity`'s prefix and with no objective under `floor`.
    pub(crate) fn for_capacity(
        [duration, floor]: [Duration; 2],
        apiservers: u32,
        threads: ThreadCount,
        seed: u64,
    ) -> Args {
        let usual = Args::of("");
        Args {
            root: CAPACITY,
            duration: duration.max(Duration::from_secs(1)),
            apiservers: apiservers.max(1),
            threads,
            seed,
            write_objective: usual.write_objective.max(floor),
            lag_objective: usual.lag_objective.max(floor),
            list_objective: usual.list_objective.max(floor),
            ..usual
        }
    }

    fn of(flags: &str) -> Args {
        let command = clap::Command::new("").no_binary_name(true);
        let command = <Args as clap::Args>::augment_args(command);
        let matches = command.get_matches_from(flags.split_whitespace());
        clap::FromArgMatches::from_arg_matches(&matches).expect("the flags were accepted")
    }

    /// A key or a prefix of a real cluster, as it is in this run.
    fn key(&self, name: &str) -> String {
        [self.root, name].concat()
    }

    fn check(&self) -> Result<(), &'static str> {
        if self.duration.as_secs() == 0 {
            return Err("--duration must be at least 1s");
        }
        if !(0.0..=1000.0).contains(&self.changes_per_node()) {
            return Err("--changes must be from 0 to 1000 per node");
        }
        let intervals = [
            self.compact_every,
            self.count_every,
            self.read_every,
            self.list_every,
            self.restart(),
        ];
        if intervals
            .iter()
            .any(|every| !every.is_zero() && every.as_millis() == 0)
        {
            return Err("the interval of an --...-every flag must be 0s, or at least 1ms");
        }
        Ok(())
    }

    fn changes_per_node(&self) -> f64 {
        let per_node = self.changes.map(|changes| changes / f64::from(self.nodes));
        per_node.unwrap_or(CHANGES_PER_NODE)
    }

    fn model(&self, nodes: usize) -> Model {
        Model {
            nodes,
            pods: nodes * self.pods_per_node as usize,
            changes: nodes as f64 * self.changes_per_node(),
            release: self.inputs.kubernetes_version,
            sizes: Sizes {
                node: self.node_bytes as usize,
                pod: self.inputs.pod_bytes as usize,
            },
        }
    }

    fn compacts(&self) -> bool {
        !self.compact_every.is_zero()
    }

    fn scope(&self) -> Scope {
        let prefix = |resource: Resource| match resource {
            Resource::Leases => format!("{}kube-node-lease/node-", resource.prefix()),
            Resource::Nodes => format!("{}node-", resource.prefix()),
            _ => format!("{}ns-", resource.prefix()),
        };
        let mut scope = Scope {
            reserved: vec![REGISTRY.to_owned()],
            written: Resource::ALL.map(prefix).into(),
            needs_empty: true,
            part: None,
            // Unless compactions were asked for, a store with other keys is played without them.
            compacts: self.compacts() && self.compact_every <= self.duration,
            keys: u64::MAX,
            key_bytes: 64,
            // Half of the keys are events, which are small.
            value_bytes: (self.inputs.pod_bytes.min(self.node_bytes) / 2).into(),
        };
        if self.compacts() {
            scope.add(COMPACT_KEY);
        }
        scope
    }

    /// The apiserver restart interval, or zero for none.
    fn restart(&self) -> Duration {
        self.restart_apiserver_every.unwrap_or(self.duration / 2)
    }
}

/// Runs the command. Exits with 0 if the objectives were met, 1 if it could not run, 3 if they were
/// missed, 4 if a watch cache diverged or a write was lost, and 5 if the run is inconclusive.
pub fn main(args: &Args) -> ExitCode {
    if let Err(why) = args.check() {
        return command::refuse("kubernetes", why);
    }
    command::run(
        "kubernetes",
        &args.outputs,
        (&args.client, &args.safety, args.scope()),
        async |guard, stop| run::run(args, guard, stop).await,
        |found| found.shown().began,
        |found| args.inputs.add_to(summary::report(args, found)),
        |found| found.verdict().exit_code(),
    )
}
