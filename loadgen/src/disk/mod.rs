//! `stoa-loadgen disk`: measures writes and reads, rates a disk by the cluster size it can support,
//! and recommends settings.
//!
//! `plan` selects the `case`s, and `measure` runs them with plain system calls, `uring`, `wal` or
//! `etcd`. `results` stores the measurements, `judged` evaluates them, and `show` and `json` build
//! the report.

mod advice;
mod background;
mod case;
mod doubt;
mod etcd;
mod exhaust;
mod files;
mod findings;
mod json;
mod judged;
mod measure;
mod plan;
mod power_cut;
mod priority;
mod recorder;
mod results;
mod run;
mod show;
mod stalls;
mod timeouts;
mod uring;
mod verdict;
mod wal;

#[cfg(test)]
mod world;

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use judged::Judged;
pub(crate) use priority::WAITED_MAX;
use run::Settings;
use runtime::executor::{Runtime, check_io_uring};
use verdict::Class;
pub(crate) use verdict::metric_label;

use crate::model::Inputs;
use crate::progress::Stop;
use crate::report::{self, Outputs};
use crate::span;

/// Nothing could be measured, or a file could not be written.
const EXIT_FAILED: u8 = 1;
/// Invalid command line.
const EXIT_USAGE: u8 = 2;
const SHORTEST: Duration = Duration::from_secs(2);

/// Options of `stoa-loadgen disk`.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// Directory on the disk to measure; repeat to compare disks
    #[arg(long = "dir", value_name = "DIR")]
    dirs: Vec<PathBuf>,
    /// Time for each directory, such as 5s or 2m
    #[arg(long, value_name = "SPAN", default_value = "60s", value_parser = span::parse)]
    duration: Duration,
    /// The server to measure and judge the disk for; with both, the lower rating counts
    #[arg(long, value_enum, default_value = "both")]
    server: case::Server,
    #[command(flatten)]
    inputs: Inputs,
    /// Also measures every block size, depth and number of logs; takes about three times as long
    #[arg(long)]
    survey: bool,
    /// Accepts syncs that a cache acknowledges, since the disks passed `disk power-cut`
    #[arg(long)]
    power_cut_passed: bool,
    /// Maximum number of parallel logs [default: 2; with --survey the CPUs, from 4 to 16]
    #[arg(long, value_parser = clap::value_parser!(u16).range(2..=64))]
    logs: Option<u16>,
    /// Gives real-time priority to threads doing synchronous writes (root only), so that CPU
    /// contention is not counted as disk latency
    #[arg(long)]
    realtime: bool,
    /// What runs the WAL patterns, as in the server: auto, glommio, uring or epoll
    #[arg(long, value_name = "NAME", default_value = "auto")]
    runtime: Runtime,
    /// Keeps writing after the benchmark until burst credits and fast caches are exhausted
    #[arg(long)]
    exhaust: bool,
    /// Time limit for --exhaust, per directory
    #[arg(long, value_name = "SPAN", default_value = "10m", value_parser = span::parse)]
    exhaust_limit: Duration,
    /// Exits with code 3 unless each disk is fit for this many Kubernetes nodes; small is 50,
    /// medium 250, large 1000 and xlarge 3000
    #[arg(long, value_name = "NODES", value_parser = verdict::required_nodes)]
    require: Option<u32>,
    /// Writes the tuning profile for the disk, or for the best of several, to this file
    #[arg(long, value_name = "FILE")]
    profile_out: Option<PathBuf>,
    #[command(flatten)]
    outputs: Outputs,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Writes numbered records and reports each synced one to an observer, until the power is cut
    #[command(name = "power-cut")]
    Write(power_cut::WriteArgs),
    /// Tracks the records reported as synced; run it on a host that stays powered
    #[command(name = "power-cut-observer")]
    Observe(power_cut::ObserveArgs),
    /// Checks that every record reported as synced survived the power cut
    #[command(name = "power-cut-verify")]
    Verify(power_cut::VerifyArgs),
}

pub fn main(args: &Args) -> ExitCode {
    let ended = match &args.command {
        Some(Command::Write(args)) => power_cut::write(args),
        Some(Command::Observe(args)) => power_cut::observe(args),
        Some(Command::Verify(args)) => power_cut::verify(args),
        None => qualify(args),
    };
    ended.unwrap_or_else(|error| print_error(&error))
}

