//! Under a limit, the cache keeps the current values, whatever else passes through it.

use futures::future::join_all;
use testkit::client::{Client, frame, run};
use testkit::limit::WAIT_TIMEOUT;
use testkit::node;
use testkit::random::mix;
use testkit::raw::{self, Raw};

use super::cluster::{At, Cluster};
use super::keys::{Keys, LARGE};
use super::steps;
use super::streams::Watcher;

const PODS: Keys = Keys::new(b'p', 60, 2450);
const PAGE_PODS: u64 = 500;
/// A page file holds eight such pods in a page of 20 KiB.
const MISS_BYTES_MAX: u64 = 24 << 10;
const WRITERS: usize = 8;
const QUOTA: &str = "--quota-backend-bytes=8589934592";

#[test]
#[ignore = "tests/run release"]
fn updates_in_1_gib_leave_the_current_values_cached() {
    update_and_list(1024, 170_000, 10, (1, "--cores=1"));
}

#[test]
#[ignore = "tests/run release"]
fn updates_in_2_gib_leave_the_current_values_cached() {
    update_and_list(2048, 300_000, 10, (8, "--cores=4"));
}

#[test]
#[ignore = "tests/run system"]
fn updates_in_little_memory_leave_the_current_values_cached() {
    update_and_list(256, 30_000, 2, (2, "--cores=2"));
}

/// Updates two thirds of the pods before each compaction, and lists them before and after it.
fn update_and_list(limit_mib: u64, pods: u64, compactions: u64, (shards, cores): (u16, &str)) {
    let cluster = Cluster::prepare(&[limit_mib], shards, &[cores, QUOTA]).started();
    run(async {
        update(&cluster, pods, 0).await;
        for round in 1..=compactions {
            update(&cluster, pods, round).await;
            assert_list_is_cached(&cluster, pods).await;
            steps::compact(&cluster).await;
            assert_list_is_cached(&cluster, pods).await;
        }
    });
    let peak_mib = peak_bytes(&cluster) >> 20;
    eprintln!("the cgroup peaked at {peak_mib} of {limit_mib} MiB");
    // The program's code is a large part of a small limit.
    assert!(
        limit_mib < 1024 || peak_mib < limit_mib * 8 / 10,
        "{cluster}"
    );
}

#[test]
#[ignore = "tests/run release"]
fn replay_of_the_history_leaves_the_current_values_cached() {
    const COUNT: u64 = 30_000;
    let cluster = Cluster::prepare(&[256], 2, &["--cores=2"]).started();
    run(async {
        for round in 0..5 {
            update(&cluster, COUNT, round).await;
        }
        let mut request = PODS.watch();
        request.start_revision = 1;
        let open = async |it: &Client| Watcher::open(it, request.clone()).await;
        let (mut watcher, mut seen) = (cluster.must(At::Leader, "a watch", open).await, 0);
        while seen < COUNT + 4 * (COUNT * 2 / 3) {
            let events = watcher.events(WAIT_TIMEOUT).await.unwrap();
            assert!(!events.is_empty(), "the watch stands still");
            seen += events.len() as u64;
        }
        assert_list_is_cached(&cluster, COUNT).await;
    });
}

#[test]
#[ignore = "tests/run release"]
fn list_in_one_response_leaves_its_values_cached() {
    const COUNT: u64 = 1800;
    let cluster = Cluster::prepare(&[256], 2, &["--cores=2"]).started();
    run(async {
        steps::write(&cluster, LARGE, 0..COUNT).await;
        steps::defragment(&cluster, 0).await;
        for _ in 0..3 {
            let before = bytes_read(&cluster);
            let listed = steps::range(&cluster, LARGE.all()).await.unwrap();
            assert_eq!(listed.kvs.len() as u64, COUNT);
            let read = (bytes_read(&cluster) - before) / LARGE.value_bytes as u64;
            assert!(read < COUNT / 4, "it read {read} values\n{cluster}");
        }
    });
}

