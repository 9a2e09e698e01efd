//! Measures memory use with many idle watchers and many keys, and the restart time. Not part of the
//! test run.

use std::time::{Duration, Instant};

use bytes::Bytes;
use testkit::client::{Client, create, pb, run as wait};
use testkit::peer;
use testkit::target::{Kind, Target};
use tokio::task::JoinSet;

use crate::{Failure, fill};

const CONNECTIONS: usize = 10;
const WATCHES_A_STREAM: usize = 1000;
const KEYS_A_TXN: usize = 100;
const VALUE_BYTES: usize = 256;

#[derive(clap::Args)]
pub struct Args {
    /// Measures the newest etcd found instead of Stoa
    #[arg(long)]
    etcd: bool,
    /// Number of Stoa shards [default: Stoa's own]
    #[arg(long)]
    shards: Option<u16>,
    #[arg(long, default_value_t = 100_000)]
    watchers: usize,
    #[arg(long, default_value_t = 1_000_000)]
    keys: usize,
}

pub fn run(args: &Args) -> Result<(), Failure> {
    let kind = match args.shards {
        _ if args.etcd => Kind::EtcdAt(
            peer::etcd()
                .ok_or("no etcd found (set STOA_PEER_ETCD)")?
                .path,
        ),
        Some(shards) => Kind::Stoa(shards),
        None => Kind::StoaByDefault,
    };
    let mut target = Target::start(kind, &[])?;
    println!("idle: {:.1} MB", rss_mb(&target)?);
    wait(idle_watchers(&target, args.watchers))?;
    let begin = Instant::now();
    wait(fill(&target, (16, 1), (args.keys, KEYS_A_TXN), put))?;
    let rate = args.keys as f64 / begin.elapsed().as_secs_f64();
    println!(
        "{} keys written, {rate:.0} a second: {:.1} MB",
        args.keys,
        rss_mb(&target)?
    );
    for (how, gently) in [("after SIGTERM", true), ("after kill -9", false)] {
        if gently {
            target.stop().map(drop)?
        } else {
            target.kill()
        }
        let begin = Instant::now();
        target.restart()?;
        let ready = begin.elapsed();
        let count = wait(count(&target))?;
        let answered = begin.elapsed();
        println!(
            "restart {how}: ready in {ready:.2?}, first answer in {answered:.2?}, \
             {count} keys, {:.1} MB",
            rss_mb(&target)?
        );
        if count != args.keys as i64 {
            return Err(format!("{} keys were written, {count} are there", args.keys).into());
        }
    }
    Ok(())
}

fn rss_mb(target: &Target) -> Result<f64, Failure> {
    Ok(target.process().usage()?.rss_bytes as f64 / 1e6)
}

async fn idle_watchers(target: &Target, watchers: usize) -> Result<(), Failure> {
    let before = rss_mb(target)?;
    let begin = Instant::now();
    let mut connections = Vec::new();
    for _ in 0..CONNECTIONS {
        connections.push(Client::connect(target.addr()).await?);
    }
    let mut streams = JoinSet::new();
    for (n, first) in (0..watchers).step_by(WATCHES_A_STREAM).enumerate() {
        let client = connections[n % CONNECTIONS].clone();
        let many = WATCHES_A_STREAM.min(watchers - first);
        streams.spawn(async move {
            let (mut requests, mut responses) = client.watch().await?;
            for n in first..first + many {
                let key = Bytes::from(format!("idle/{n}"));
                requests.send(&create(pb::WatchCreateRequest {
                    key,
                    ..Default::default()
                }))?;
                responses.next().await?;
            }
            Ok::<_, testkit::client::Status>((requests, responses))
        });
    }
    let mut open = Vec::new();
    while let Some(stream) = streams.join_next().await {
        open.push(stream??);
    }
    let after = rss_mb(target)?;
    println!(
        "{watchers} idle watchers on {} streams in {:.1?}: {after:.1} MB, {:.0} B each",
        open.len(),
        begin.elapsed(),
        (after - before) * 1e6 / watchers.max(1) as f64
    );
    // Idle watchers should not slow down unrelated writes: measure CPU time over a second of puts.
    let client = Client::connect(target.addr()).await?;
    let (begin, mut puts) = (Instant::now(), 0);
    let cpu = target.process().usage()?.cpu_ns;
    while begin.elapsed() < Duration::from_secs(1) {
        client.put_pair("other", "v").await?;
        puts += 1;
    }
    let cpu = (target.process().usage()?.cpu_ns - cpu) / 1000;
    println!(
        "with them: {puts} puts a second by one client, {} us of CPU each",
        cpu / puts
    );
    client
        .delete_range(&pb::DeleteRangeRequest {
            key: Bytes::from_static(b"other"),
            ..Default::default()
        })
        .await?;
    Ok(())
}

fn put(n: usize) -> pb::PutRequest {
    pb::PutRequest {
        key: format!("scale/key/{n:022}").into(),
        value: vec![n as u8; VALUE_BYTES].into(),
        ..Default::default()
    }
}

async fn count(target: &Target) -> Result<i64, Failure> {
    let client = Client::connect(target.addr()).await?;
    let range = pb::RangeRequest {
        key: Bytes::from_static(b"scale/"),
        range_end: Bytes::from_static(b"scale0"),
        count_only: true,
        ..Default::default()
    };
    Ok(client.range(&range).await?.count)
}
