//! Prints the runtime's overhead, one row per request or I/O path. This is an example target
//! because it links the server, which the crate's binary does not.
#![allow(clippy::print_stdout, clippy::expect_used)]

mod disk;
mod grpc;
mod h2_client;
mod h2_server;
mod mail;
mod paths;

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use hdrhistogram::Histogram;

use self::disk::{plain_sync_writes, sync_writes};
use self::mail::{Play, flume_round_trips, round_trips};
use self::paths::{Load, echo, grouped_writes};

/// Prints the runtime's overhead, one row per request or I/O path.
#[derive(Parser)]
struct Args {
    /// Only rows whose name contains this.
    #[arg(long, default_value = "")]
    only: String,
    /// Seconds per row.
    #[arg(long, default_value = "3", value_parser = seconds)]
    seconds: Duration,
    /// Where to write the disk rows' files.
    #[arg(long, default_value = ".", value_parser = directory)]
    disk: PathBuf,
}

fn main() {
    let args = Args::parse();
    let length = args.seconds;
    println!("| {:<34} | thousand/s | p50 us | p99 us | CPU us |", "way");
    println!("|{:-<36}|------------|--------|--------|--------|", "");
    let run = |name: &str, row: &dyn Fn(&str) -> Row| {
        if name.contains(&args.only) {
            print_row(&row(name));
        }
    };
    mail_rows(length, &run);
    for (connections, streams) in [(1, 1), (4, 64), (8, 128)] {
        let load = Load {
            connections,
            streams,
            length,
        };
        let name = format!("h2 unary echo, {connections} x {streams}");
        run(&name, &|name| echo(name, load));
        let name = format!("gRPC unary echo, {connections} x {streams}");
        run(&name, &|name| grpc::echo(name, load));
    }
    let disk = &args.disk;
    let plain = |name: &str| plain_sync_writes(name, disk.clone(), length);
    run("plain sync pwrite 4 KiB", &plain);
    for depth in [1, 4] {
        let name = format!("direct sync write 4 KiB, depth {depth}");
        run(&name, &|name| {
            sync_writes(name, disk.clone(), depth, length)
        });
    }
    let load = Load {
        connections: 4,
        streams: 64,
        length,
    };
    run("call, other core, grouped write", &|name| {
        grouped_writes(name, load, disk.clone())
    });
}

fn directory(text: &str) -> Result<PathBuf, String> {
    let path = std::fs::canonicalize(text).map_err(|e| e.to_string())?;
    if path.is_dir() {
        Ok(path)
    } else {
        Err("not a directory".to_owned())
    }
}

/// Runs a measurement and prints its row under the given name.
type Run<'a> = &'a dyn Fn(&str, &dyn Fn(&str) -> Row);

fn mail_rows(length: Duration, run: Run<'_>) {
    let (none, spin) = (Duration::ZERO, Duration::from_micros(100));
    let busy = Play {
        balls: 1,
        rest: none,
        spin: none,
        linger: none,
        length,
    };
    let many = Play { balls: 64, ..busy };
    let parked = Play {
        rest: Duration::from_millis(2),
        ..busy
    };
    let spinning = Play { spin, ..busy };
    let lingering = Play {
        linger: Duration::from_micros(30),
        ..busy
    };
    for (how, play) in [
        ("busy", busy),
        ("spin 100 us", spinning),
        ("linger 30 us", lingering),
        ("64 in flight", many),
        ("parked", parked),
    ] {
        let name = format!("mail round trip, {how}");
        run(&name, &|name| round_trips(name, play));
    }
    for (how, play) in [
        ("busy", busy),
        ("spin 100 us", spinning),
        ("64 in flight", many),
        ("parked", parked),
    ] {
        let name = format!("flume round trip, {how}");
        run(&name, &|name| flume_round_trips(name, play));
    }
}

fn print_row(row: &Row) {
    let rate = row.operations as f64 / row.elapsed.as_secs_f64() / 1000.0;
    let (p50, p99) = row.latency_us;
    println!(
        "| {:<34} | {rate:>10.1} | {p50:>6.0} | {p99:>6.0} | {:>6.1} |",
        row.name, row.cpu_us
    );
}

#[derive(Clone, Debug)]
pub struct Row {
    pub name: String,
    pub operations: u64,
    pub elapsed: Duration,
    /// p50 and p99 latency, in microseconds.
    pub latency_us: (f64, f64),
    /// CPU time of the measured threads per operation, in microseconds.
    pub cpu_us: f64,
}

impl Row {
    pub fn new(name: &str, elapsed: Duration, latency_ns: &Histogram<u64>, cpu_ns: u64) -> Self {
        let operations = latency_ns.len();
        let at = |quantile| latency_ns.value_at_quantile(quantile) as f64 / 1000.0;
        Self {
            name: name.to_string(),
            operations,
            elapsed,
            latency_us: (at(0.5), at(0.99)),
            cpu_us: cpu_ns as f64 / 1000.0 / operations.max(1) as f64,
        }
    }
}

pub fn seconds(text: &str) -> Result<Duration, String> {
    let number: f64 = text.parse().map_err(|_| "not a number".to_owned())?;
    if !(0.1..=3600.0).contains(&number) {
        return Err("must be from 0.1 to 3600".to_owned());
    }
    Ok(Duration::from_secs_f64(number))
}

/// Returns the CPU time, in nanoseconds, of this process's threads whose name starts with one of
/// `names`. Includes their kernel I/O workers, named `iou-wrk-<id>` after the submitting thread.
pub fn cpu_ns(names: &[&str]) -> u64 {
    let mut workers = Vec::new();
    let mut sum = 0;
    let mut chosen = Vec::new();
    let Ok(tasks) = fs::read_dir("/proc/self/task") else {
        return 0;
    };
    for task in tasks.flatten() {
        let Ok(comm) = fs::read_to_string(task.path().join("comm")) else {
            continue;
        };
        let ns = on_cpu_ns(&task.path().join("schedstat"));
        if names.iter().any(|name| comm.starts_with(name)) {
            sum += ns;
            chosen.push(task.file_name().to_string_lossy().into_owned());
        } else if let Some(owner) = comm.trim().strip_prefix("iou-wrk-") {
            workers.push((owner.to_string(), ns));
        }
    }
    sum + workers
        .iter()
        .filter(|(owner, _)| chosen.contains(owner))
        .map(|(_, ns)| ns)
        .sum::<u64>()
}

fn on_cpu_ns(path: &std::path::Path) -> u64 {
    let text = fs::read_to_string(path).unwrap_or_default();
    text.split_whitespace()
        .next()
        .and_then(|ns| ns.parse().ok())
        .unwrap_or(0)
}
