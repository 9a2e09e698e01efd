//! The quota limits the live data, for any number of shards, and the files stay near its size.
//! Every member logs the alarms.
#![allow(clippy::unwrap_used)]

use serde_json::Value;
use testkit::client::{Client, pb, run};
use testkit::target::{Kind, Launch, Target};
use testkit::volume::Volume;
use testkit::wait;
use tests::damage::files;

const QUOTA_BYTES: i64 = 4 << 20;
const QUOTA: [&str; 2] = ["--quota-backend-bytes", "4194304"];

const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

/// A running server on a volume in memory, since these tests sync many files.
fn start(shards: u16) -> (Target, Volume) {
    let volume = Volume::mount(400).unwrap();
    let launch = Launch {
        dir: volume.path().to_owned(),
        ..Launch::default()
    };
    let mut target = Target::prepare_as(Kind::Stoa(shards), &QUOTA, launch).unwrap();
    target.restart().unwrap();
    (target, volume)
}

async fn wait_until_files_fit(target: &Target) {
    wait::until_async(async || {
        let pages = files(&target.data_dir(), |name| name.ends_with(".pages")).unwrap();
        let sizes = pages.iter().filter_map(|file| file.metadata().ok());
        let on_disk = sizes.map(|about| about.len() as i64).sum::<i64>();
        let reported = target.status().await.unwrap().db_size;
        let fits = on_disk.max(reported) < QUOTA_BYTES;
        wait::check(fits, format!("{on_disk} and {reported}"))
    })
    .await;
}

#[test]
#[ignore = "tests/run release"]
fn compaction_frees_quota_and_disk() {
    for (shards, keys, value_bytes) in [(4, 1, 900_000), (64, 4, 300_000)] {
        let (mut target, _volume) = start(shards);
        for _ in 0..2 {
            run(async {
                let client = Client::connect(target.addr()).await.unwrap();
                for n in 0..20 * keys {
                    let put = client.put_pair(format!("k{}", n % keys), vec![b'v'; value_bytes]);
                    let revision = put.await.unwrap().header.unwrap().revision;
                    if n % 2 == 1 {
                        client.compact_at(revision, false).await.unwrap();
                    }
                }
                wait_until_files_fit(&target).await;
            });
            target.restart().unwrap();
        }
    }
}

/// Each page keeps one small record when its file is rewritten.
#[test]
#[ignore = "tests/run system"]
fn defragment_packs_small_values() {
    let (target, _volume) = start(1);
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        let mut revision = 0;
        for n in 0..100 {
            client.put_pair(format!("small/{n}"), "1").await.unwrap();
            let put = client.put_pair("large", vec![b'v'; 33_000]).await.unwrap();
            revision = put.header.unwrap().revision;
        }
        client.defragment(&pb::DefragmentRequest {}).await.unwrap();
        client.compact_at(revision, true).await.unwrap();
        client.defragment(&pb::DefragmentRequest {}).await.unwrap();
        let size = target.status().await.unwrap().db_size;
        assert!(size < 150_000, "{size} bytes for 40,000");
    });
}

#[test]
#[ignore = "tests/run system"]
fn quota_is_independent_of_shards_and_restarts() {
    let taken = [1, 64].map(|shards| {
        let (mut target, _volume) = start(shards);
        let mut taken = 0;
        loop {
            let is_refused = run(async {
                let client = Client::connect(target.addr()).await.unwrap();
                for _ in 0..150 {
                    // Every version stores its key.
                    let key = format!("{}{}", "k".repeat(5000), taken % 70);
                    if let Err(status) = client.put_pair(key, vec![b'v'; 5000]).await {
                        assert_eq!(status.message, NO_SPACE);
                        return true;
                    }
                    taken += 1;
                }
                client.defragment(&pb::DefragmentRequest {}).await.unwrap();
                false
            });
            if is_refused {
                return taken;
            }
            target.restart().unwrap();
        }
    });
    assert_eq!(taken[0], taken[1]);
    assert!((360..420).contains(&taken[0]), "{taken:?}");
}

/// Waits until `target` has logged `message` `count` times, and returns the last such line.
async fn logged(target: &Target, message: &str, count: usize) -> Value {
    wait::until_async(async || {
        let log = target.process().log_text();
        let mut lines = log.lines().filter(|line| line.contains(message));
        serde_json::from_str::<Value>(lines.nth(count - 1)?).ok()
    })
    .await
}

#[test]
#[ignore = "tests/run system"]
fn every_member_logs_when_an_alarm_is_raised_and_cleared() {
    let mut targets = Target::cluster(&Kind::Stoa(4), 3, &QUOTA).unwrap();
    let (leader, member) = run(async {
        let leader = Target::leader(&targets).await;
        let client = Client::connect(targets[leader].addr()).await.unwrap();
        let is_taken = |put: Result<_, testkit::client::Status>| {
            put.err().is_none_or(|status| status.message != NO_SPACE)
        };
        while is_taken(client.put_pair("k", vec![b'v'; 500_000]).await) {}
        let up = client.alarm(&pb::AlarmRequest::default()).await.unwrap();
        let member = up.alarms[0].member_id;
        for target in &targets {
            let line = logged(target, "alarm raised", 1).await;
            assert_eq!(line["alarm"], "NOSPACE", "{line}");
            assert_eq!(line["member"], format!("{member:x}"), "{line}");
            assert_eq!(line["quota-bytes"], QUOTA_BYTES, "{line}");
            assert!(line["in-use-bytes"].as_i64() > Some(3_000_000), "{line}");
        }
        (leader, member)
    });
    let follower = (leader + 1) % 3;
    targets[follower].restart().unwrap();
    run(async {
        logged(&targets[follower], "alarm raised", 2).await;
        let client = Client::connect(targets[leader].addr()).await.unwrap();
        let disarm = pb::AlarmRequest {
            action: 2,
            member_id: member,
            alarm: 1,
        };
        client.alarm(&disarm).await.unwrap();
        for target in &targets {
            let line = logged(target, "alarm cleared", 1).await;
            assert_eq!(line["alarm"], "NOSPACE", "{line}");
        }
    });
}
