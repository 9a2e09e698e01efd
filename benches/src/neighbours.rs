//! What a small steady client feels of each thing that another client or a member can do at scale.
//! All servers stay up and take turns at each neighbour, so that noise affects them alike. A
//! virtual machine's speed can halve within a minute, so compare builds with many short `--turns`
//! and eight or more `--rounds`.

pub mod canary;
mod neighbour;
pub mod pods;
mod side;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ValueEnum, value_parser};
use loadgen::report::{Table, number};
use loadgen::span;
use testkit::target::Kind;

use crate::cpus::Cpus;
use crate::side_by_side::results::Spread;
use crate::{Failure, markdown, wait};
use canary::{CALLS, Canary, Latencies};
use neighbour::Neighbour;
use side::Side;

/// Times a small client's puts, gets, renewals and events, and 500 heartbeats a second on another
/// connection, beside lists, floods and upkeep.
#[derive(clap::Args)]
pub struct Args {
    /// Cluster sizes, separated by commas. A lone member has a CPU to itself. In a larger cluster,
    /// the clients use a follower
    #[arg(long, value_delimiter = ',', default_value = "1,3")]
    #[arg(value_parser = value_parser!(u8).range(1..=7))]
    members: Vec<u8>,
    /// Neighbours, separated by commas [default: all]
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Neighbour>,
    /// Number of pods of 2,500 bytes in the store
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u32).range(1..=10_000_000))]
    pods: u32,
    /// How long a neighbour runs, unless it makes a single call
    #[arg(long, default_value = "3s", value_parser = crate::measured_time)]
    duration: Duration,
    /// Number of rounds, each on fresh servers
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Turns of each server at a neighbour in one round. Many short turns even out a noisy machine
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..=1000))]
    turns: u32,
    /// Another build of Stoa to compare with; may be repeated
    #[arg(long)]
    before: Vec<PathBuf>,
    /// Leaves etcd out
    #[arg(long)]
    no_etcd: bool,
    /// Round trip between members, such as 20ms, added by a relay in front of each
    #[arg(long, value_parser = span::parse)]
    distance: Option<Duration>,
    /// Reads and writes a second that each member's disk allows, once the store is filled
    #[arg(long, value_parser = value_parser!(u32).range(1..))]
    iops: Option<u32>,
    /// Gives the clients' member an eighth of a CPU while a neighbour runs. Needs root
    #[arg(long)]
    slow_cpu: bool,
    /// Leaves the heartbeats out
    #[arg(long)]
    no_heartbeats: bool,
    /// A flag for Stoa, such as --stoa-flag=--scrub-interval=1s; may be repeated
    #[arg(long, allow_hyphen_values = true)]
    stoa_flag: Vec<String>,
}

/// A name, a kind and a program.
type Server = (String, Kind, Option<PathBuf>);

/// All rounds of one server beside one neighbour.
#[derive(Default)]
struct Cell {
    latencies: Latencies,
    rates: Vec<f64>,
    /// The median of the small client's puts in each turn.
    put_medians_ms: Vec<f64>,
    /// The members' CPU time, as a share of one CPU.
    loads: Vec<f64>,
}

pub fn run(args: &Args) -> Result<(), Failure> {
    let mut servers: Vec<Server> = vec![("stoa".to_owned(), Kind::StoaByDefault, None)];
    for program in &args.before {
        let name = match args.before.len() {
            1 => "before".to_owned(),
            _ => program.display().to_string(),
        };
        servers.push((name, Kind::StoaByDefault, Some(program.clone())));
    }
    if !args.no_etcd {
        let [_, (name, kind)] = crate::fail_over::sides()?;
        servers.push((name, kind, None));
    }
    let cpus = Cpus::available()?;
    for &members in &args.members {
        let is_chosen = |it: &Neighbour| {
            (args.only.is_empty() || args.only.contains(it))
                && (*it != Neighbour::Return || members >= 3)
        };
        let mut cells = BTreeMap::<_, Cell>::new();
        for round in 0..args.rounds as usize {
            let start = |server| Side::start(args, server, members.into(), &cpus);
            let mut sides = Result::<Vec<_>, _>::from_iter(servers.iter().map(start))?;
            for neighbour in Neighbour::value_variants()
                .iter()
                .copied()
                .filter(is_chosen)
            {
                eprintln!(
                    "round {} of {}: {}",
                    round + 1,
                    args.rounds,
                    neighbour.describe().0
                );
                let turns = if neighbour.repeats() { args.turns } else { 1 };
                for at in (round..).take(turns as usize * servers.len()) {
                    let at = at % servers.len();
                    let cell = cells.entry((neighbour, at)).or_default();
                    measure(args, &mut sides[at], neighbour, cell)
                        .map_err(|why| format!("{}: {why}", servers[at].0))?;
                }
            }
        }
        println!("Members: {members}. The small client's p50 and p99, in ms.\n");
        print!("{}", markdown::table(&table(&servers, &cells)));
    }
    Ok(())
}

