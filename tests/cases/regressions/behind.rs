//! Watchers far behind: they lose nothing, and do not hold up others.

use bytes::Bytes;
use testkit::client::{Client, Windows, pb, run};
use testkit::process::peak_of;
use testkit::target::Target;

use super::{Stream, compact, connect, put, revision, start, watch_of};

/// A client with a small stream window, so that its streams stall when unread.
async fn narrow(target: &Target) -> Client {
    let windows = Windows {
        stream: 65_535,
        connection: 4 << 20,
    };
    Client::connect_with(target.addr(), windows).await.unwrap()
}

const STARVED: usize = 40;
const WRITES: i64 = 400;

/// etcd 17529. With many `prev_kv` watchers on a slowly read stream, a compaction made some skip
/// events silently, and Kubernetes caches kept deleted objects. In Stoa a watcher either sees no
/// gap or is cancelled with the compaction revision.
#[test]
#[ignore = "tests/run system"]
fn issue_17529_starved_watchers_skip_no_events() {
    let target = start(3, &[]);
    run(async {
        let client = connect(&target).await;
        let mut stream = Stream::open(&narrow(&target).await).await;
        for _ in 0..STARVED {
            stream
                .create(pb::WatchCreateRequest {
                    prev_kv: true,
                    ..watch_of("k", 0)
                })
                .await;
        }
        let value = "v".repeat(6 << 10);
        for n in 0..WRITES {
            put(&client, &format!("k{}", n % 20), &value).await;
        }
        let compacted = revision(&client).await - 5;
        compact(&client, compacted, true).await;
        for n in 0..50 {
            put(&client, &format!("k{}", n % 20), "after").await;
        }
        let last = revision(&client).await;
        let is_over =
            |told: &super::Received| told.history.last() == last || !told.ended.is_empty();
        while !stream.told.values().all(is_over) {
            stream.next().await;
        }
        let mut ended = 0;
        for told in stream.told.values() {
            told.history
                .dense(2, told.history.last().max(1))
                .expect("no gap in what a watcher is told");
            if !told.ended.is_empty() {
                assert_eq!(told.ended, [compacted]);
                assert!(told.history.last() < compacted, "it had all it needed");
                ended += 1;
            }
        }
        assert!(ended > 0, "nobody starved, which proves nothing");
    });
}

const BEHIND: i64 = 20_000;

/// etcd 22264. For a watcher half a million revisions behind, each round read its whole backlog
/// under the write lock to send a thousand revisions, blocking writes 90% of the time for minutes.
/// In Stoa the rounds stay small, and between any two a write completes and reaches an up-to-date
/// watcher, even while the lagging one reads nothing.
#[test]
#[ignore = "tests/run release"]
fn issue_22264_lagging_watcher_blocks_no_writes() {
    let target = start(2, &[]);
    run(async {
        let client = connect(&target).await;
        let mut puts = (0..BEHIND).map(|n| {
            let key = Bytes::from(format!("k{}", n % 50));
            let value = Bytes::from(vec![b'v'; 200]);
            (key, value)
        });
        loop {
            let some: Vec<_> = puts.by_ref().take(100).collect();
            if some.is_empty() {
                break;
            }
            let done = some
                .into_iter()
                .map(|(key, value)| client.put_pair(key, value));
            for answer in futures::future::join_all(done).await {
                answer.unwrap();
            }
        }
        let mut live = Stream::open(&client).await;
        let watching = live.create(watch_of("live", 0)).await;
        let mut told = async |n: u64| {
            let at = put(&client, "live", &n.to_string()).await;
            while live.last(watching) < at {
                live.next().await;
            }
            at
        };
        let mut far = Stream::open(&narrow(&target).await).await;
        let behind = far.create(watch_of("k", 2)).await;
        // The lagging watcher stops reading mid-backlog.
        for n in 0..200 {
            told(n).await;
        }
        let mut rounds = 0;
        while far.last(behind) < BEHIND + 1 {
            far.next().await;
            told(rounds).await;
            rounds += 1;
        }
        let told = &far.told[&behind];
        told.history.dense(2, BEHIND + 1).unwrap();
        assert!(told.most < 5000, "{} revisions in one round", told.most);
    });
}

/// The number of 1 MiB values, and the memory allowed for sending them to slow watchers: per
/// stream, a 16 MiB round from each shard plus the queue, and freed memory not yet returned to the
/// OS. The full backlog would be 2,000 MiB.
const LARGE: i64 = 400;
const GROWTH_MB: u64 = 600;

/// etcd 16839. Each reconnecting watcher's whole backlog was read at once; with large values that
/// took gigabytes and exhausted memory. Stoa bounds the bytes read for a lagging watcher.
#[test]
#[ignore = "tests/run release"]
fn issue_16839_watch_backlog_memory_is_bounded() {
    // Cap the page cache, which is not under test.
    let mut target = start(2, &["--page-cache-bytes", "67108864"]);
    run(async {
        let client = connect(&target).await;
        for n in 0..LARGE {
            put(&client, &format!("k{}", n % 9), &"v".repeat(1 << 20)).await;
        }
    });
    // Restart to exclude the memory used by the writes.
    target.restart().unwrap();
    let pid = target.process().pid();
    let before = target.process().usage().unwrap().rss_bytes;
    run(async {
        let mut stuck = Vec::new();
        for _ in 0..4 {
            let mut stream = Stream::open(&narrow(&target).await).await;
            stream.create(watch_of("k", 2)).await;
            stuck.push(stream);
        }
        let mut reading = Stream::open(&connect(&target).await).await;
        let all = reading.create(watch_of("k", 2)).await;
        while reading.last(all) < LARGE + 1 {
            reading.next().await;
        }
        reading.told[&all].history.dense(2, LARGE + 1).unwrap();
    });
    let grown = peak_of(pid).unwrap().saturating_sub(before) >> 20;
    assert!(grown < GROWTH_MB, "the server took {grown} MiB more");
}
