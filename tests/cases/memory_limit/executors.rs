//! Apart from the cache, a member's memory grows little with its executors.

use futures::future::{join, join_all};
use testkit::client::{Client, pb, run};
use testkit::limit::WAIT_TIMEOUT;

use super::cluster::{At, Cluster};
use super::keys::Keys;
use super::streams::Watcher;
use super::{ROOMY_MIB, steps};

/// What each further executor may add, with half a shard.
const EXECUTOR_MIB_MAX: f64 = 8.0;

const OBJECTS: Keys = Keys::new(b'p', 60, 2500);
const WATCHERS: u64 = 128;
const KEYS_PER_WATCHER: u64 = 100;
const VERSIONS: u64 = 3;

#[test]
#[ignore = "tests/run system"]
fn each_executor_adds_little_memory() {
    let (one, sixteen) = (resident_mib("--cores=1", 1), resident_mib("--cores=16", 8));
    let ratio = sixteen / one;
    eprintln!("apart from the cache: {one:.1} MiB on 1 executor, {sixteen:.1} on 16: {ratio:.2}x");
    let each = (sixteen - one) / 15.0;
    assert!(each <= EXECUTOR_MIB_MAX, "{each:.1} MiB for each executor");
}

/// The resident memory apart from the cache, after the writes and with the watchers still open.
fn resident_mib(cores: &str, shards: u16) -> f64 {
    // With a small cache, the result does not rest on how exactly its gauge counts.
    let flags = [cores, "--page-cache-bytes=8388608"];
    let cluster = Cluster::prepare(&[ROOMY_MIB], shards, &flags).started();
    run(async {
        let mut watchers = Vec::new();
        for number in 0..WATCHERS {
            let request = pb::WatchCreateRequest {
                key: OBJECTS.key(number * KEYS_PER_WATCHER),
                range_end: OBJECTS.key((number + 1) * KEYS_PER_WATCHER),
                ..Default::default()
            };
            let open = async |it: &Client| Watcher::open(it, request.clone()).await;
            watchers.push(cluster.must(At::Leader, "a watch", open).await);
        }
        let writes = async {
            for _ in 0..VERSIONS {
                steps::write(&cluster, OBJECTS, 0..WATCHERS * KEYS_PER_WATCHER).await;
            }
        };
        join(writes, join_all(watchers.iter_mut().map(read_all))).await;
        let member = &cluster.members[0];
        let cache = member.metric("stoa_memory_cache_bytes").unwrap_or(0);
        (member.cgroup.resident_bytes().unwrap() - cache) as f64 / f64::from(1 << 20)
    })
}

async fn read_all(watcher: &mut Watcher) {
    let mut seen = 0;
    while seen < VERSIONS * KEYS_PER_WATCHER {
        let events = watcher.events(WAIT_TIMEOUT).await.unwrap();
        assert!(!events.is_empty(), "a watch stands still");
        seen += events.len() as u64;
    }
}