#[test]
#[ignore = "tests/run release"]
fn unread_lists_that_pin_the_cache_kill_no_member() {
    const COUNT: u64 = 45_000;
    let cluster = Cluster::prepare(&[256], 2, &["--cores=2"]).started();
    let mut paused = Vec::new();
    for round in 0..6 {
        run(update(&cluster, COUNT, round));
        // Each list has a value of some pages in every segment.
        for from in (0..COUNT).step_by(3 * PAGE_PODS as usize) {
            let mut burst = raw::open(1, "/etcdserverpb.KV/Range");
            let list = frame(&PODS.page(from, PAGE_PODS as i64));
            burst.extend(raw::frame(raw::kind::DATA, raw::END_STREAM, 1, &list));
            let mut connection = Raw::connect(cluster.members[0].addr, &[]).unwrap();
            connection.send(&burst).unwrap();
            paused.push(connection);
        }
        run(steps::compact(&cluster));
    }
    cluster.assert_alive("the unread lists");
    let pinned = async |holds: fn(u64) -> bool| {
        steps::until_metric(&cluster, 0, "stoa_memory_pinned_bytes", holds).await;
    };
    run(pinned(|it| it > 1 << 20));
    drop(paused);
    run(pinned(|it| it == 0));
    // The cache is whole again once a list has loaded what it lost.
    run(bytes_read_by_list(&cluster, COUNT));
    run(bytes_read_by_list(&cluster, COUNT));
    run(assert_list_is_cached(&cluster, COUNT));
}

/// Writes all pods in round 0, and otherwise two thirds of them, in no order.
async fn update(cluster: &Cluster, pods: u64, round: u64) {
    let mut numbers = Vec::from_iter(0..pods);
    numbers.sort_by_key(|number| mix(round * pods + number));
    numbers.truncate(if round == 0 { pods } else { pods * 2 / 3 } as usize);
    let write = async |numbers: &[u64]| {
        for batch in numbers.chunks(100) {
            let puts = PODS.puts(batch.iter().copied());
            let call = async |it: &Client| it.txn(&puts).await;
            cluster.must(At::Leader, "an update", call).await;
        }
    };
    join_all(numbers.chunks(numbers.len().div_ceil(WRITERS)).map(write)).await;
}

/// Lists the pods in pages, and returns what that has read from the device. A rewrite after the
/// last compaction may read history meanwhile, but no page of that counts as a miss.
async fn bytes_read_by_list(cluster: &Cluster, pods: u64) -> u64 {
    std::fs::read(node::stoa().unwrap()).unwrap();
    let member = &cluster.members[0];
    let misses = || member.metric("stoa_core_page_misses_total").unwrap();
    let (before, misses_before) = (bytes_read(cluster), misses());
    for from in (0..pods).step_by(PAGE_PODS as usize) {
        let page = steps::range(cluster, PODS.page(from, PAGE_PODS as i64)).await;
        let kvs = page.unwrap().kvs;
        assert_eq!(kvs.len() as u64, PAGE_PODS);
        for (number, kv) in (from..).zip(kvs) {
            assert!(
                kv.value == [number as u8; PODS.value_bytes][..],
                "pod {number}"
            );
        }
    }
    (bytes_read(cluster) - before).min((misses() - misses_before) * MISS_BYTES_MAX)
}

async fn assert_list_is_cached(cluster: &Cluster, pods: u64) {
    let read = bytes_read_by_list(cluster, pods).await;
    let listed = pods * PODS.value_bytes as u64;
    eprintln!(
        "a list of {} MB read {} kB",
        listed / 1_000_000,
        read / 1000
    );
    assert!(
        read < listed / 20,
        "a list of {listed} bytes read {read}\n{cluster}"
    );
}

/// The most that the member's cgroup has been charged.
fn peak_bytes(cluster: &Cluster) -> u64 {
    let read = |file| std::fs::read_to_string(cluster.members[0].cgroup.dir().join(file));
    let text = read("memory.max_usage_in_bytes").or_else(|_| read("memory.peak"));
    text.unwrap().trim().parse().unwrap()
}

fn bytes_read(cluster: &Cluster) -> u64 {
    let io = format!("/proc/{}/io", cluster.targets[0].process().pid());
    let text = std::fs::read_to_string(io).unwrap();
    let bytes = text.lines().find_map(|it| it.strip_prefix("read_bytes: "));
    bytes.unwrap().parse().unwrap()
}
