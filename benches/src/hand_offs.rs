//! Counts how often a put wakes a thread on the leader and on a follower of three members. On a
//! busy host each wake-up may wait for another program's time slice.

use std::time::Duration;

use loadgen::progress::Stop;
use testkit::client::run as wait;
use testkit::target::{Launch, Target};

use crate::Failure;
use crate::fail_over::sides;
use crate::side_by_side::args::stoa;
use crate::side_by_side::run::{Settings, Side, Turn};
use crate::side_by_side::workload::{Disk, Workload};

/// Loads, and whether their clients connect to the leader or to a follower.
const LOADS: [(&str, bool); 4] = [
    ("put-1", true),
    ("put-1", false),
    ("put-64", true),
    ("put-512", true),
];

/// Counts thread wake-ups per put in clusters of three.
#[derive(clap::Args)]
pub struct Args {
    /// How long to measure each load
    #[arg(long, default_value = "3s", value_parser = crate::measured_time)]
    duration: Duration,
}

pub fn run(args: &Args) -> Result<(), Failure> {
    let stop = Stop::listen()?;
    println!("| server | load | sent to | wake-ups a put: leader | follower 1 | follower 2 |");
    println!("|---|---|---|---|---|---|");
    for (name, kind) in sides()? {
        let targets = Target::cluster_as(&kind, 3, &[], &Launch::bound())?;
        let side = Side {
            name,
            ..stoa("", None, None)?
        };
        for (load, leader_only) in LOADS {
            // The counters cannot tell a warm-up from the measurement.
            let settings = Settings {
                leader_only,
                ..Settings::plain(3, args.duration, Duration::ZERO)
            };
            // In round 1 a single client connects to the member after the leader.
            let turn = Turn {
                settings: &settings,
                stop,
                disk: Disk::Plain,
                round: usize::from(!leader_only),
                side: &side,
            };
            let cells = wake_ups(turn, Workload::named(load), &targets)?;
            let to = if leader_only { "leader" } else { "follower 1" };
            println!("| {} | {load} | {to} | {} |", side.name, cells.join(" | "));
        }
    }
    Ok(())
}

/// Returns each member's wake-ups per operation as a table cell, the leader's first.
fn wake_ups(
    turn: Turn<'_>,
    load: &'static Workload,
    targets: &[Target],
) -> Result<Vec<String>, Failure> {
    let count = || -> std::io::Result<Vec<u64>> {
        let of = |target: &Target| Ok(target.process().activity()?.wake_ups);
        targets.iter().map(of).collect()
    };
    let leader = wait(Target::leader(targets));
    let (before, mut puts) = (count()?, 0);
    turn.ask(&[load], targets, None, &mut |_, sample| {
        puts = sample.operations
    })?;
    let each = |(after, before): (u64, u64)| after.saturating_sub(before) as f64 / puts as f64;
    let each = count()?.into_iter().zip(before).map(each);
    let mut cells: Vec<String> = each.map(|each| format!("{each:.2}")).collect();
    cells.rotate_left(leader);
    Ok(cells)
}
