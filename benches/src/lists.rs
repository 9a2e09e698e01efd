//! What lists cost a member whose pods were written and updated in no order, and what that layout
//! costs those who read by revision.

use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use clap::value_parser;
use loadgen::client::calls::{self, paths};
use loadgen::client::{Channel, frame};
use testkit::cgroup::Cgroup;
use testkit::client::pb;
use testkit::process::peak_of;
use testkit::target::{Kind, Launch, Target, disk_dir};
use testkit::throttle::Throttle;

use crate::large_store::{Figures, compare};
use crate::neighbours::canary::Canary;
use crate::neighbours::pods;
use crate::side_by_side::tls::Tls;
use crate::{Failure, NO_QUOTA, io_mb, wait};

const PAGE_KEYS: u32 = 10_000;

/// Such a throttle only counts.
const UNRATIONED_IOPS: u32 = 10_000_000;

/// Measures lists of a disorderly store over TLS, and prints Markdown. Needs root and cgroup v1.
#[derive(clap::Args)]
pub struct Args {
    /// Number of pods
    #[arg(long, default_value_t = 300_000, value_parser = value_parser!(u32).range(1..))]
    pods: u32,
    /// Size of a pod
    #[arg(long, default_value_t = 2500, value_parser = value_parser!(u32).range(1..=30_000))]
    pod_bytes: u32,
    /// How often some pods are updated, and the history before that is compacted
    #[arg(long, default_value_t = 4)]
    compactions: u32,
    /// The pods that are updated each time
    #[arg(long, default_value_t = 25, value_parser = value_parser!(u32).range(0..=100))]
    updated_percent: u32,
    /// The member's memory limit
    #[arg(long, default_value_t = 2048)]
    memory_mib: u32,
    /// Stoa's --page-cache-bytes, in MiB
    #[arg(long)]
    cache_mib: Option<u32>,
    /// Reads a second, and as many writes, that the disk allows once the store is filled
    #[arg(long, value_parser = value_parser!(u32).range(1..))]
    iops: Option<u32>,
    /// Times the puts of a small steady client beside each step; its CPU time counts too
    #[arg(long)]
    steady: bool,
    /// Number of rounds, each on fresh data
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Leaves out etcd
    #[arg(long)]
    stoa_only: bool,
}

impl Args {
    fn updated_pods(&self) -> usize {
        self.pods as usize * self.updated_percent as usize / 100
    }
}

pub fn run(args: &Args) -> Result<(), Failure> {
    compare(args.rounds, args.stoa_only, |kind| measure(args, kind))
}

fn measure(args: &Args, kind: &Kind) -> Result<Figures, Failure> {
    // The cgroups must outlive the member.
    let (limit, disk) = (
        Cgroup::new(args.memory_mib.into())?,
        Throttle::of_both(&disk_dir(), args.iops.unwrap_or(UNRATIONED_IOPS))?,
    );
    let cache = args
        .cache_mib
        .map(|it| format!("--page-cache-bytes={}", u64::from(it) << 20));
    let mut flags = vec![NO_QUOTA];
    if matches!(kind, Kind::StoaByDefault) {
        flags.extend(
            ["--shards=8", "--scrub-rate=0"]
                .into_iter()
                .chain(cache.as_deref()),
        );
    }
    let (mut members, tls) = Tls::prepare(kind, 1, &flags, Launch::bound())?;
    members[0].confine(limit.dir());
    Target::restart_all(&mut members)?;
    let (member, options) = (&members[0], tls.options(&[0]));
    let pid = member.process().pid();
    let start_canary = || args.steady.then(|| Canary::start(options.clone(), false));
    let canary = start_canary();
    let compacted = wait(async { age(args, &Channel::connect(&options, 0).await?, member).await })?;
    let mut figures = vec![
        ("MB written".to_owned(), io_mb(pid, |it| it.write_bytes)?),
        ("CPU for that, s".to_owned(), cpu_s(member)?),
    ];
    figures.extend(felt("writes and compactions", canary)?);
    disk.slow(pid)?;
    for (name, read) in [
        ("first list", Read::Stream),
        ("streamed list", Read::Stream),
        ("paged list", Read::Pages),
        ("snapshot", Read::Snapshot),
        ("hash", Read::Hash),
        ("watch of the history", Read::Watch(compacted)),
    ] {
        let (canary, began) = (start_canary(), Instant::now());
        let now = || {
            Ok::<_, Failure>([
                began.elapsed().as_secs_f64(),
                cpu_s(member)?,
                disk.reads()? as f64,
                io_mb(pid, |it| it.read_bytes)?,
            ])
        };
        let before = now()?;
        wait(async { read.run(args, &Channel::connect(&options, 0).await?).await })?;
        let spent = now()?
            .into_iter()
            .zip(before)
            .map(|(now, before)| now - before);
        figures.extend(
            ["s", "CPU, s", "device reads", "MB read"]
                .map(|unit| format!("{name}: {unit}"))
                .into_iter()
                .zip(spent),
        );
        figures.extend(felt(name, canary)?);
    }
    figures.push(("peak memory, MB".to_owned(), peak_of(pid)? as f64 / 1e6));
    members[0].kill();
    let began = Instant::now();
    members[0].restart()?;
    figures.push((
        "start after a kill, s".to_owned(),
        began.elapsed().as_secs_f64(),
    ));
    Ok(figures)
}

