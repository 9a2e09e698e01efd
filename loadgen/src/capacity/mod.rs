//! `stoa-loadgen capacity`: finds the highest rate that meets an objective, and whether a given
//! Kubernetes cluster fits. Then it sizes the members for that load.
//!
//! - `trial`: what one rate gave.
//! - `question`: parses the cluster description and formats the answer.
//! - `search`: doubles the rate, bisects, and confirms the result.
//! - `driver`, `workload`: random operations and watches on the `bench` engine.
//! - `footprint`, `outage`: measure space and memory, and the cluster without one member.
//! - `demand`, `sizing`, `answer`: the load to plan for, and what it needs.
//! - `run`, `summary`: run each search and build the report.

pub(crate) mod answer;
mod demand;
mod driver;
mod footprint;
mod outage;
mod question;
mod run;
mod search;
mod sizing;
mod summary;
mod trial;
mod workload;

use std::process::ExitCode;
use std::time::Duration;

use crate::objective::Objective;
use workload::Name;

use crate::client::Options;
use crate::guard::{Safety, Scope};
use crate::kubernetes::model::{Model, Resource};
use crate::report::Outputs;
use crate::{command, span};

/// Options of `stoa-loadgen capacity`.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    client: Options,
    #[command(flatten)]
    safety: Safety,
    /// Limits to meet: p50, p90, p99, p999 or max below a duration; errors=0 or errors<1%
    #[arg(long, default_value = "p99<10ms,errors=0", value_parser = Objective::parse)]
    objective: Objective,
    /// How long the final rate must be sustained
    #[arg(long, value_name = "SPAN", default_value = "60s", value_parser = span::parse)]
    hold: Duration,
    /// Duration of each trial during the search
    #[arg(long, value_name = "SPAN", default_value = "5s", value_parser = span::parse)]
    trial: Duration,
    /// Workloads, each searched separately [default: put; kubernetes with --question]
    #[arg(long, value_enum, value_delimiter = ',')]
    workload: Vec<Name>,
    /// Value sizes in bytes, each searched separately; ignored for kubernetes
    #[arg(long, value_name = "BYTES", value_delimiter = ',', default_value = "256",
          value_parser = clap::value_parser!(u32).range(1..=1_048_576))]
    value_size: Vec<u32>,
    /// Number of keys; for kubernetes, the maximum number of objects per type
    #[arg(long, default_value_t = 10_000,
          value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    keys: u32,
    /// Checks whether a Kubernetes cluster fits, such as "5000 nodes, 150000 pods, 200 changes a
    /// second"
    #[arg(long, value_parser = question::parse)]
    question: Option<Model>,
    /// Operations per second to size the cluster for [default: what --question needs, or the
    /// highest rate found]
    #[arg(long, value_name = "RATE", conflicts_with = "question",
          value_parser = clap::value_parser!(u32).range(1..))]
    plan_rate: Option<u32>,
    /// Number of keys to size the cluster for; ignored for kubernetes [default: --keys]
    #[arg(long, value_name = "KEYS", conflicts_with = "question")]
    plan_keys: Option<u32>,
    /// Longest uncompacted history to size the cluster for; kube-apiserver keeps up to 10m
    #[arg(long, value_name = "SPAN", default_value = "10m", value_parser = span::parse)]
    plan_history: Duration,
    /// Asks you to stop one member, searches again, then asks you to start it and times its
    /// catch-up; waits this long for each step [default: 10m]. Never stops a member itself
    #[arg(long, value_name = "SPAN", num_args = 0..=1, default_missing_value = "10m",
          value_parser = span::parse)]
    member_down: Option<Duration>,
    /// Number of kube-apiservers watching all objects in the kubernetes workload
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(0..=64))]
    apiservers: u32,
    /// Number of connections
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=1000))]
    connections: u32,
    /// Initial rate in operations per second
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    first_rate: u32,
    /// Highest rate to try
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1..))]
    max_rate: u32,
    /// Precision of the search in percent
    #[arg(long, value_name = "PERCENT", default_value_t = 5,
          value_parser = clap::value_parser!(u32).range(1..=50))]
    within: u32,
    /// Random seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[command(flatten)]
    outputs: Outputs,
}

impl Args {
    /// The workload and value size of each search.
    fn searches(&self) -> Vec<(Name, usize)> {
        let mut names = self.workload.clone();
        if self.question.is_some() && !names.contains(&Name::Kubernetes) {
            names.push(Name::Kubernetes);
        }
        if names.is_empty() {
            names.push(Name::Put);
        }
        let sized = |name| {
            let sizes: &[u32] = match name {
                Name::Kubernetes => &[0],
                _ => &self.value_size,
            };
            sizes.iter().map(move |size| (name, *size as usize))
        };
        names.into_iter().flat_map(sized).collect()
    }

    fn scope(&self) -> Scope {
        let smallest = self.value_size.iter().min().copied();
        Scope {
            reserved: vec![workload::PREFIX.to_owned()],
            written: vec![workload::PREFIX.to_owned()],
            needs_empty: true,
            compacts: false,
            part: None,
            keys: u64::from(self.keys) * Resource::ALL.len() as u64,
            key_bytes: 48,
            value_bytes: smallest.unwrap_or_default().into(),
        }
    }
}

/// No rate met the objective, or the cluster does not fit.
const NOT_MET: u8 = 3;

/// Runs the command. Exits with 0 if every search found a rate and the cluster fits, 1 if it could
/// not run, 3 if no rate met the objective or the cluster does not fit, and 5 if the search ended
/// without a verdict.
pub fn main(args: &Args) -> ExitCode {
    if args.trial.is_zero() || args.hold.is_zero() {
        return command::refuse("capacity", "--trial and --hold must be longer than 0s");
    }
    if args.member_down.is_some() && args.searches().len() > 1 {
        return command::refuse(
            "capacity",
            "--member-down takes one workload and one value size",
        );
    }
    command::run(
        "capacity",
        &args.outputs,
        (&args.client, &args.safety, args.scope()),
        async |guard, stop| run::run(args, guard, stop).await,
        |found| summary::report(args, found),
        |found| match (found.is_known(), found.is_met()) {
            (false, _) => command::NO_VERDICT,
            (true, true) => 0,
            (true, false) => NOT_MET,
        },
    )
}
