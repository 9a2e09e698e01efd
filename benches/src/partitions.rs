//! Partitions and pauses the members of a cluster of three under load, alternating between Stoa and
//! etcd, and prints how long writes stop. Fails unless every history is linearizable and complete.

use std::time::{Duration, Instant};

use loadgen::span;
use testkit::client::run as wait;
use testkit::target::{Kind, Launch};
use tests::clients::Clients;
use tests::partitions::{Cluster, FAULTS, Fault};

use crate::Failure;
use crate::fail_over::{CLIENTS, PROGRESS_WRITES, alternate, catch_up_all, shown, sides};

/// How long a client waits for a response before it tries another member.
const CLIENT_TIMEOUT: Duration = Duration::from_millis(100);

/// Measures write outages under network partitions and paused members. Needs root.
#[derive(clap::Args)]
pub struct Args {
    /// Runs per fault and server, each on a new cluster
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Minimum duration of a fault
    #[arg(long, default_value = "2500ms", value_parser = span::parse)]
    hold: Duration,
}

pub fn run(args: &Args) -> Result<(), Failure> {
    let sides = sides()?;
    println!(
        "| fault | server | outage, ms: median | worst | outage on healing: median | worst | \
         all caught up after: median | worst |"
    );
    println!("|---|---|---|---|---|---|---|---|");
    for (what, fault) in FAULTS {
        let measure = |kind: &Kind| measure(kind, fault, args.hold);
        let runs = alternate(&sides, args.rounds, what, measure)?;
        for ((name, _), runs) in sides.iter().zip(runs) {
            let cells = [0, 1, 2].map(|column| shown(runs.iter().map(|run| run[column])));
            println!("| {what} | {name} | {} |", cells.join(" | "));
        }
    }
    Ok(())
}

/// Returns the longest write outage during the fault, the longest after it, and the time from
/// healing until every member serves linearizable reads.
fn measure(kind: &Kind, fault: Fault, hold: Duration) -> Result<[Duration; 3], Failure> {
    let launch = Launch::bound();
    let cluster = Cluster::start(kind, 3, launch)?;
    let clients = Clients::start(&cluster.members, CLIENTS, CLIENT_TIMEOUT).at_full_speed();
    clients.more(PROGRESS_WRITES)?;
    let injected = Instant::now();
    cluster.inject(fault)?;
    std::thread::sleep(hold);
    clients.more(PROGRESS_WRITES)?;
    let healed = Instant::now();
    cluster.heal()?;
    catch_up_all(&cluster.members)?;
    let caught_up = healed.elapsed();
    clients.more(PROGRESS_WRITES)?;
    let log = clients.end()?;
    wait(log.check(&cluster.members))?;
    let outage = |from: Instant, to: Instant| log.longest_pause(from..to);
    Ok([
        outage(injected, healed),
        outage(healed, Instant::now()),
        caught_up,
    ])
}
