//! The same for a member whose cache is too small for its history, or even for its current values.

use engine::format::page::record_bytes;
use testkit::limit::Deadline;
use testkit::{page, wait};

use super::*;

const PODS: u64 = 24_000;
const PODS_BYTES: u64 = PODS * OBJECTS.value_bytes as u64;

fn start(cache_bytes: u64) -> Target {
    let cache = format!("--page-cache-bytes={cache_bytes}");
    Target::start(Kind::Stoa(2), &["--cores=2", FLAGS[1], FLAGS[2], &cache]).unwrap()
}

fn metric(target: &Target, name: &str) -> u64 {
    page::samples(target.addr())[&format!("stoa_page_{name}")] as u64
}

/// Writes half of the pods again, or all in round 0. Returns the last revision.
async fn update(target: &Target, round: u64) -> i64 {
    let client = Client::connect(target.addr()).await.unwrap();
    let mut numbers = Vec::from_iter(0..PODS);
    numbers.sort_by_key(|number| mix(round * PODS + number));
    numbers.truncate(numbers.len() >> round.min(1));
    for batch in numbers.chunks(100) {
        client
            .txn(&OBJECTS.puts(batch.iter().copied()))
            .await
            .unwrap();
    }
    target.status().await.unwrap().header.unwrap().revision
}

async fn check_list(target: &Target, revision: i64) {
    let client = Client::connect(target.addr()).await.unwrap();
    for from in (0..PODS).step_by(500) {
        let kvs = client
            .range(&pb::RangeRequest {
                revision,
                ..OBJECTS.page(from, 500)
            })
            .await
            .unwrap()
            .kvs;
        assert_eq!(kvs.len(), 500);
        for (number, kv) in (from..).zip(kvs) {
            assert!(
                kv.key == OBJECTS.key(number)
                    && kv.value == [number as u8; OBJECTS.value_bytes][..],
                "pod {number}"
            );
        }
    }
}

async fn bytes_read(target: &Target, work: impl Future<Output = ()>) -> u64 {
    let now = || {
        let text = std::fs::read_to_string(format!("/proc/{}/io", target.process().pid())).unwrap();
        text.lines()
            .find_map(|it| it.strip_prefix("read_bytes: ")?.parse::<u64>().ok())
            .unwrap()
    };
    std::fs::read(node::stoa().unwrap()).unwrap();
    let before = now();
    work.await;
    now() - before
}

#[test]
#[ignore = "tests/run system"]
fn history_leaves_the_cache_before_current_values() {
    let target = start(2 * PODS_BYTES);
    run(async {
        let first = update(&target, 0).await;
        for round in 1..6 {
            update(&target, round).await;
        }
        let read = bytes_read(&target, check_list(&target, 0)).await;
        assert!(read < PODS_BYTES / 20, "{read} bytes");
        check_list(&target, first).await;
    });
    let current = PODS * record_bytes(OBJECTS.key_bytes, OBJECTS.value_bytes) as u64;
    wait::until(|| metric(&target, "current_bytes") == current);
    wait::until(|| metric(&target, "cache_trimmed_pages_total") > 0);
    wait::until(|| metric(&target, "cache_trimmed_bytes_total") > 0);
}

#[test]
#[ignore = "tests/run system"]
fn what_does_not_fit_is_read_in_runs_also_after_a_crash() {
    let disk = Throttle::of_both(&disk_dir(), IOPS).unwrap();
    let mut target = start(PODS_BYTES / 4);
    for round in 0..2 {
        run(async {
            let client = Client::connect(target.addr()).await.unwrap();
            client
                .compact_at(update(&target, round).await, true)
                .await
                .unwrap();
            // It waits for the collector.
            client.defragment(&pb::DefragmentRequest {}).await.unwrap();
        });
        wait::until(|| metric(&target, "sorted_files_total") > 0);
        wait::until(|| metric(&target, "sorted_bytes_total") > PODS_BYTES / 4);
        target.kill();
        target.confine(disk.group());
        target.restart().unwrap();
        run(async {
            let reads = reads_of(&disk, check_list(&target, 0)).await;
            assert!(reads < PODS / 10, "{reads} reads in round {round}");
            let client = Client::connect(target.addr()).await.unwrap();
            let read = bytes_read(&target, async {
                save_snapshot(&client, io::sink()).await.unwrap();
            })
            .await;
            assert!(read < PODS_BYTES * 3 / 2, "{read} bytes in round {round}");
        });
    }
}

/// etcd's stock alert fires if it does not.
#[test]
#[ignore = "tests/run system"]
fn store_of_steady_size_comes_to_use_over_half_of_its_size() {
    let target = start(4 * PODS_BYTES);
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        for round in 0..5 {
            client
                .compact_at(update(&target, round).await, true)
                .await
                .unwrap();
            let deadline = Deadline::start();
            while target
                .status()
                .await
                .map(|it| it.db_size >= 2 * it.db_size_in_use)
                .unwrap()
            {
                deadline.check();
            }
        }
    });
}
