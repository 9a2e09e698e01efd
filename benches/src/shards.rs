//! Measures the cost of sharding for several shard counts: put and get performance of a cluster,
//! the impact of one slow log, and the write outage when the leader is killed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use loadgen::progress::Stop;
use loadgen::report::{Outputs, Part, Plot, Report, Table, number};
use serde_json::json;
use testkit::target::{Kind, Launch, Target, disk_dir};
use testkit::throttle::Throttle;
use testkit::volume::LoopDisk;

use crate::Failure;
use crate::fail_over;
use crate::side_by_side::args::stoa;
use crate::side_by_side::results::{Sample, Spread};
use crate::side_by_side::run::{Settings, Side, Turn};
use crate::side_by_side::workload::{Disk, Figure, Workload};

/// Measures CPU cost, the impact of one slow log and fail-over time by shard count.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Numbers of shards, separated by commas
    #[arg(long, value_delimiter = ',', default_value = "1,2,4,8,16",
          value_parser = clap::value_parser!(u16).range(1..=64))]
    shards: Vec<u16>,
    /// Number of interleaved rounds per shard count
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Measured time of each load in each round
    #[arg(long, default_value = "2s", value_parser = crate::measured_time)]
    duration: Duration,
    /// Write IOPS limit of the slow log's disk
    #[arg(long, default_value_t = 150, value_parser = clap::value_parser!(u32).range(1..))]
    slow_writes: u32,
    /// Number of leader kills per shard count
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    fail_overs: u32,
    /// Output files, in addition to the terminal.
    #[command(flatten)]
    outputs: Outputs,
}

const WARM_UP: Duration = Duration::from_millis(400);

/// Size of the slow log's disk: its segments plus headroom.
const SLOW_DISK_MIB: u64 = 320;

/// A log for each core, with few segments.
const LOG_EACH: &str = r#"name = "log-each"
description = "A log for each core"

[wal]
lanes = "core"
durable_writes = "dsync"
group_commit_delay_us = 0
segment_bytes = 33554432
segment_count = 3

[runtime]
spin_before_park_us = 0
"#;

