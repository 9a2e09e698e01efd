//! Validates `stoa-loadgen disk` against fio by alternating the two on one disk for each pattern:
//! `cargo run --release -p stoa-loadgen --example disk_against_fio -- --dir DIR`. Prints the
//! medians over all rounds as a table. Exits with 1 if a rate differs by more than 10%.
#![allow(clippy::print_stdout, clippy::print_stderr)]

use std::io;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use clap::Parser;
use loadgen::disk::case::{Case, Pattern};
use loadgen::disk::files::WorkDir;
use loadgen::disk::measure::{self, FILE_BYTES};
use loadgen::disk::priority;
use loadgen::disk::recorder::Interval;
use loadgen::progress::Stop;
use serde_json::Value;

/// Maximum relative difference between the two rates.
const TOLERANCE: f64 = 0.10;

/// Compares `stoa-loadgen disk` with fio
#[derive(Parser)]
struct Args {
    /// Directory on the disk under test
    #[arg(long)]
    dir: PathBuf,
    /// Runs per tool and pattern
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Seconds per run
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Runs both tools with real-time priority at depth 1, like `stoa-loadgen disk --realtime`
    #[arg(long)]
    realtime: bool,
}

/// A pattern and the equivalent fio options.
struct Pair {
    case: Case,
    fio: &'static [&'static str],
}

/// fio options for overwriting an existing, fully written file.
const WRITTEN: [&str; 2] = ["--overwrite=1", "--allow_file_create=0"];
/// fio options for appending to a new file.
const EXTENDED: [&str; 2] = ["--fallocate=none", "--fill_device=1"];

fn pairs() -> [Pair; 5] {
    let synced = Case::new(Pattern::OverwriteFdatasync);
    let direct = Case::new(Pattern::DirectDsync);
    let pair = |case, fio| Pair { case, fio };
    [
        pair(synced, &["--ioengine=psync", "--fdatasync=1"]),
        pair(
            synced.depth(4),
            &["--ioengine=io_uring", "--iodepth=4", "--fdatasync=1"],
        ),
        pair(
            Case::new(Pattern::AppendFdatasync),
            &["--ioengine=psync", "--fdatasync=1"],
        ),
        pair(
            direct,
            &[
                "--ioengine=io_uring",
                "--iodepth=1",
                "--direct=1",
                "--sync=dsync",
            ],
        ),
        pair(
            direct.depth(4),
            &[
                "--ioengine=io_uring",
                "--iodepth=4",
                "--direct=1",
                "--sync=dsync",
            ],
        ),
    ]
}

/// The result of one run of one tool.
#[derive(Clone, Copy)]
struct Turn {
    per_second: f64,
    /// In microseconds. `None` for fio with concurrent syncs: it reports write and sync latencies
    /// separately, and they cannot be paired up.
    p50_p99: Option<(f64, f64)>,
}

fn main() -> ExitCode {
    match compare(&Args::parse()) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("disk_against_fio: {error}");
            ExitCode::FAILURE
        }
    }
}

