//! Reads that their clients give up do not pile up on a slow disk.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use testkit::client::{Client, pb, run};
use testkit::target::{Kind, Launch, Target, disk_dir};
use testkit::throttle::Throttle;

use super::IOPS;
use crate::memory_limit::keys::Keys;

const VALUES: Keys = Keys::new(b'v', 10, 12_000);
const COUNT: u64 = 6000;
/// Too large for the short way of a get, and too small for bulk work.
const LARGE: Keys = Keys::new(b'l', 10, 100_000);
const LARGE_COUNT: u64 = 600;
const READ_RATE: u64 = 1 << 20;
const PATIENCE: Duration = Duration::from_millis(50);

/// What a disk may have been given when the clients leave.
const BEGUN_BYTES: u64 = 12 << 20;

const FLAGS: [&str; 4] = [
    "--cores=2",
    "--page-cache-bytes=1048576",
    "--scrub-rate=0",
    "--corrupt-check-time=0s",
];

#[test]
#[ignore = "tests/run system"]
fn reads_that_are_given_up_do_not_pile_up_on_the_disk() {
    let disk = Arc::new(Throttle::of_both(&disk_dir(), IOPS).unwrap());
    let launch = Launch {
        throttle: Some(disk.clone()),
        ..Launch::default()
    };
    let mut target = Target::prepare_as(Kind::Stoa(2), &FLAGS, launch).unwrap();
    target.restart().unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        for batch in VALUES.batches(0..COUNT) {
            client.txn(&VALUES.puts(batch)).await.unwrap();
        }
        for batch in LARGE.batches(0..LARGE_COUNT) {
            client.txn(&LARGE.puts(batch)).await.unwrap();
        }
        client.defragment(&pb::DefragmentRequest {}).await.unwrap();
        let get = |key| pb::RangeRequest {
            key,
            ..Default::default()
        };
        let gets = (0..COUNT).step_by(2).map(|it| get(VALUES.key(it)));
        let large_gets = (0..LARGE_COUNT).map(|it| get(LARGE.key(it)));
        let lists = |keys| (0..COUNT).step_by(10).map(move |it| VALUES.page(it, keys));
        for (reads, at_once) in [
            (Vec::from_iter(gets), 200),
            (Vec::from_iter(large_gets), 8),
            (Vec::from_iter(lists(10)), 8),
            (Vec::from_iter(lists(200).step_by(6)), 2),
        ] {
            disk.limit_bytes(READ_RATE, 1 << 40).unwrap();
            let (before, began) = (disk.read_bytes().unwrap(), Instant::now());
            for some in reads.chunks(at_once) {
                let give_up = |read| tokio::time::timeout(PATIENCE, client.range(read));
                join_all(some.iter().map(give_up)).await;
            }
            // The member has heard of all that by now.
            client.get("none", "").await.unwrap();
            let possible = (began.elapsed().as_secs_f64() * READ_RATE as f64) as u64;
            disk.limit_bytes(1 << 40, 1 << 40).unwrap();
            // A read that was begun has ended before this one.
            client.range(&VALUES.page(COUNT - 9, 9)).await.unwrap();
            let read = disk.read_bytes().unwrap() - before;
            assert!(
                read <= possible + BEGUN_BYTES,
                "{read} of {possible} bytes, for reads like {:?}",
                reads[0]
            );
        }
    });
}