#[allow(clippy::print_stderr)]
fn print_error(error: &io::Error) -> ExitCode {
    eprintln!("stoa-loadgen disk: {error}");
    match error.kind() {
        io::ErrorKind::InvalidInput => ExitCode::from(EXIT_USAGE),
        _ => ExitCode::from(EXIT_FAILED),
    }
}

fn usage(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, text)
}

/// What `auto` means on this host, so that the report can name it.
fn chosen(runtime: Runtime) -> Runtime {
    match runtime {
        Runtime::Auto if check_io_uring().is_ok() => Runtime::Uring,
        Runtime::Auto => Runtime::Epoll,
        named => named,
    }
}

fn qualify(args: &Args) -> io::Result<ExitCode> {
    if args.dirs.is_empty() {
        return Err(usage("--dir DIR is required; repeat it to compare disks"));
    }
    if args.duration < SHORTEST {
        return Err(usage(
            "--duration is below 2s; give 5s for a quick check, 60s for firm figures",
        ));
    }
    if args.realtime && !priority::set(true) {
        let text = "--realtime needs root or CAP_SYS_NICE";
        return Err(usage(text));
    }
    args.runtime.check().map_err(|why| usage(&why))?;
    let settings = Settings {
        time: args.duration,
        logs: args.logs.map(usize::from),
        server: args.server,
        has_survey: args.survey,
        has_passed_power_cut: args.power_cut_passed,
        inputs: args.inputs,
        required_nodes: args.require,
        exhaust: args.exhaust.then_some(args.exhaust_limit),
        stop: Stop::listen()?,
        is_realtime: args.realtime,
        runtime: chosen(args.runtime),
    };
    for dir in &args.dirs {
        run::check(dir, &settings)?;
    }
    // Fail on bad output paths before the long run starts.
    args.outputs.check()?;
    if let Some(path) = &args.profile_out {
        report::check_file(path)?;
    }
    let zero = Instant::now();
    let (mut disks, mut failed) = (Vec::new(), Ok(()));
    for dir in &args.dirs {
        // After Ctrl-C, the remaining disks are reported as inconclusive.
        match run::directory(dir, zero, &settings) {
            Ok(results) => disks.push(Judged::new(results)),
            Err(error) => failed = Err(error),
        }
    }
    let is_early = settings.stop.is_set();
    if !disks.is_empty() {
        // Publish before returning any error, so that the results of a long run are not lost.
        args.inputs
            .add_to(show::report(&disks, settings.runtime, is_early))
            .publish(&args.outputs)?;
    }
    failed?;
    if let Some(path) = &args.profile_out {
        match write_profile(path, &disks) {
            Err(error) if is_early => drop(print_error(&error)),
            written => written?,
        }
    }
    if let Some(least) = args.require {
        let nodes = report::number::count(least.into());
        for disk in &disks {
            let dir = disk.results.dir.display();
            let text = match disk.verdict(least).is_met() {
                Some(true) => continue,
                Some(false) => format!("{dir} is below the {nodes} nodes of --require"),
                None => format!("whether {dir} is fit for {nodes} nodes is inconclusive"),
            };
            let _ = print_error(&io::Error::other(text));
        }
    }
    Ok(exit_code(&disks, args.require))
}

fn write_profile(path: &std::path::Path, disks: &[Judged]) -> io::Result<()> {
    // On a tie, pick the first directory given.
    let best = disks
        .iter()
        .rev()
        .max_by_key(|disk| (disk.class() != Some(Class::Unfit), disk.nodes()));
    let advice = best.and_then(|disk| Some((disk, disk.advice.as_ref()?)));
    let Some((disk, advice)) = advice else {
        let text = format!("{}: too little was measured for a profile", path.display());
        return Err(io::Error::other(text));
    };
    advice.write(path, &disk.results.dir)
}

/// The worst disk determines the exit code.
fn exit_code(disks: &[Judged], require: Option<u32>) -> ExitCode {
    let least = require.unwrap_or(Class::Small as u32);
    let worst = disks.iter().map(|disk| disk.verdict(least)).max();
    ExitCode::from(worst.map_or(0, crate::judge::Verdict::exit_code))
}
