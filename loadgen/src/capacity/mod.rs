//! `stoa-loadgen capacity`: finds the highest rate that meets an objective, and whether a given
//! Kubernetes cluster fits, which it plays as `kubernetes` does. Then it sizes the members.
//!
//! - `trial`: what one rate gave.
//! - `question`: parses the cluster description.
//! - `driver`, `workload`, `compactor`: random operations and watches on a store of steady size.
//! - `footprint`, `outage`: measure space and memory, and the cluster without one member.
//! - `demand`, `sizing`, `answer`, `estimate`: the load to plan for, and what it needs.
//! - `run`, `verdict`, `summary`: run each search, judge them and build the report.
//! - `sweep`: measures a grid of loads instead.

pub(crate) mod answer;
mod compactor;
mod demand;
mod driver;
mod estimate;
mod footprint;
mod outage;
mod question;
mod run;
mod sizing;
mod summary;
pub(crate) mod sweep;
mod trial;
mod verdict;
mod workload;

use std::process::ExitCode;
use std::time::Duration;

use client::DEFAULT_ENDPOINT;
use sweep::Sweep;
use verdict::Conclusion;
use workload::Name;

use crate::client::Options;
use crate::guard::{CAPACITY, Safety, Scope};
use crate::model::{self, Model, Resource};
use crate::objective::Objective;
use crate::report::Outputs;
use crate::shape::Shape;
use crate::threads::ThreadCount;
use crate::{command, span, typed};

/// Options of `stoa-loadgen capacity`.
#[derive(Clone, Debug, clap::Args)]
// Without a default, it shows whether the user has named a cluster.
#[command(mut_arg("endpoints", |arg| {
    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    arg.default_value(None).help(format!("{help} [default: {DEFAULT_ENDPOINT}]"))
}))]
pub struct Args {
    #[command(flatten)]
    client: Options,
    #[command(flatten)]
    safety: Safety,
    /// Limits to meet: p50, p90, p99, p999 or max below a duration; errors=0 or errors<1%
    /// [default: p99<10ms,errors=0; for kubernetes, p99<1s,errors=0]
    #[arg(long, value_parser = Objective::parse)]
    objective: Option<Objective>,
    /// Duration of the trials that confirm a result, and of the play of --question
    #[arg(long, value_name = "SPAN", default_value = "60s", value_parser = span::parse)]
    hold: Duration,
    /// Duration of each trial of a search or a sweep
    #[arg(long, value_name = "SPAN", default_value = "5s", value_parser = span::parse)]
    trial: Duration,
    /// Workloads, each searched separately [default: put; kubernetes with --question]
    #[arg(long, value_enum, value_delimiter = ',')]
    workload: Vec<Name>,
    /// Value sizes in bytes, each searched separately; ignored for kubernetes; --sweep defaults to
    /// 256,2048,16384
    #[arg(long, value_name = "BYTES", value_delimiter = ',', default_value = "256",
          default_value_if("sweep", "true", "256,2048,16384"),
          value_parser = typed::listed_count::<1_048_576>)]
    value_size: Vec<u32>,
    /// Number of keys; for kubernetes, the maximum number of objects per type [default: those of
    /// --question or --plan-keys, else 10000; fewer if the quota is too small]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    keys: Option<u32>,
    /// Compacts this often, sooner if the quota needs it, and as the final trial begins; 0s for
    /// never under load. A store with other keys is never compacted [default: half of
    /// --plan-history with --question or --plan-rate, else --trial]
    #[arg(long, value_name = "SPAN", value_parser = span::parse)]
    compact_every: Option<Duration>,
    /// Instead of searching, runs gets and puts at full speed for each --read-percent, --value-size
    /// and --clients, and draws heat maps; takes about 10 minutes by default
    #[arg(long, conflicts_with_all = ["objective", "hold", "workload", "question", "plan_rate",
          "plan_keys", "plan_history", "member_down", "first_rate", "max_rate", "within"])]
    sweep: bool,
    /// Shares of gets in a sweep
    #[arg(long, value_name = "PERCENT", value_delimiter = ',', default_value = "0,50,90,100",
          requires = "sweep", value_parser = clap::value_parser!(u32).range(0..=100))]
    read_percent: Vec<u32>,
    /// Numbers of clients in a sweep
    #[arg(long, value_delimiter = ',', default_value = "4,32,256", requires = "sweep",
          value_parser = typed::listed_count::<100_000>)]
    clients: Vec<u32>,
    /// How often a sweep measures each load
    #[arg(long, default_value_t = 3, requires = "sweep",
          value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Estimates what a Kubernetes cluster needs, such as "5000 nodes" or "5000 nodes, 150000 pods,
    /// 200 changes a second". If there is a server, plays the cluster to see whether it fits
    #[arg(long, value_parser = question::parse)]
    question: Option<Model>,
    #[command(flatten)]
    inputs: model::Inputs,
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
    #[arg(long, default_value_t = model::APISERVERS,
          value_parser = clap::value_parser!(u32).range(0..=64))]
    apiservers: u32,
    /// Number of connections [default: 4 for each core of the server]
    #[arg(long, visible_alias = "conns", value_parser = clap::value_parser!(u16).range(1..=1000))]
    connections: Option<u16>,
    #[command(flatten)]
    threads: ThreadCount,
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

    fn objective(&self, name: Name) -> Objective {
        let limit = match name {
            Name::Kubernetes => model::WRITE_OBJECTIVE,
            _ => "10ms",
        };
        let usual = Objective::parse(&format!("p99<{limit},errors=0")).expect("it is valid");
        self.objective.clone().unwrap_or(usual)
    }

    fn model(&self) -> Model {
        self.inputs
            .apply(self.question.unwrap_or_else(|| Model::of_nodes(5000)))
    }

    /// The keys of the planned store; for kubernetes, the most of one type.
    fn planned_keys(&self, name: Name) -> u32 {
        let planned = match name {
            Name::Kubernetes => self.question.map(|_| u32::MAX),
            _ => self.plan_keys,
        };
        planned.or(self.keys).unwrap_or(10_000).max(1)
    }

    /// The numbers of threads and of connections.
    fn spread(&self, shape: &Shape) -> (usize, usize) {
        let (threads, given) = (self.threads.threads.into(), self.connections);
        let connections = given.map_or(shape.connections(4, threads), usize::from);
        (connections.min(threads), connections)
    }

    fn facts(&self, shape: &Shape) -> Vec<(&'static str, String)> {
        let (threads, connections) = self.spread(shape);
        vec![
            ("endpoints", self.client.endpoints.join(", ")),
            ("connections", connections.to_string()),
            ("threads", threads.to_string()),
            ("seed", self.seed.to_string()),
        ]
    }

    fn scope(&self) -> Scope {
        let keys = |(name, _)| {
            let most = u64::from(self.keys.unwrap_or(self.planned_keys(name)));
            let objects = |one| most.min(self.model().objects_at(Duration::MAX, one) as u64);
            match name {
                Name::Kubernetes => Resource::ALL.map(objects).iter().sum(),
                _ => most,
            }
        };
        let smallest = self.value_size.iter().min().copied();
        Scope {
            reserved: vec![CAPACITY.to_owned()],
            written: vec![CAPACITY.to_owned()],
            needs_empty: true,
            compacts: false,
            part: None,
            keys: self.searches().into_iter().map(keys).max().unwrap_or(0),
            key_bytes: 48,
            value_bytes: smallest.unwrap_or_default().into(),
        }
    }
}

