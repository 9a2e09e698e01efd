//! Measures what Stoa and etcd cost a host while no client calls, alone and in clusters of three.

use std::time::{Duration, Instant};

use clap::value_parser;
use testkit::client::{Client, run as wait};
use testkit::target::{Kind, Launch, Target};

use crate::fail_over::sides;
use crate::schedstat::{READ_INTERVAL, Schedstat};
use crate::side_by_side::tls::Tls;
use crate::{Failure, go_max_procs, pids};

/// Time for the work after a first start to end, such as filling spare log segments.
const SETTLE: Duration = Duration::from_secs(10);

/// Measures the CPU time and wake-ups of idle servers. They all run at the same time.
#[derive(clap::Args)]
pub struct Args {
    /// How long to measure
    #[arg(long, default_value = "30s", value_parser = crate::measured_time)]
    duration: Duration,
    /// Measures only clusters of three, with this many executors in each Stoa member; a number
    /// above the CPUs is also etcd's GOMAXPROCS; needs --shards
    #[arg(long, requires = "shards", value_parser = value_parser!(u16).range(1..=1024))]
    executors: Option<u16>,
    /// Stoa's shards in that cluster
    #[arg(long, requires = "executors", value_parser = value_parser!(u16).range(1..))]
    shards: Option<u16>,
    /// Uses mutual TLS for clients and peers
    #[arg(long)]
    tls: bool,
}

struct Plan {
    name: String,
    kind: Kind,
    members: usize,
    flags: Vec<String>,
}

pub fn run(args: &Args) -> Result<(), Failure> {
    let plans = plans(args)?;
    let started = plans.iter().map(|plan| start(args, plan));
    let clusters = started.collect::<Result<Vec<_>, _>>()?;
    std::thread::sleep(SETTLE);
    let counters = clusters.iter().map(|it| Schedstat::start(pids(&it.0)));
    let mut counters = counters.collect::<Result<Vec<_>, _>>()?;
    let began = Instant::now();
    while let Some(left) = args.duration.checked_sub(began.elapsed()) {
        std::thread::sleep(left.min(READ_INTERVAL));
        counters.iter_mut().try_for_each(Schedstat::read)?;
    }
    let seconds = began.elapsed().as_secs_f64();
    println!("| server | members | CPU, ms a second | wake-ups a second |");
    println!("|---|---|---|---|");
    for (Plan { name, members, .. }, counter) in plans.iter().zip(counters) {
        let cpu_ms = counter.total().cpu_ns as f64 / 1e6 / seconds;
        let wake_ups = counter.total().wake_ups as f64 / seconds;
        println!("| {name} | {members} | {cpu_ms:.1} | {wake_ups:.0} |");
    }
    Ok(())
}

fn plans(args: &Args) -> Result<Vec<Plan>, Failure> {
    let [stoa, etcd] = sides()?;
    let plain = |(name, kind): &(String, Kind), members| Plan {
        name: name.clone(),
        kind: kind.clone(),
        members,
        flags: Vec::new(),
    };
    if let Some((executors, shards)) = args.executors.zip(args.shards) {
        let chosen = Plan {
            name: format!("stoa, {executors} executors and {shards} shards"),
            flags: vec![format!("--cores={executors}"), format!("--shards={shards}")],
            ..plain(&stoa, 3)
        };
        return Ok(vec![chosen, plain(&etcd, 3)]);
    }
    let sixteen = Plan {
        name: "stoa, 16 shards".to_owned(),
        flags: vec!["--shards=16".to_owned()],
        ..plain(&stoa, 3)
    };
    Ok(vec![
        plain(&stoa, 1),
        plain(&etcd, 1),
        plain(&stoa, 3),
        sixteen,
        plain(&etcd, 3),
    ])
}

/// Starts the members and writes one key. The certificates must last as long as the members.
fn start(args: &Args, plan: &Plan) -> Result<(Vec<Target>, Option<Tls>), Failure> {
    let launch = Launch {
        go_max_procs: args.executors.and_then(go_max_procs),
        ..Launch::bound()
    };
    let (kind, members) = (&plan.kind, plan.members);
    let flags = Vec::from_iter(plan.flags.iter().map(String::as_str));
    let (targets, tls) = match args.tls {
        true => Tls::cluster(kind, members, &flags, launch).map(|(all, tls)| (all, Some(tls)))?,
        false => (Target::cluster_as(kind, members, &flags, &launch)?, None),
    };
    let client = async {
        let client = Client::connect(targets[0].addr()).await?;
        client.put_pair("k", "v").await.map_err(Failure::from)
    };
    wait(client)?;
    Ok((targets, tls))
}
