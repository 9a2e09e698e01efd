//! `stoa-loadgen capacity`: finds the highest rate that meets an objective, and whether a given
//! Kubernetes cluster fits.
//!
//! - `objective`: latency and error limits.
//! - `question`: parses the cluster description and formats the answer.
//! - `search`: doubles the rate, bisects, and confirms the result.
//! - `driver`, `workload`: random operations and watches on the `bench` engine.
//! - `run`, `summary`: run each search and build the report.

mod driver;
mod objective;
mod question;
mod run;
mod search;
mod summary;
mod workload;

use std::process::ExitCode;
use std::time::Duration;

use objective::Objective;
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
    fn scope(&self) -> Scope {
        let smallest = self.value_size.iter().min().copied();
        Scope {
            reserved: vec![workload::PREFIX.to_owned()],
            written: vec![workload::PREFIX.to_owned()],
            needs_empty: true,
            compacts: false,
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