fn compare(args: &Args) -> io::Result<ExitCode> {
    let stop = Stop::listen()?;
    let work = WorkDir::below(&args.dir)?;
    let mut all_agree = true;
    println!(
        "| 4 KiB | ours, 1/s | fio, 1/s | ratio, median [min, max] | ours, p50 / p99 us | \
         fio, p50 / p99 us |"
    );
    println!("|---|---|---|---|---|---|");
    for pair in pairs() {
        // Our threads and fio's processes both inherit the priority.
        if args.realtime {
            priority::set(priority::can_use_realtime(&pair.case));
        }
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for round in 0..args.rounds {
            // Alternate the order so that drift in disk speed affects both tools. Ours goes first
            // in round 0 because it creates the file.
            for is_ours in [round % 2 == 0, round % 2 == 1] {
                match is_ours {
                    true => ours.push(our_turn(&work, &pair.case, args.seconds, stop)?),
                    false => theirs.push(fio(&work, &pair, args.seconds)?),
                }
                if stop.is_set() {
                    return Ok(ExitCode::FAILURE);
                }
            }
        }
        all_agree &= row(&pair.case, &ours, &theirs);
    }
    Ok(if all_agree {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn our_turn(work: &WorkDir, case: &Case, seconds: u64, stop: Stop) -> io::Result<Turn> {
    let length = Duration::from_secs(seconds);
    let zero = Instant::now();
    // fio gets the same file, so it must have its full size.
    let setup = Duration::from_secs(3600);
    let measured = measure::run(
        work,
        case,
        &Interval {
            zero,
            length,
            setup,
            stop,
        },
        runtime::executor::Runtime::Auto,
    )?;
    let us = |quantile| measured.quantile(quantile).as_secs_f64() * 1e6;
    Ok(Turn {
        per_second: measured.per_second(),
        p50_p99: Some((us(0.5), us(0.99))),
    })
}

/// Prints a table row. Returns whether the rates agree within the tolerance.
fn row(case: &Case, ours: &[Turn], theirs: &[Turn]) -> bool {
    let rates = |turns: &[Turn]| turns.iter().map(|turn| turn.per_second).collect::<Vec<_>>();
    let ratios = rates(ours).into_iter().zip(rates(theirs));
    let ratios: Vec<f64> = ratios.map(|(our, their)| our / their).collect();
    let least = ratios.iter().copied().fold(f64::INFINITY, f64::min);
    let most = ratios.iter().copied().fold(0.0, f64::max);
    let (our, their, ratio) = (median(rates(ours)), median(rates(theirs)), median(ratios));
    println!(
        "| `{}`, depth {} | {our:.0} | {their:.0} | {ratio:.3} [{least:.2}, {most:.2}] | {} | {} |",
        case.pattern.name(),
        case.depth,
        latencies(ours),
        latencies(theirs)
    );
    // Each ratio compares back-to-back runs, which cancels drift in disk speed.
    (ratio - 1.0).abs() <= TOLERANCE
}

/// Formats the median p50 and p99 over all rounds.
fn latencies(turns: &[Turn]) -> String {
    let known: Option<Vec<(f64, f64)>> = turns.iter().map(|turn| turn.p50_p99).collect();
    known.map_or("-".to_owned(), |known| {
        let (p50, p99) = known.into_iter().unzip();
        format!("{:.0} / {:.0}", median(p50), median(p99))
    })
}

/// Runs fio once.
fn fio(work: &WorkDir, pair: &Pair, seconds: u64) -> io::Result<Turn> {
    let (file, how) = match pair.case.pattern {
        Pattern::AppendFdatasync => (work.path().join("fio-extended"), EXTENDED),
        _ => (work.path().join(measure::file_of(&pair.case)), WRITTEN),
    };
    let run = Command::new("fio")
        .arg("--name=against")
        .arg(format!("--filename={}", file.display()))
        .arg(format!("--size={FILE_BYTES}"))
        .arg(format!("--runtime={seconds}"))
        .args([
            "--rw=write",
            "--bs=4k",
            "--invalidate=0",
            "--output-format=json",
        ])
        .args(how)
        .args(pair.fio)
        .args((how == WRITTEN).then_some("--time_based"))
        .output();
    let run = run.map_err(|e| io::Error::new(e.kind(), format!("fio: {e}; install it")))?;
    if how == EXTENDED {
        std::fs::remove_file(&file)?;
        work.sync()?;
    }
    let bad = || {
        let said = String::from_utf8_lossy(&run.stderr)
            .trim()
            .replace('\n', "; ");
        io::Error::other(format!("fio {}: {said}", run.status))
    };
    let result: Value = serde_json::from_slice(&run.stdout).map_err(|_| bad())?;
    let job = &result["jobs"][0];
    let rate = job["write"]["iops"].as_f64();
    let rate = rate.filter(|rate| run.status.success() && *rate > 0.0);
    // Adding percentiles is a fair approximation here because the write time is negligible.
    let synced = pair.case.pattern != Pattern::DirectDsync;
    let at = |percentile: &str| {
        let of = |latency: &Value| latency["percentile"][percentile].as_f64();
        let sync = if synced {
            of(&job["sync"]["lat_ns"])?
        } else {
            0.0
        };
        Some((of(&job["write"]["clat_ns"])? + sync) / 1e3)
    };
    let is_one = !synced || pair.case.depth == 1;
    Ok(Turn {
        per_second: rate.ok_or_else(bad)?,
        p50_p99: at("50.000000").zip(at("99.000000")).filter(|_| is_one),
    })
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
