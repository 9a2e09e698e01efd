//! Measures what Stoa and etcd cost a host while no client calls, alone and in clusters of three.

use std::time::{Duration, Instant};

use testkit::client::{Client, run as wait};
use testkit::process::Activity;
use testkit::target::{Kind, Launch, Target};

use crate::Failure;
use crate::fail_over::sides;

/// Time for the work after a first start to end, such as filling spare log segments.
const SETTLE: Duration = Duration::from_secs(10);

/// Measures the CPU time and wake-ups of idle servers. They all run at the same time.
#[derive(clap::Args)]
pub struct Args {
    /// How long to measure
    #[arg(long, default_value = "30s", value_parser = crate::measured_time)]
    duration: Duration,
}

pub fn run(args: &Args) -> Result<(), Failure> {
    let [(stoa, default), (etcd, peer)] = sides()?;
    let sixteen = (
        format!("{stoa}, 16 shards"),
        &default,
        3,
        &["--shards=16"][..],
    );
    let plans = [
        (stoa.clone(), &default, 1, &[][..]),
        (etcd.clone(), &peer, 1, &[]),
        (stoa, &default, 3, &[]),
        sixteen,
        (etcd, &peer, 3, &[]),
    ];
    let started = plans.iter().map(|plan| start(plan.1, plan.2, plan.3));
    let clusters = started.collect::<Result<Vec<_>, _>>()?;
    let measure = || -> Result<Vec<_>, _> { clusters.iter().map(|it| activity(it)).collect() };
    std::thread::sleep(SETTLE);
    let (before, began) = (measure()?, Instant::now());
    std::thread::sleep(args.duration);
    let (after, seconds) = (measure()?, began.elapsed().as_secs_f64());
    println!("| server | members | CPU, ms a second | wake-ups a second |");
    println!("|---|---|---|---|");
    for ((name, _, members, _), (before, after)) in plans.iter().zip(before.iter().zip(after)) {
        let cpu_ms = after.cpu_ns.saturating_sub(before.cpu_ns) as f64 / 1e6 / seconds;
        let wake_ups = after.wake_ups.saturating_sub(before.wake_ups) as f64 / seconds;
        println!("| {name} | {members} | {cpu_ms:.1} | {wake_ups:.0} |");
    }
    Ok(())
}

/// Starts the members and writes one key.
fn start(kind: &Kind, members: usize, flags: &[&str]) -> Result<Vec<Target>, Failure> {
    let launch = Launch::bound();
    let targets = Target::cluster_as(kind, members, flags, &launch)?;
    let client = async {
        let client = Client::connect(targets[0].addr()).await?;
        client.put_pair("k", "v").await.map_err(Failure::from)
    };
    wait(client)?;
    Ok(targets)
}

fn activity(targets: &[Target]) -> std::io::Result<Activity> {
    let mut all = Activity::default();
    for target in targets {
        let one = target.process().activity()?;
        all.cpu_ns += one.cpu_ns;
        all.wake_ups += one.wake_ups;
    }
    Ok(all)
}