/// Samples by number of shards and load.
type Samples = BTreeMap<(u16, &'static str), Vec<Sample>>;

pub fn run(args: &Args) -> Result<(), Failure> {
    args.outputs.check()?;
    let stop = Stop::listen()?;
    let [lone, puts, gets] = ["put-1", "put-64", "get-64"].map(Workload::named);
    let settings = |nodes| Settings {
        rounds: args.rounds as usize,
        ..Settings::plain(nodes, args.duration, WARM_UP)
    };
    let (cluster, alone) = (settings(3), settings(1));
    let (mut all, mut slow) = (Samples::new(), Samples::new());
    for round in 0..cluster.rounds {
        for shards in &args.shards {
            let side = side(*shards)?;
            let turn = |settings| Turn {
                settings,
                stop,
                disk: Disk::Plain,
                round,
                side: &side,
            };
            let told = into(&mut all, *shards);
            let loads = [lone, puts, per_shard(puts, *shards), gets];
            turn(&cluster).take(&loads, told, &mut Vec::new())?;
            let server = SlowLog::start(*shards, args.slow_writes)?;
            let target = std::slice::from_ref(&server.target);
            turn(&alone).ask(&[puts], target, None, &mut into(&mut slow, *shards))?;
        }
    }
    let interrupted = interruptions(args)?;
    let report = report(args, &all, &slow, &interrupted);
    Ok(report.publish(&args.outputs)?)
}

/// Returns a callback that records samples for this shard count.
fn into(samples: &mut Samples, shards: u16) -> impl FnMut(&'static Workload, Sample) + '_ {
    move |load, sample| {
        let all = samples.entry((shards, load.name)).or_default();
        all.push(sample);
    }
}

/// `load` once for each shard, which keeps the size of a shard's batches.
fn per_shard(load: &Workload, shards: u16) -> &'static Workload {
    Box::leak(Box::new(Workload {
        name: "put-64-per-shard",
        clients: load.clients * usize::from(shards),
        conns: load.conns * usize::from(shards),
        ..*load
    }))
}

fn side(shards: u16) -> Result<Side, String> {
    Ok(Side {
        name: format!("{shards} shards"),
        ..stoa("--shards", None, Some(shards))?
    })
}

/// A server with one log per shard; the first log is on a separate, throttled disk.
struct SlowLog {
    // Must be dropped before the disk it uses.
    target: Target,
    _disk: LoopDisk,
}

impl SlowLog {
    fn start(shards: u16, writes: u32) -> Result<Self, Failure> {
        let disk = LoopDisk::mount(&disk_dir(), SLOW_DISK_MIB)?;
        let launch = Launch {
            throttle: Some(Arc::new(Throttle::new(&disk.path(), writes)?)),
            ..Launch::bound()
        };
        let mut target = Target::prepare_as(Kind::Stoa(shards), &[], launch)?;
        let profile = target.home().join("log-each.toml");
        std::fs::write(&profile, LOG_EACH)?;
        let (cores, profile) = (shards.to_string(), profile.display().to_string());
        target.set_extra(&["--cores", &cores, "--tuning-profile", &profile]);
        // Start once to create the logs.
        target.restart()?;
        target.stop()?;
        disk.take(&target.store_dir().join("wal/lane-00000"))?;
        target.restart()?;
        Ok(Self {
            target,
            _disk: disk,
        })
    }
}

/// Returns the write outage after a leader kill, in ms, by shard count.
fn interruptions(args: &Args) -> Result<BTreeMap<u16, Spread>, Failure> {
    let mut all = BTreeMap::new();
    for shards in &args.shards {
        let silences = fail_over::kills(&Kind::Stoa(*shards), args.fail_overs)?;
        let spread = Spread::of(silences.iter().map(|time| time.as_secs_f64() * 1e3));
        all.insert(*shards, spread.ok_or("the leader was never killed")?);
    }
    Ok(all)
}

fn report(
    args: &Args,
    all: &Samples,
    slow: &Samples,
    interrupted: &BTreeMap<u16, Spread>,
) -> Report {
    let parts = vec![
        Part::Heading("A cluster of three on this machine".to_owned()),
        Part::Table(figures(all)),
        Part::Plot(plot("Server CPU per operation", Figure::ServerCpu, all)),
        Part::Heading(format!(
            "One WAL per shard, one of them limited to {} writes a second",
            args.slow_writes
        )),
        Part::Table(figures(slow)),
        Part::Plot(plot("Puts with one slow WAL", Figure::P99, slow)),
        Part::Heading("Failover after killing the leader".to_owned()),
        Part::Table(Table::new(
            "",
            ["shards", "times", "outage, ms: median", "worst"],
            interrupted.iter().map(|(shards, spread)| {
                let figures = [spread.median, spread.highest].map(number::plain);
                let counts = [shards.to_string(), args.fail_overs.to_string()];
                [counts, figures].concat()
            }),
        )),
    ];
    let figure = |samples: &Samples| -> Vec<_> {
        let one = |((shards, load), samples): (&(u16, &'static str), &Vec<Sample>)| {
            let all = json!(samples);
            json!({ "shards": shards, "load": load, "samples": all })
        };
        samples.iter().map(one).collect()
    };
    Report {
        command: "shards",
        title: "Cost by shard count".to_owned(),
        parts,
        json: json!({
            "cluster": figure(all),
            "slow_log": figure(slow),
            "interruptions_ms": interrupted,
        }),
        ..Report::default()
    }
}

fn median(samples: &[Sample], figure: Figure) -> Option<f64> {
    let spread = Spread::of(samples.iter().filter_map(|sample| figure.of(sample)));
    spread.map(|spread| spread.median)
}

fn figures(samples: &Samples) -> Table {
    const SHOWN: [Figure; 4] = [
        Figure::Throughput,
        Figure::P50,
        Figure::P99,
        Figure::ServerCpu,
    ];
    let columns = ["load", "shards"].into_iter();
    let columns = columns.chain(SHOWN.map(Figure::label));
    let mut rows: Vec<(&str, u16, Vec<String>)> = Vec::new();
    for ((shards, load), samples) in samples {
        let figures = SHOWN.map(|figure| median(samples, figure));
        let figures = figures.map(|figure| figure.map_or("–".to_owned(), number::plain));
        let names = [(*load).to_owned(), shards.to_string()];
        rows.push((load, *shards, [&names[..], &figures[..]].concat()));
    }
    rows.sort();
    Table::new("", columns, rows.into_iter().map(|(_, _, row)| row))
}

/// The medians of a figure, a bar for each number of shards.
fn plot(title: &str, figure: Figure, samples: &Samples) -> Plot {
    let mut groups: BTreeMap<&str, Vec<(String, f64)>> = BTreeMap::new();
    for ((shards, load), samples) in samples {
        let bar = median(samples, figure).map(|median| (format!("{shards} shards"), median));
        groups.entry(load).or_default().extend(bar);
    }
    let named = |(load, bars): (&str, _)| (load.to_owned(), bars);
    Plot::Bars {
        title: title.to_owned(),
        label: figure.label().to_owned(),
        groups: groups.into_iter().map(named).collect(),
    }
}
