//! What backups, hash checks and the scrubber together cost a put. Rounds with and without them
//! alternate, each on fresh data, so that the machine's noise affects both alike.

use std::process::Command;
use std::time::Duration;

use clap::value_parser;
use loadgen::client::{Channel, calls};
use loadgen::report::Table;
use loadgen::session::Schedule;
use loadgen::session::results::Results;
use testkit::client::run as wait;
use testkit::limit::WAIT_TIMEOUT;
use testkit::node;
use testkit::process::Process;
use testkit::target::{Kind, Launch, Target};

use crate::large_store::loads::Keys;
use crate::repeat::repeat;
use crate::side_by_side::results::Spread;
use crate::{Failure, markdown};

const VALUE_BYTES: u32 = 256;

const FIGURES: [&str; 5] = [
    "p50, us",
    "p99, us",
    "p99.9, us",
    "members' CPU per put, us",
    "members' and backup's CPU per put, us",
];

/// Measures puts at a fixed rate with and without backups, hash checks and the scrubber.
#[derive(clap::Args)]
pub struct Args {
    /// Number of rounds of each side
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Measured time of each round
    #[arg(long, default_value = "20s", value_parser = crate::measured_time)]
    duration: Duration,
    /// Puts a second
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// Number of keys in the store beforehand
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u64).range(1..=1 << 32))]
    keys: u64,
    /// Number of members
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u8).range(1..=7))]
    members: u8,
    /// Time between snapshots, hash checks and scrubs [default: their own, which a short round does
    /// not reach]
    #[arg(long, value_parser = crate::measured_time)]
    every: Option<Duration>,
}

pub fn run(args: &Args) -> Result<(), Failure> {
    let mut sides = [Vec::new(), Vec::new()];
    for round in 0..args.rounds {
        eprintln!("round {} of {}", round + 1, args.rounds);
        for is_on in [round % 2 == 0, round % 2 == 1] {
            sides[usize::from(is_on)].push(measure(args, is_on)?);
        }
    }
    let row = |(figure, label): (usize, &str)| {
        let of = |side: usize| sides[side].iter().map(|round| round[figure]);
        let ratio = Spread::of(of(1).zip(of(0)).map(|(on, off)| on / off));
        let cells = [Spread::of(of(0)), Spread::of(of(1)), ratio].map(markdown::spread);
        [&[label.to_owned()], &cells[..]].concat()
    };
    let rows = FIGURES.into_iter().enumerate().map(row);
    let table = Table::new("", ["figure", "off", "on", "ratio"], rows);
    print!("{}", markdown::table(&table));
    Ok(())
}

fn measure(args: &Args, is_on: bool) -> Result<[f64; FIGURES.len()], Failure> {
    let every = |flag: &str| Some(format!("{flag}={}ms", args.every?.as_millis()));
    let timers = ["--corrupt-check-time", "--scrub-interval"].map(every);
    let flags = match is_on {
        true => timers.iter().flatten().map(String::as_str).collect(),
        false => vec!["--corrupt-check-time=0", "--scrub-rate=0"],
    };
    let count = args.members.into();
    let members = Target::cluster_as(&Kind::StoaByDefault, count, &flags, &Launch::bound())?;
    let leader = &members[wait(Target::leader(&members))];
    Keys::new(args.keys, VALUE_BYTES).fill(leader.addr())?;
    let backup = is_on
        .then(|| back_up(leader, every("--interval")))
        .transpose()?;
    time_puts(leader, args.rate, args.duration / 5)?;
    let cpu = || -> std::io::Result<[Duration; 2]> {
        let of = |process: &Process| process.usage().map(|it| Duration::from_nanos(it.cpu_ns));
        let servers: std::io::Result<_> = members.iter().map(|it| of(it.process())).sum();
        Ok([servers?, backup.as_ref().map_or(Ok(Duration::ZERO), of)?])
    };
    let before = cpu()?;
    let times = time_puts(leader, args.rate, args.duration)?.latencies();
    let after = cpu()?;
    let micros = |time: Duration| time.as_secs_f64() * 1e6;
    let [servers, tool] = [0, 1].map(|it| micros(after[it] - before[it]) / times.len() as f64);
    let [p50, p99, p999] = [0.5, 0.99, 0.999].map(|it| times.value_at_quantile(it) as f64 / 1e3);
    Ok([p50, p99, p999, servers, servers + tool])
}

/// Backs up from the leader and onto its disk, which is the worst case.
fn back_up(leader: &Target, interval: Option<String>) -> Result<Process, Failure> {
    let mut command = Command::new(node::stoa()?);
    command.args(["backup", "run", "--endpoints", &leader.endpoint()]);
    command.args(interval).arg(leader.home().join("backup"));
    let mut process = Process::spawn(&mut command, &leader.home().join("backup.log"))?;
    process.wait_for_line("archiving changes", 0, WAIT_TIMEOUT)?;
    Ok(process)
}

/// Sends each put when it is due, whatever the earlier ones do.
fn time_puts(leader: &Target, rate: u32, time: Duration) -> Result<Results, String> {
    let put = async |channel: Channel| {
        let key = format!("/put/{}", rand::random::<u32>());
        channel
            .put(&calls::put(key, vec![b'v'; VALUE_BYTES as usize]))
            .await
            .map(drop)
    };
    repeat(leader.addr(), (Schedule::Rate(rate.into()), 0), time, put)
}
