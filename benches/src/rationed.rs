//! Times a restart with a relist, and a member's catch-up, on disks that ration their I/Os, as
//! spinning disks and cloud volumes do. Each member has a ration of its own.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::value_parser;
use futures::{StreamExt, TryStreamExt, stream};
use loadgen::client::{Status, calls};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};
use rustix::fs::{Advice, fadvise};
use testkit::client::{Client, pb};
use testkit::target::{Kind, Launch, Target, disk_dir};
use testkit::throttle::Throttle;

use crate::NO_QUOTA;
use crate::large_store::{Figures, compare};
use crate::{Failure, connect, wait};

const VALUE_BYTES: usize = 2500;
const PAGE_KEYS: i64 = 10_000;
const PUTS_IN_FLIGHT: usize = 128;
const TIMEOUT: Duration = Duration::from_secs(600);

/// Measures a cold restart, a relist and a catch-up on rationed disks, and prints Markdown. Needs
/// root.
#[derive(clap::Args)]
pub struct Args {
    /// The rations to try: reads a second, and as many writes
    #[arg(long, value_delimiter = ',', default_value = "150,3000")]
    #[arg(value_parser = value_parser!(u32).range(1..))]
    iops: Vec<u32>,
    /// Number of rounds, each on fresh data
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Number of values of 2,500 bytes
    #[arg(long, default_value_t = 60_000, value_parser = value_parser!(u32).range(1..))]
    keys: u32,
    /// Stoa's shards
    #[arg(long, default_value_t = 8, value_parser = value_parser!(u16).range(1..))]
    shards: u16,
    /// Leaves out etcd
    #[arg(long)]
    stoa_only: bool,
}

pub fn run(args: &Args) -> Result<(), Failure> {
    compare(args.rounds, args.stoa_only, |kind| {
        let mut figures = Figures::new();
        for iops in &args.iops {
            figures.extend(relist(args, kind, *iops)?);
            figures.extend(catch_up(args, kind, *iops)?);
        }
        Ok(figures)
    })
}

fn relist(args: &Args, kind: &Kind, iops: u32) -> Result<Figures, Failure> {
    let disks = Disks::new(1, iops)?;
    let mut member = start(args, kind, 1)?.remove(0);
    wait(fill(&member, args.keys))?;
    disks.ration(std::slice::from_mut(&mut member))?;
    let warm = disks.time("list after the writes", || wait(list(&member, args.keys)))?;
    member.stop()?;
    evict(&member.data_dir())?;
    let cold = disks.time("restart and list", || {
        member.restart()?;
        wait(list(&member, args.keys))
    })?;
    Ok([warm, cold].concat())
}

/// A follower misses all the writes. The others keep what they have cached.
fn catch_up(args: &Args, kind: &Kind, iops: u32) -> Result<Figures, Failure> {
    let disks = Disks::new(3, iops)?;
    let mut members = start(args, kind, 3)?;
    let leader = wait(Target::leader(&members));
    let behind = (leader + 1) % 3;
    members[behind].stop()?;
    wait(fill(&members[leader], args.keys))?;
    evict(&members[behind].data_dir())?;
    disks.ration(&mut members)?;
    disks.time("catch-up", || {
        let began = Instant::now();
        members[behind].restart()?;
        while let Err(why) = wait(read_one(&members[behind])) {
            if began.elapsed() > TIMEOUT {
                return Err(why);
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    })
}

/// A throttle for each member. They must outlive the members.
pub struct Disks {
    throttles: Vec<Throttle>,
    iops: u32,
}

impl Disks {
    pub fn new(count: usize, iops: u32) -> Result<Disks, String> {
        let throttles = (0..count).map(|_| Throttle::of_both(&disk_dir(), iops));
        let throttles = throttles.collect::<Result<Vec<_>, String>>()?;
        Ok(Disks { throttles, iops })
    }

    /// Throttles the members from now on, and in their later starts.
    pub fn ration(&self, members: &mut [Target]) -> io::Result<()> {
        for (member, throttle) in members.iter_mut().zip(&self.throttles) {
            member.confine(throttle.group());
            if member.is_running() {
                throttle.slow(member.process().pid())?;
            }
        }
        Ok(())
    }

    fn time(
        &self,
        what: &str,
        work: impl FnOnce() -> Result<(), Failure>,
    ) -> Result<Figures, Failure> {
        let (before, began) = (self.reads()?, Instant::now());
        work()?;
        let (seconds, reads) = (began.elapsed().as_secs_f64(), self.reads()? - before);
        let what = format!("{} I/Os a second: {what}", self.iops);
        eprintln!("{what}: {seconds:.2} s, {reads} reads");
        Ok(vec![
            (format!("{what}, s"), seconds),
            (format!("{what}, device reads"), reads as f64),
        ])
    }

    fn reads(&self) -> io::Result<u64> {
        self.throttles.iter().map(Throttle::reads).sum()
    }
}

fn start(args: &Args, kind: &Kind, count: usize) -> io::Result<Vec<Target>> {
    let shards = format!("--shards={}", args.shards);
    let flags = match kind {
        Kind::StoaByDefault => vec![NO_QUOTA, &shards],
        _ => vec![NO_QUOTA],
    };
    let launch = Launch {
        limit: TIMEOUT,
        ..Launch::bound()
    };
    Target::cluster_as(kind, count, &flags, &launch)
}

fn key(number: u32) -> Bytes {
    format!("/registry/pods/{number:010}").into()
}

/// Writes in random order, so that neighbouring keys are apart on the disk.
async fn fill(member: &Target, keys: u32) -> Result<(), Status> {
    let (mut numbers, mut value) = (Vec::from_iter(0..keys), vec![0; VALUE_BYTES]);
    let mut random = SmallRng::seed_from_u64(0);
    numbers.shuffle(&mut random);
    random.fill_bytes(&mut value);
    let (channel, value) = (connect(member.addr()).await?, Bytes::from(value));
    let puts = stream::iter(numbers).map(async |number| {
        let put = calls::put(key(number), value.clone());
        channel.put(&put).await.map(drop)
    });
    puts.buffer_unordered(PUTS_IN_FLIGHT).try_collect().await
}

async fn list(member: &Target, keys: u32) -> Result<(), Failure> {
    let client = Client::connect(member.addr()).await?.with_timeout(TIMEOUT);
    let mut listed = 0;
    while listed < keys {
        let request = pb::RangeRequest {
            range_end: key(keys),
            limit: PAGE_KEYS,
            ..calls::read(key(listed))
        };
        let page = client.range(&request).await?;
        if page.kvs.is_empty() || page.count != i64::from(keys - listed) {
            return Err("the list lacks keys".into());
        }
        listed += page.kvs.len() as u32;
    }
    Ok(())
}

/// The read is linearizable, so it succeeds only once the member has caught up.
async fn read_one(member: &Target) -> Result<(), Failure> {
    let client = Client::connect(member.addr()).await?;
    client.get(key(0).to_vec(), "").await?;
    Ok(())
}

/// Drops the files below `dir` from the kernel's page cache.
fn evict(dir: &Path) -> Result<(), Failure> {
    for path in tests::damage::files(dir, |_| true)? {
        let file = File::open(path)?;
        // Dirty pages would stay.
        file.sync_all()?;
        fadvise(&file, 0, None, Advice::DontNeed)?;
    }
    Ok(())
}