/// Runs the command. It passes if every search found a rate, and the planned load fits.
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
    for (flag, items) in [
        ("--value-size", &args.value_size),
        ("--clients", &args.clients),
    ] {
        typed::ambiguity(flag, items).inspect(|text| command::announce(text));
    }
    if args.question.is_some() {
        let sizing = estimate::of_question(args);
        if args.client.endpoints.is_empty() && !is_served_by_default() {
            let outputs = &args.outputs;
            let published = outputs
                .check()
                .and_then(|()| estimate::report(args, &sizing).publish(outputs));
            return published.map_or_else(
                |error| command::refuse("capacity", &error.to_string()),
                |()| ExitCode::SUCCESS,
            );
        }
        command::announce(&estimate::needs(args, &sizing));
    }
    let mut args = args.clone();
    if args.client.endpoints.is_empty() {
        args.client.endpoints.push(DEFAULT_ENDPOINT.to_owned());
    }
    measure(&args)
}

/// Whether anything listens at the default endpoint.
fn is_served_by_default() -> bool {
    let addr = DEFAULT_ENDPOINT.parse().expect("it is an address");
    std::net::TcpStream::connect_timeout(&addr, Duration::from_secs(1)).is_ok()
}

fn measure(args: &Args) -> ExitCode {
    let target = (&args.client, &args.safety, args.scope());
    if args.sweep {
        let run = async |guard: &_, stop| Sweep::run(args, guard, stop).await;
        let report = |it: &Sweep| it.report(args);
        let code = |it: &Sweep| it.verdict().exit_code();
        return command::run(
            "capacity",
            &args.outputs,
            target,
            run,
            |_| None,
            report,
            code,
        );
    }
    command::run(
        "capacity",
        &args.outputs,
        target,
        async |guard, stop| run::run(args, guard, stop).await,
        |_| None,
        |found| match found.all.iter().any(|it| it.name == Name::Kubernetes) {
            true => args.inputs.add_to(summary::report(args, found)),
            false => summary::report(args, found),
        },
        |found| Conclusion::of(args, found).verdict.exit_code(),
    )
}
