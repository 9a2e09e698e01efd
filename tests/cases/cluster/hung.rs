//! When the leader's disk or one of its cores hangs, the other two members take writes again.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::os::unix::fs::symlink;
use std::time::{Duration, Instant};

use engine::request::route::shard_of;
use futures::future::join_all;
use testkit::client::{Client, Status, run};
use testkit::limit::WAIT_TIMEOUT;
use testkit::page::page;
use testkit::target::{Kind, Launch, Target, disk_dir};
use testkit::volume::LoopDisk;
use tests::clients::check;

use super::{connect, lead, put};

/// Three cores that share one log, which the last of them writes.
const ONE_LOG: [&str; 4] = ["--cores", "3", "--tuning-profile", "sata-ssd"];

/// Timeout after which a put is sent again.
const PATIENCE: Duration = Duration::from_secs(5);

/// After 60 s the watchdog ends a process with a hung core, which would let the others take over.
const BEFORE_THE_WATCHDOG: Duration = Duration::from_secs(45);

/// The key that was put at each revision.
type Acknowledged = BTreeMap<i64, String>;

fn key_on(shard: u16, shards: u16, prefix: &str) -> String {
    let mut keys = (0..).map(|n| format!("{prefix}/{n}"));
    keys.find(|key| shard_of(key.as_bytes(), shards).0 == shard)
        .unwrap()
}

/// Puts a key until that is acknowledged, and returns its revision or, after `end`, the last error.
async fn put_before(client: &Client, key: &str, end: Instant) -> Result<i64, Status> {
    loop {
        match client.put_pair(key.to_owned(), "v").await {
            Ok(put) => return Ok(put.header.unwrap().revision),
            Err(why) if Instant::now() > end => return Err(why),
            Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
}

/// Puts a key on every shard through each of `members`.
async fn write_all_shards(
    members: &[Target],
    shards: u16,
    limit: Duration,
) -> Result<Acknowledged, String> {
    let (end, mut acknowledged) = (Instant::now() + limit, Acknowledged::new());
    for (at, member) in members.iter().enumerate() {
        let client = connect(member).await.with_timeout(PATIENCE);
        for shard in 0..shards {
            let key = key_on(shard, shards, &format!("w/{at}"));
            let revision = put_before(&client, &key, end).await.map_err(|why| {
                format!("shard {shard} took no write through a healthy member in {limit:?}: {why}")
            })?;
            acknowledged.insert(revision, key);
        }
    }
    Ok(acknowledged)
}

/// Waits until a probe of `path` fails, as it also does without an answer.
fn probe_fails(member: &Target, path: &str, end: Instant) -> Result<(), String> {
    while let Ok((200, body)) = page(member.addr(), path) {
        if Instant::now() > end {
            return Err(format!("the hung member's {path} still says {body:?}"));
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

/// The first member takes a write again, and all three have the same data.
async fn recovers(targets: &[Target], acknowledged: &Acknowledged) {
    let end = Instant::now() + WAIT_TIMEOUT;
    put_before(&connect(&targets[0]).await, "recovered", end)
        .await
        .unwrap();
    // It forwards puts, but refuses watches until each core has polled again.
    while let Err(why) = check(targets, acknowledged).await {
        assert!(
            why.contains("has fallen behind") && Instant::now() < end,
            "{why}"
        );
    }
}

/// The more shards, the smaller is each one's share of the queue of a log that another core writes.
/// The large puts exceed it.
#[test]
#[ignore = "tests/run release"]
fn others_serve_while_the_leaders_disk_hangs_under_large_puts() {
    const SHARDS: u16 = 64;
    let disk = LoopDisk::mount(&disk_dir(), 1024).unwrap();
    let (kind, launch) = (Kind::Stoa(SHARDS), Launch::default());
    let mut targets = Target::prepare_cluster_as(&kind, 3, &ONE_LOG, &launch).unwrap();
    symlink(disk.path(), targets[0].data_dir()).unwrap();
    Target::restart_all(&mut targets).unwrap();
    let key = key_on(1, SHARDS, "large");
    run(async {
        lead(&targets, 0).await;
        let leader = connect(&targets[0]).await;
        put(&leader, key.clone(), "v").await;

        let frozen = disk.freeze().unwrap();
        let leader = leader.with_timeout(PATIENCE);
        // Any of them may fail.
        let large = |_| leader.put_pair(key.clone(), vec![b'v'; 1_200_000]);
        join_all((0..6).map(large)).await;
        let end = Instant::now() + WAIT_TIMEOUT;
        let written = write_all_shards(&targets[1..], SHARDS, WAIT_TIMEOUT).await;
        let probes = ["/health", "/readyz"].map(|path| probe_fails(&targets[0], path, end));
        let mut faults: Vec<&String> = written.as_ref().err().into_iter().collect();
        faults.extend(probes.iter().filter_map(|probe| probe.as_ref().err()));
        assert!(faults.is_empty(), "{faults:#?}");

        drop(frozen);
        recovers(&targets, &written.unwrap()).await;
    });
}

fn others_serve_while_hung(core: usize) {
    const SHARDS: u16 = 4;
    let targets = Target::cluster(&Kind::Stoa(SHARDS), 3, &ONE_LOG).unwrap();
    run(async {
        lead(&targets, 0).await;
        put(&connect(&targets[0]).await, "k", "v").await;

        let thread = format!("stoa-core-{core}");
        let stopped = targets[0].process().stop_thread(&thread).unwrap();
        let written = write_all_shards(&targets[1..], SHARDS, BEFORE_THE_WATCHDOG).await;
        let acknowledged = written.unwrap();

        drop(stopped);
        recovers(&targets, &acknowledged).await;
    });
}

#[test]
#[ignore = "tests/run release"]
fn others_serve_while_a_core_of_the_leader_hangs() {
    others_serve_while_hung(1);
}

#[test]
#[ignore = "tests/run system"]
fn others_serve_while_the_core_that_writes_the_leaders_log_hangs() {
    others_serve_while_hung(2);
}
