//! A day of three members under the played Kubernetes, with compactions, a backup and disturbances.
//! It fails if the members do not return to calm after each disturbance, if a write is lost, or if
//! memory, disk or descriptors do not level off. `docs/internals/day.md` has the method.
//!
//! - `plan` draws the disturbances, `director` plays them, and `disturbance` begins and ends one.
//! - `members` is the cluster. `kubernetes`, `steady`, `heavy` and `hog` load it, some as a `job`.
//! - `observer` and the loads write the `record`, which `verdict` and `level` judge.
//! - `report` shows the record and the verdict.

mod director;
mod disturbance;
mod heavy;
pub mod hog;
mod job;
mod kubernetes;
mod level;
mod members;
mod observer;
mod plan;
mod record;
mod report;
mod steady;
mod verdict;

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ValueEnum, value_parser};
use loadgen::progress::Stop;

use self::director::Director;
use self::kubernetes::{Backup, Player};
use self::members::{Members, Server};
use self::plan::Kind;
use self::record::Recorder;
use self::report::{Check, Findings};
use crate::{Failure, wait};

pub use self::members::obstacle;

/// Plays a day of disturbances on three members in about 20 minutes, and checks that they return to
/// calm after each. Needs root and cgroup v1.
#[derive(clap::Args)]
pub struct Args {
    /// Number of periods, each with every disturbance. These come alone in the first period, and
    /// overlap in the others. The use of resources is judged from three periods on
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..=10_000))]
    periods: u32,
    /// Least length of a period. This time has two compactions and a restart of the apiserver
    #[arg(long, default_value = "4m", value_parser = crate::measured_time)]
    period: Duration,
    /// Number of played nodes
    #[arg(long, default_value_t = 2000, value_parser = value_parser!(u32).range(1..))]
    nodes: u32,
    /// Number of pods of 4,000 bytes, rounded up to the same number on each node
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u32).range(1..))]
    pods: u32,
    /// Each member's memory limit
    #[arg(long, default_value_t = 1024, value_parser = value_parser!(u32).range(128..))]
    memory_mib: u32,
    /// Draws the order, overlaps, lengths and targets of the disturbances
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The kinds of disturbance, separated by commas [default: all]
    #[arg(long, value_delimiter = ',')]
    disturbances: Vec<Kind>,
    /// The server to run; STOA_BIN or STOA_PEER_ETCD may name its program
    #[arg(long, default_value = "stoa")]
    server: Server,
    /// Where the report goes, as HTML. Its figures go beside it, as JSON
    #[arg(long, value_name = "FILE", default_value = "day.html")]
    pub report: PathBuf,
    /// Divides all lengths and waits by this, to test the day itself. The verdict then means little
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..=20))]
    hurry: u32,
}

pub fn run(args: &Args) -> Result<(), Failure> {
    run_into(args, &mut std::io::stdout())
}

/// Plays the day, and writes its summary to `out` as Markdown. A day that is cut short has a report
/// too.
pub fn run_into(args: &Args, out: &mut impl Write) -> Result<(), Failure> {
    if let Some(why) = obstacle() {
        return Err(why.into());
    }
    report::check_files(&args.report)?;
    let stop = Stop::listen()?;
    let mut members = Members::start(args.server, args.memory_mib, stop)?;
    let version = wait(members.targets[0].status())?.version;
    let backup = (args.server == Server::Stoa).then(|| Backup::start(&members, args.period));
    let mut backup = backup.transpose()?;
    let mut player = Player::start(&members, args.nodes, args.pods, args.period, args.periods)?;
    player.wait_for_load(&mut members, stop)?;
    members.ration()?;

    let recorder = Recorder::start();
    let played = play(
        args,
        &mut members,
        &mut player,
        backup.as_mut(),
        &recorder,
        stop,
    );
    let mut checks = Vec::new();
    if played.is_ok() {
        checks.push(Check::new("no write is lost", player.finish(&recorder)));
        checks.push(Check::new("the members agree", wait(members.agree())));
        checks.extend(backup.map(|it| Check::new("the backup verifies", it.finish())));
    }
    let day = recorder.take();
    let peaks = level::peaks(&day);
    if played.is_ok() && peaks.len() >= level::PERIODS_MIN {
        checks.push(Check::new("resources level off", level::check(&peaks)));
    }
    checks.insert(0, Check::new("the day is played to its end", played));

    let findings = Findings {
        title: format!("A day of {:?}, with seed {}", args.server, args.seed),
        version,
        lines: verdict::judge(&day),
        day,
        peaks,
        checks,
    };
    writeln!(
        out,
        "{}The charts are in {}.",
        findings.markdown(),
        args.report.display()
    )?;
    findings.write(&args.report)?;
    findings.failure().map_or(Ok(()), |why| Err(why.into()))
}

fn play(
    args: &Args,
    members: &mut Members,
    player: &mut Player,
    backup: Option<&mut Backup>,
    recorder: &Recorder,
    stop: Stop,
) -> Result<(), Failure> {
    let is_wanted = |kind: &Kind| args.disturbances.is_empty() || args.disturbances.contains(kind);
    let mut kinds = Vec::from_iter(Kind::value_variants().iter().copied().filter(is_wanted));
    kinds.retain(|it| *it != Kind::Snapshot || backup.is_some());
    if kinds.is_empty() {
        return Err("etcd has no backup to take a snapshot; choose another disturbance".into());
    }
    let [alone, overlapping] = plan::draw(args.seed, &kinds);
    let mut director = Director::start(members, player, backup, recorder, args.hurry, stop)?;
    for period in 0..args.periods {
        let episodes = if period == 0 { &alone } else { &overlapping };
        director.play_period(period, episodes, args.period)?;
    }
    Ok(())
}
