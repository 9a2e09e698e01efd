//! Checks the report of an ordinary `stoa-loadgen disk` run against fio, by alternating the two on
//! one disk. Prints the medians over all rounds, and exits with 1 if a rate differs by over 10%.
#![allow(clippy::print_stdout)]

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use clap::Parser;
use serde_json::Value;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Maximum relative difference between the two rates.
const TOLERANCE: f64 = 0.10;

/// Serial patterns and their fio options. etcd appends an entry and its framing to a preallocated
/// file.
const PATTERNS: [(&str, &str); 3] = [
    ("overwrite-fdatasync", "--bs=4k --fdatasync=1"),
    (
        "direct-dsync",
        "--bs=4k --ioengine=io_uring --direct=1 --sync=dsync",
    ),
    ("etcd", "--bs=1072 --fdatasync=1 --fallocate=native"),
];

/// Compares `stoa-loadgen disk` with fio
#[derive(Parser)]
struct Args {
    /// Directory on the disk under test
    #[arg(long)]
    dir: PathBuf,
    /// The program to check
    #[arg(long, default_value = "target/release/stoa-loadgen")]
    loadgen: PathBuf,
    /// Runs of each tool
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Seconds of fio for each pattern; the `disk` run takes five times that
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Runs both tools with real-time priority
    #[arg(long)]
    realtime: bool,
}

fn main() -> Result<ExitCode> {
    let args = Args::parse();
    let mut rates = PATTERNS.map(|_| (Vec::new(), Vec::new()));
    for _ in 0..args.rounds {
        let mut disk = Command::new(&args.loadgen);
        disk.args(["disk", "--json=-", "--dir"]).arg(&args.dir);
        disk.arg(format!("--duration={}s", 5 * args.seconds));
        let report = json(disk.args(args.realtime.then_some("--realtime")))?;
        for ((pattern, options), (ours, theirs)) in PATTERNS.iter().zip(&mut rates) {
            ours.push(rate(&report, pattern).ok_or(format!("{pattern} was not measured"))?);
            let dir = tempfile::tempdir_in(&args.dir)?;
            if *pattern != "etcd" {
                fio(&args, dir.path(), "--bs=1m --direct=1 --end_fsync=1")?;
            }
            let options = format!("{options} --time_based --runtime={}", args.seconds);
            theirs.push(fio(&args, dir.path(), &options)?);
        }
    }
    println!("| pattern | ours, 1/s | fio, 1/s | ratio of medians |\n|---|---|---|---|");
    let mut code = ExitCode::SUCCESS;
    for ((pattern, _), (ours, theirs)) in PATTERNS.iter().zip(rates) {
        let [(ours, our_range), (theirs, their_range)] = [ours, theirs].map(median);
        let ratio = ours / theirs;
        println!(
            "| `{pattern}` | {ours:.0} {our_range} | {theirs:.0} {their_range} | {ratio:.2} |"
        );
        if (ratio - 1.0).abs() > TOLERANCE {
            code = ExitCode::FAILURE;
        }
    }
    Ok(code)
}

fn rate(report: &Value, pattern: &str) -> Option<f64> {
    let mut all = report["disks"][0]["measurements"].as_array()?.iter();
    let serial = all.find(|m| m["pattern"] == pattern && m["depth"] == 1 && m["logs"] == 1)?;
    serial["per_second"].as_f64()
}

/// Runs fio on a file in `dir`, and returns its writes a second.
fn fio(args: &Args, dir: &Path, options: &str) -> Result<f64> {
    let policy = if args.realtime { "-f 1" } else { "-o 0" };
    let line =
        format!("{policy} fio --name=a --rw=write --size=64m --output-format=json {options}");
    let report = json(Command::new("chrt").args(line.split(' ')).current_dir(dir))?;
    let rate = report["jobs"][0]["write"]["iops"].as_f64();
    Ok(rate.filter(|rate| *rate > 0.0).ok_or("fio wrote nothing")?)
}

fn json(command: &mut Command) -> Result<Value> {
    let output = command.output().map_err(|e| format!("{command:?}: {e}"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    Ok(serde_json::from_slice(&output.stdout).map_err(|_| format!("{command:?}: {said}"))?)
}

/// The median, and the range as text.
fn median(mut rates: Vec<f64>) -> (f64, String) {
    rates.sort_by(f64::total_cmp);
    let range = format!("[{:.0}, {:.0}]", rates[0], rates[rates.len() - 1]);
    (rates[rates.len() / 2], range)
}