/// Stops the steady client, and returns what it has felt of `step`.
fn felt(step: &str, canary: Option<Canary>) -> Result<Figures, Failure> {
    let Some(canary) = canary else {
        return Ok(Figures::new());
    };
    let latencies = canary.stop()?;
    let failures = latencies.failures as f64;
    let [p50, p99] = latencies.percentiles_ms()[0].ok_or("the small client sent no put")?;
    let figures = [
        ("a put's p50, ms", p50),
        ("a put's p99, ms", p99),
        ("failed calls", failures),
    ];
    Ok(figures
        .map(|(name, figure)| (format!("{step}: {name}"), figure))
        .into())
}

/// Returns the revision of the last compaction.
async fn age(args: &Args, channel: &Channel, member: &Target) -> Result<i64, Failure> {
    let value = Bytes::from(vec![b'p'; args.pod_bytes as usize]);
    let put = |pod| calls::put(pods::key(pod), value.clone());
    pods::write(channel, args.pods, put).await?;
    let (all, mut revision) = (args.pods as usize, newest(channel).await?);
    for _ in 0..args.compactions {
        revision = newest(channel).await?;
        let chosen = rand::seq::index::sample(&mut rand::rng(), all, args.updated_pods());
        pods::write(channel, chosen.len() as u32, |at| {
            put(chosen.index(at as usize) as u32)
        })
        .await?;
        channel
            .compact(&pb::CompactionRequest {
                revision,
                physical: true,
            })
            .await?;
        wait_until_quiet(args, member).await?;
    }
    wait_until_quiet(args, member).await?;
    Ok(revision)
}

#[derive(Clone, Copy)]
enum Read {
    Stream,
    Pages,
    Snapshot,
    Hash,
    Watch(i64),
}

impl Read {
    async fn run(self, args: &Args, channel: &Channel) -> Result<(), Failure> {
        let range = |first, limit| frame(&mut BytesMut::new(), &pods::range(first, limit));
        let (empty, mut bytes) = (frame(&mut BytesMut::new(), &()), 0);
        match self {
            Self::Stream => bytes = channel.count(paths::RANGE_STREAM, range(0, 0)).await?,
            Self::Pages => {
                for first in (0..args.pods).step_by(PAGE_KEYS as usize) {
                    bytes += channel.count(paths::RANGE, range(first, PAGE_KEYS)).await?;
                }
            }
            Self::Snapshot => {
                bytes = channel
                    .count("/etcdserverpb.Maintenance/Snapshot", empty)
                    .await?
            }
            Self::Hash => {
                return Ok(channel
                    .count("/etcdserverpb.Maintenance/HashKV", empty)
                    .await
                    .map(drop)?);
            }
            Self::Watch(_) if args.compactions == 0 => return Ok(()),
            Self::Watch(after) => return watch(channel, after, args.updated_pods()).await,
        }
        match bytes < args.pods as usize * args.pod_bytes as usize {
            true => Err("a response lacks pods".into()),
            false => Ok(()),
        }
    }
}

async fn watch(channel: &Channel, after: i64, events: usize) -> Result<(), Failure> {
    let (pb::RangeRequest { key, range_end, .. }, mut seen) = (pods::range(0, 0), 0);
    let mut stream = channel.watch(pb::WatchCreateRequest {
        key,
        range_end,
        start_revision: after + 1,
        ..Default::default()
    })?;
    while seen < events {
        let response = stream
            .next()
            .await?
            .filter(|it| !it.canceled)
            .ok_or("the watch has ended")?;
        seen += response.events.len();
    }
    Ok(())
}

async fn newest(channel: &Channel) -> Result<i64, Failure> {
    Ok(channel
        .range(&calls::read("none"))
        .await?
        .header
        .unwrap_or_default()
        .revision)
}

/// Lets the upkeep end.
async fn wait_until_quiet(args: &Args, member: &Target) -> Result<(), Failure> {
    // The steady client keeps the CPU from resting, but writes little.
    let (pid, quiet) = (member.process().pid(), if args.steady { 5.0 } else { 0.03 });
    let work = || match args.steady {
        true => io_mb(pid, |it| it.write_bytes),
        false => cpu_s(member),
    };
    loop {
        let before = work()?;
        tokio::time::sleep(Duration::from_secs(1)).await;
        if work()? - before < quiet {
            return Ok(());
        }
    }
}

fn cpu_s(member: &Target) -> Result<f64, Failure> {
    Ok(member.process().usage()?.cpu_ns as f64 / 1e9)
}
