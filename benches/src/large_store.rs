//! Fills Stoa and etcd with the same keys, and measures what depends on the size of the store:
//! memory, disk, a restart, reads that miss the cache, and a watch beside large ranges.

pub mod loads;

use std::fs;
use std::time::{Duration, Instant};

use clap::value_parser;
use loadgen::report::Table;
use testkit::client::run as wait;
use testkit::target::{Kind, Launch, Target};

use self::loads::Keys;
use crate::side_by_side::results::Spread;
use crate::{Failure, cache_bytes, disk_bytes, markdown};

/// Measures memory, disk, restarts and uncached reads of a large store, and prints Markdown.
#[derive(clap::Args)]
pub struct Args {
    /// Number of rounds, each on fresh data
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Measured time of each load
    #[arg(long, default_value = "2s", value_parser = crate::measured_time)]
    duration: Duration,
    /// Number of keys
    #[arg(long, default_value_t = 500_000, value_parser = value_parser!(u64).range(1..=1 << 32))]
    keys: u64,
    /// Value size, in bytes
    #[arg(long, default_value_t = 256, value_parser = value_parser!(u32).range(1..=8192))]
    value_size: u32,
    /// Stoa's --page-cache-bytes; the default holds an eighth of the default store
    #[arg(long, default_value_t = 22 << 20)]
    page_cache_bytes: u64,
    /// Leaves out etcd
    #[arg(long)]
    stoa_only: bool,
}

/// What one round measured, with labels.
pub type Figures = Vec<(String, f64)>;

pub fn run(args: &Args) -> Result<(), Failure> {
    compare(args.rounds, args.stoa_only, |kind| {
        measure(args, kind.clone())
    })
}

/// Measures Stoa and etcd in turns, `count` times each, and prints the table.
pub fn compare(
    count: u32,
    stoa_only: bool,
    measure: impl Fn(&Kind) -> Result<Figures, Failure>,
) -> Result<(), Failure> {
    let mut sides = vec![("stoa".to_owned(), Kind::StoaByDefault, Vec::new())];
    if !stoa_only {
        let etcd = crate::find_etcd()?;
        let name = format!("etcd {}", etcd.version);
        sides.push((name, Kind::EtcdAt(etcd.path), Vec::new()));
    }
    for round in 1..=count {
        for (name, kind, rounds) in &mut sides {
            eprintln!("round {round} of {count}: {name}");
            rounds.push(measure(kind)?);
        }
    }
    let first = &sides[0].2[0];
    let row = |at: usize| {
        let of = |side: usize| sides[side].2.iter().map(move |round| round[at].1);
        let mut spreads: Vec<_> = (0..sides.len()).map(|side| Spread::of(of(side))).collect();
        if !stoa_only {
            spreads.push(Spread::of(of(0).zip(of(1)).map(|(own, etcd)| own / etcd)));
        }
        let cells = spreads.into_iter().map(markdown::spread);
        [vec![first[at].0.clone()], cells.collect()].concat()
    };
    let names = sides.iter().map(|side| side.0.as_str());
    let ratio = (!stoa_only).then_some("ratio");
    let columns = std::iter::once("figure").chain(names).chain(ratio);
    let table = Table::new("", columns, (0..first.len()).map(row));
    print!("{}", markdown::table(&table));
    Ok(())
}

fn measure(args: &Args, kind: Kind) -> Result<Figures, Failure> {
    let cache = format!("--page-cache-bytes={}", args.page_cache_bytes);
    let flags = match kind {
        Kind::StoaByDefault => vec!["--quota-backend-bytes=-1", &cache],
        _ => vec!["--quota-backend-bytes=-1"],
    };
    let mut target = Target::prepare_as(kind, &flags, Launch::bound())?;
    target.restart()?;
    let (addr, time) = (target.addr(), args.duration);
    let keys = Keys::new(args.keys, args.value_size);
    let disk_mb = |target: &Target| disk_bytes(&target.data_dir()).map(|it| it as f64 / 1e6);
    let mut round = Figures::new();
    let mut note = |label: &str, figure| round.push((label.to_owned(), figure));
    // Stoa prepares its spare WAL segments in the background, here and after the fill.
    std::thread::sleep(time);
    note("disk when empty, MB", disk_mb(&target)?);
    note("puts a second when empty", keys.put_rate(addr, time)?);
    // Those puts must not count towards the size.
    target.kill();
    fs::remove_dir_all(target.data_dir())?;
    target.restart()?;
    keys.fill(addr)?;
    std::thread::sleep(time);
    note("disk when filled, MB", disk_mb(&target)?);
    let rss_bytes = target.process().usage()?.rss_bytes;
    note("resident memory when filled, MB", rss_bytes as f64 / 1e6);
    note("of it cache, MB", cache_bytes(&target)? as f64 / 1e6);
    target.stop()?;
    let began = Instant::now();
    target.restart()?;
    note("restart, ms", millis(began.elapsed()));
    note(
        "first HashKV after that, ms",
        millis(wait(loads::hash_time(addr))?),
    );
    note("gets of random keys a second", keys.get_rate(addr, time)?);
    note(
        "worst delay of a watch beside large ranges, ms",
        millis(keys.watch_delay(addr, time)?),
    );
    note("puts a second when filled", keys.put_rate(addr, time)?);
    Ok(round)
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}
