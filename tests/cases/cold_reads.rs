//! What a member with plenty of memory asks of its disk: no reads for what it has just written, few
//! after a start, and no further defragmentation after one.
#![allow(clippy::unwrap_used, clippy::print_stderr)]

mod disorder;
mod impatient;

use std::fs::File;
use std::io;
use std::sync::Arc;

use testkit::client::{Client, pb, run};
use testkit::node;
use testkit::random::mix;
use testkit::target::{Kind, Launch, Target, disk_dir};
use testkit::throttle::Throttle;

use crate::memory_limit::keys::Keys;
use crate::memory_limit::streams::save_snapshot;

const OBJECTS: Keys = Keys::new(b'p', 40, 2500);
const COUNT: u64 = 60_000;
const PAGE_KEYS: usize = 10_000;
const COLD_READS_MAX: u64 = 1000;

/// The throttle is there to count, and slows nothing.
const IOPS: u32 = 1_000_000;
const FLAGS: [&str; 3] = ["--cores=4", "--scrub-rate=0", "--corrupt-check-time=0s"];

#[test]
#[ignore = "tests/run release"]
fn list_hash_and_snapshot_after_writes_read_nothing() {
    let (target, disk) = written();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        let listed = reads_of(&disk, list(&target)).await;
        let hash = async {
            client.hash_kv(&pb::HashKvRequest::default()).await.unwrap();
        };
        let hashed = reads_of(&disk, hash).await;
        let save = async {
            let bytes = save_snapshot(&client, io::sink()).await.unwrap();
            assert!(bytes > COUNT as usize * OBJECTS.value_bytes);
        };
        let reads = [listed, hashed, reads_of(&disk, save).await];
        assert_eq!(reads, [0; 3], "device reads of a list, a hash, a snapshot");
    });
}

#[test]
#[ignore = "tests/run system"]
fn restart_and_list_take_few_reads() {
    let (mut target, disk) = written();
    target.stop().unwrap();
    let start = run(reads_of(&disk, async { target.restart().unwrap() }));
    let reads = start + run(reads_of(&disk, list(&target)));
    eprintln!("{reads} device reads, {start} of them before the member served");
    assert!(
        reads > 0,
        "reads are not counted, or the kernel caches them"
    );
    assert!(reads <= COLD_READS_MAX, "{reads} device reads");
}

/// Common alerts and jobs defragment for as long as these sizes differ by much.
#[test]
#[ignore = "tests/run release"]
fn defragmented_store_reports_little_unused_space() {
    let target = Target::start(Kind::Stoa(8), &FLAGS).unwrap();
    run(async {
        write_in_random_order(&target, Keys::new(b's', 20, 30), 100_000).await;
        let client = Client::connect(target.addr()).await.unwrap();
        client.defragment(&pb::DefragmentRequest {}).await.unwrap();
        let status = target.status().await.unwrap();
        let (size, in_use) = (status.db_size, status.db_size_in_use);
        let is_tight = (0..size / 20).contains(&(size - in_use));
        assert!(is_tight, "dbSize {size}, dbSizeInUse {in_use}");
    });
}

/// A member that has just written all objects, and the counter of its device reads.
fn written() -> (Target, Arc<Throttle>) {
    let disk = Arc::new(Throttle::of_both(&disk_dir(), IOPS).unwrap());
    let launch = Launch {
        throttle: Some(disk.clone()),
        ..Launch::default()
    };
    let mut target = Target::prepare_as(Kind::Stoa(8), &FLAGS, launch).unwrap();
    target.restart().unwrap();
    run(write_in_random_order(&target, OBJECTS, COUNT));
    // Otherwise the member's first use of some code could count as a read.
    let mut program = File::open(node::stoa().unwrap()).unwrap();
    io::copy(&mut program, &mut io::sink()).unwrap();
    (target, disk)
}

async fn write_in_random_order(target: &Target, keys: Keys, count: u64) {
    let client = Client::connect(target.addr()).await.unwrap();
    let mut numbers: Vec<u64> = (0..count).collect();
    numbers.sort_by_key(|number| mix(*number));
    for batch in numbers.chunks(125) {
        client.txn(&keys.puts(batch.iter().copied())).await.unwrap();
    }
}

async fn list(target: &Target) {
    let client = Client::connect(target.addr()).await.unwrap();
    for from in (0..COUNT).step_by(PAGE_KEYS) {
        let page = client.range(&OBJECTS.page(from, PAGE_KEYS as i64)).await;
        assert_eq!(page.unwrap().kvs.len(), PAGE_KEYS);
    }
}

async fn reads_of(disk: &Throttle, work: impl Future<Output = ()>) -> u64 {
    let before = disk.reads().unwrap();
    work.await;
    disk.reads().unwrap() - before
}