fn measure(
    args: &Args,
    side: &mut Side,
    neighbour: Neighbour,
    cell: &mut Cell,
) -> Result<(), Failure> {
    let options = side.options();
    wait(neighbour.prepare(args, side))?;
    let canary = Canary::start(options, !args.no_heartbeats);
    side.slow_cpu(true)?;
    let (began, cpu_ns) = (std::time::Instant::now(), side.cpu_ns());
    let done = wait(neighbour.run(args, side));
    let took = began.elapsed().as_secs_f64();
    cell.loads
        .push(side.cpu_ns().saturating_sub(cpu_ns) as f64 / 1e9 / took);
    side.slow_cpu(false)?;
    let latencies = canary.stop()?;
    let [put, ..] = latencies.percentiles_ms();
    cell.put_medians_ms.extend(put.map(|[p50, _]| p50));
    cell.latencies.add(latencies);
    cell.rates.push(done? / took);
    side.wait_until_quiet();
    Ok(())
}

fn table(servers: &[Server], cells: &BTreeMap<(Neighbour, usize), Cell>) -> Table {
    let median = |all: &[f64]| Spread::of(all.to_vec()).map_or(0.0, |it| it.median);
    let row = |(&(neighbour, at), cell): (&(Neighbour, usize), &Cell)| {
        let (name, unit) = neighbour.describe();
        let mut row = vec![name.to_owned(), servers[at].0.clone()];
        let failures = cell.latencies.failures.to_string();
        row.extend(
            cell.latencies
                .percentiles_ms()
                .map(|it| it.map_or_else(String::new, |[p50, p99]| format!("{p50:.1}, {p99:.1}"))),
        );
        let done = unit.map(|unit| format!("{} {unit}/s", number::plain(median(&cell.rates))));
        let stoa = &cells[&(neighbour, 0)];
        let ratio = (at > 0 && unit.is_some()).then(|| paired_ratio(&stoa.rates, &cell.rates));
        let of_puts = (at > 0).then(|| paired_ratio(&stoa.put_medians_ms, &cell.put_medians_ms));
        row.extend([
            failures,
            of_puts.unwrap_or_default(),
            done.unwrap_or_default(),
            ratio.unwrap_or_default(),
            format!("{:.2}", median(&cell.loads)),
        ]);
        row
    };
    let [put, get, renewal, event, heartbeat] = CALLS;
    let columns = [
        "neighbour",
        "server",
        put,
        get,
        renewal,
        event,
        heartbeat,
        "failed",
        "times the put's p50 with Stoa",
        "the neighbour got",
        "times that with Stoa",
        "CPUs",
    ];
    Table::new("", columns, cells.iter().map(row))
}

/// The geometric mean of the ratios of figures that were taken in the same turn, and its standard
/// error. A machine's speed may drift by more than two servers differ.
fn paired_ratio(figures: &[f64], others: &[f64]) -> String {
    let logs = Vec::from_iter(figures.iter().zip(others).map(|(a, b)| (a / b).ln()));
    let count = logs.len() as f64;
    let mean = logs.iter().sum::<f64>() / count;
    let squares: f64 = logs.iter().map(|it| (it - mean).powi(2)).sum();
    let (ratio, error) = (mean.exp(), (squares / (count - 1.0) / count).sqrt());
    match logs.len() {
        1 => format!("{ratio:.2}"),
        _ => format!("{ratio:.2} ± {:.2}", ratio * error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratio_of_rates_leaves_out_the_drift_of_the_machine() {
        assert_eq!(
            paired_ratio(&[90.0, 900.0], &[100.0, 1000.0]),
            "0.90 ± 0.00"
        );
        assert_eq!(paired_ratio(&[200.0, 50.0], &[100.0, 100.0]), "1.00 ± 0.69");
        assert_eq!(paired_ratio(&[300.0], &[100.0]), "3.00");
    }
}
