//! Measures each tuning profile on a plain and a throttled disk and prints the tables.

use std::collections::BTreeMap;
use std::time::Duration;

use loadgen::progress::Stop;
use loadgen::span;
use tuning::Profile;

use crate::side_by_side::args::stoa;
use crate::side_by_side::results::{Sample, Spread};
use crate::side_by_side::run::{Early, Settings, Side, Turn, check_disks};
use crate::side_by_side::workload::{Disk, Figure, Workload, chosen};

const LOADS: [&str; 3] = ["put-1", "put-64", "put-512"];

/// Measures Stoa with each tuning profile on a plain and a throttled disk.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Number of rounds per profile, each on fresh data
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Measured time of each load in each round
    #[arg(long, default_value = "3s", value_parser = span::parse)]
    duration: Duration,
    /// Unmeasured warm-up before each load
    #[arg(long, default_value = "1s", value_parser = span::parse)]
    warm_up: Duration,
    /// Kinds of disk, separated by commas
    #[arg(long, value_delimiter = ',', default_value = "plain,throttled")]
    disk: Vec<Disk>,
    /// Write IOPS limit of the throttled disk
    #[arg(long, default_value_t = 150, value_parser = clap::value_parser!(u32).range(1..))]
    throttle: u32,
    /// Profiles: names, or files with a slash or ending in .toml [default: all built-in ones]
    #[arg(long, value_delimiter = ',')]
    profile: Vec<String>,
    /// Number of Stoa shards [default: Stoa's own]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    shards: Option<u16>,
}

/// One sample per round, keyed by disk kind, load and profile index.
type Samples = BTreeMap<(Disk, &'static str, usize), Vec<Sample>>;

pub fn run(args: &Args) -> Result<String, String> {
    let settings = Settings {
        rounds: args.rounds as usize,
        throttle: args.throttle,
        ..Settings::plain(1, args.duration, args.warm_up)
    };
    let sides = sides(args)?;
    let only = LOADS.map(str::to_owned);
    let stop = Stop::listen().map_err(|e| format!("cannot install signal handlers: {e}"))?;
    let (mut samples, mut lives) = (Samples::new(), Vec::new());
    check_disks(&settings, args.disk.iter().copied())?;
    for disk in args.disk.iter().copied() {
        let loads = chosen(disk, &only);
        for round in 0..settings.rounds {
            // Interleave the profiles so that machine noise affects all of them equally.
            for (profile, side) in sides.iter().enumerate() {
                let turn = Turn {
                    settings: &settings,
                    stop,
                    disk,
                    round,
                    side,
                };
                let told = |load: &Workload, sample| {
                    let at = (disk, load.name, profile);
                    samples.entry(at).or_default().push(sample);
                };
                match turn.take(&loads, told, &mut lives) {
                    Ok(()) => {}
                    Err(Early::Stopped) => return Ok(tables(&sides, &samples)),
                    Err(Early::Failed(why)) => return Err(why),
                }
            }
        }
    }
    Ok(tables(&sides, &samples))
}

fn sides(args: &Args) -> Result<Vec<Side>, String> {
    let mut names = args.profile.clone();
    if names.is_empty() {
        names = Profile::built_in_names().map(str::to_owned).collect();
    }
    let plain = stoa("--stoa", None, args.shards)?;
    let of = |name: String| {
        let profile = Profile::load(&name).map_err(|e| e.to_string())?;
        Ok(Side {
            name: profile.name,
            extra: vec!["--tuning-profile".to_owned(), name],
            ..plain.clone()
        })
    };
    names.into_iter().map(of).collect()
}

/// A table for each kind of disk, as Markdown: a row for each profile, medians of the rounds.
fn tables(sides: &[Side], samples: &Samples) -> String {
    let mut text = String::new();
    let mut disks: Vec<Disk> = samples.keys().map(|(disk, ..)| *disk).collect();
    disks.dedup();
    for disk in disks {
        text += &format!("\n{}\n\n| profile |", disk.title());
        for load in LOADS {
            text += &format!(" {load} per second | p50 us | p99 us | CPU us |");
        }
        text += &format!("\n|---|{}\n", "---|".repeat(LOADS.len() * 4));
        for (profile, side) in sides.iter().enumerate() {
            text += &format!("| `{}` |", side.name);
            for load in LOADS {
                let of_load = samples.get(&(disk, load, profile));
                text += &figures(of_load.map_or(&[], Vec::as_slice));
            }
            text.push('\n');
        }
    }
    text
}

fn figures(samples: &[Sample]) -> String {
    let figures = [
        Figure::Throughput,
        Figure::P50,
        Figure::P99,
        Figure::ServerCpu,
    ];
    let one = |figure: Figure| {
        let spread = Spread::of(samples.iter().filter_map(|sample| figure.of(sample)));
        match spread {
            Some(spread) if figure == Figure::ServerCpu => format!(" {:.1} |", spread.median),
            Some(spread) => format!(" {:.0} |", spread.median),
            None => " |".to_owned(),
        }
    };
    figures.map(one).concat()
}
