//! A migration from etcd under steady writes: how long they pause, and what the commands need.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use clap::value_parser;
use loadgen::report::Table;
use testkit::client::{Client, run as wait};
use testkit::process::peak_of;
use testkit::target::{Kind, Launch, Target};
use tests::migration::{Migration, wait_following};
use tokio::task::JoinSet;

use crate::large_store::loads::Keys;
use crate::{Failure, markdown};

const VALUE_BYTES: u32 = 1024;
const QUOTA: [&str; 1] = ["--quota-backend-bytes=68719476736"];

/// Migrates a filled etcd to Stoa while a client writes.
#[derive(clap::Args)]
pub struct Args {
    /// Size of the values in etcd beforehand, in MiB
    #[arg(long, default_value_t = 1024, value_parser = value_parser!(u64).range(1..=16384))]
    mib: u64,
    /// Puts a second
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// Number of Stoa's members
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u8).range(1..=7))]
    members: u8,
}

pub fn run(args: &Args) -> Result<(), Failure> {
    let (etcd, launch) = (Kind::EtcdAt(crate::find_etcd()?.path), Launch::bound());
    let mut migration = Migration {
        etcd: Target::cluster_as(&etcd, 1, &QUOTA, &launch)?,
        stoa: Target::prepare_cluster_as(
            &Kind::StoaByDefault,
            args.members.into(),
            &QUOTA,
            &launch,
        )?,
        flags: Vec::new(),
    };
    let (from, to) = (migration.etcd[0].addr(), migration.stoa[0].addr());
    Keys::new((args.mib << 20) / u64::from(VALUE_BYTES), VALUE_BYTES).fill(from)?;
    let has_failed = AtomicBool::new(false);
    let (steps, writes) = std::thread::scope(|scope| {
        let writes = scope
            .spawn(|| wait(write(from, to, args.rate, &has_failed)).map_err(|it| it.to_string()));
        let steps = migrate(&mut migration);
        has_failed.store(steps.is_err(), Relaxed);
        (
            steps,
            writes
                .join()
                .unwrap_or(Err("the writer panicked".to_owned())),
        )
    });
    let rows = steps?
        .into_iter()
        .chain(writes?)
        .map(|(name, it)| vec![name.to_owned(), format!("{it:.2}")]);
    print!(
        "{}",
        markdown::table(&Table::new("", ["figure", "value"], rows))
    );
    Ok(())
}

type Figures = Vec<(&'static str, f64)>;

fn migrate(migration: &mut Migration) -> Result<Figures, Failure> {
    let (mut figures, mut begun) = (Vec::new(), Instant::now());
    let mut lap = |name| {
        figures.push((
            name,
            std::mem::replace(&mut begun, Instant::now())
                .elapsed()
                .as_secs_f64(),
        ))
    };
    let mut start = migration.start()?;
    lap("snapshot, s");
    migration.restore(&[])?;
    lap("restores and start, s");
    wait_following(&mut start)?;
    lap("catching up and verifying, s");
    let (mut cut, mut peaks) = (migration.spawn(&["cut"])?, [0, 0]);
    while cut.try_wait()?.is_none() {
        for (peak, pid) in peaks.iter_mut().zip([start.pid(), cut.pid()]) {
            *peak = peak_of(pid).unwrap_or(0).max(*peak);
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    if !cut.wait_exit(Duration::ZERO)?.success() {
        return Err(cut.log_text().into());
    }
    lap("the whole cut, s");
    let mib = peaks.map(|bytes| bytes as f64 / f64::from(1 << 20));
    figures.extend(
        ["peak memory of start, MiB", "peak memory of cut, MiB"]
            .into_iter()
            .zip(mib),
    );
    Ok(figures)
}

/// Writes to etcd until it refuses, and then to Stoa until it accepts.
async fn write(
    from: SocketAddr,
    to: SocketAddr,
    rate: u32,
    has_failed: &AtomicBool,
) -> Result<Figures, Failure> {
    let etcd = Client::connect(from).await?;
    let mut due = tokio::time::interval(Duration::from_secs(1) / rate);
    let (mut puts, begun) = (JoinSet::new(), Instant::now());
    let (mut last, mut acknowledged, mut is_refused) = (begun, 0, false);
    let mut failures = BTreeMap::new();
    while !(is_refused && puts.is_empty() || has_failed.load(Relaxed)) {
        due.tick().await;
        let (etcd, key) = (etcd.clone(), format!("/put/{}", rand::random::<u64>()));
        if !is_refused {
            puts.spawn(async move { etcd.put_pair(key, [b'v'; VALUE_BYTES as usize]).await });
        }
        while let Some(done) = puts.try_join_next() {
            match done? {
                Ok(_) => (last, acknowledged) = (Instant::now(), acknowledged + 1),
                Err(status) => {
                    is_refused |= status.message.contains("corrupt");
                    *failures.entry(status.message).or_insert(0) += 1;
                }
            }
        }
    }
    eprintln!("puts that etcd failed: {failures:?}");
    let stoa = Client::connect(to).await?;
    while stoa.put_pair("first", "v").await.is_err() && !has_failed.load(Relaxed) {
        due.tick().await;
    }
    Ok(vec![
        (
            "puts a second that etcd took",
            f64::from(acknowledged) / (last - begun).as_secs_f64(),
        ),
        (
            "from etcd's last write to Stoa's first, s",
            last.elapsed().as_secs_f64(),
        ),
    ])
}
