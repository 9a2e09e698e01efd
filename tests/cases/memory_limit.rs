//! Under a cgroup's memory limit, a growing index ends in refused puts and not in a kill. Deletes
//! and a compaction end that.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::{Path, PathBuf};

use testkit::client::{Client, Status, pair, pb, put_op, run, txn};
use testkit::limit::Deadline;
use testkit::target::{Kind, Target};

const LIMIT_BYTES: u64 = 256 << 20;

/// A memory cgroup without swap.
struct Group(PathBuf);

impl Group {
    fn new() -> Self {
        let (root, limit) = (Path::new("/sys/fs/cgroup"), LIMIT_BYTES.to_string());
        let (root, files) = match root.join("memory").exists() {
            true => (
                root.join("memory"),
                ["memory.limit_in_bytes", "memory.swappiness"],
            ),
            false => (root.to_owned(), ["memory.max", "memory.swap.max"]),
        };
        let group = Self(root.join(format!("stoa-test-{:x}", rand::random::<u64>())));
        fs::create_dir(&group.0).expect("this test needs root and the memory controller");
        fs::write(group.0.join(files[0]), limit).unwrap();
        // A kernel without swap has no such file.
        let _ = fs::write(group.0.join(files[1]), "0");
        group
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

/// Keys that share little, so that the index grows fast.
fn key(n: u64) -> String {
    format!("k{n:08}{}", "x".repeat(600))
}

async fn delete(client: &Client, keys: std::ops::Range<u64>) -> Result<i64, Status> {
    let request = pb::DeleteRangeRequest {
        key: key(keys.start).into(),
        range_end: key(keys.end).into(),
        prev_kv: false,
    };
    Ok(client
        .delete_range(&request)
        .await?
        .header
        .unwrap()
        .revision)
}

async fn put_hundred(client: &Client, from: u64, lease: i64) -> Result<(), Status> {
    let puts = (from..from + 100).map(|n| {
        put_op(pb::PutRequest {
            lease,
            ..pair(key(n), "v")
        })
    });
    client.txn(&txn(puts.collect())).await.map(drop)
}

/// Puts keys until that is refused, and returns their number.
async fn fill(target: &Target, lease: i64) -> u64 {
    let (client, mut keys) = (Client::connect(target.addr()).await.unwrap(), 0);
    loop {
        if let Err(refusal) = put_hundred(&client, keys, lease).await {
            assert!(
                refusal.message.contains("memory limit"),
                "{keys} keys: {refusal}"
            );
            return keys;
        }
        keys += 100;
        assert!(keys < LIMIT_BYTES / 600, "no put is refused");
    }
}

async fn recover(target: &Target, keys: u64) {
    let client = Client::connect(target.addr()).await.unwrap();
    for from in (0..keys - 100).step_by(5000) {
        let revision = delete(&client, from..(from + 5000).min(keys - 100))
            .await
            .unwrap();
        client.compact_at(revision, true).await.unwrap();
    }
    let deadline = Deadline::start();
    while let Err(refusal) = client.put_pair("again", "v").await {
        assert!(refusal.message.contains("memory limit"), "{refusal}");
        deadline.check();
    }
    assert_eq!(client.get("k", "l").await.unwrap().count, 100);
}

#[test]
#[ignore = "tests/run system"]
fn full_index_refuses_puts_until_keys_are_deleted() {
    let group = Group::new();
    let mut target = Target::prepare(Kind::Stoa(4), &[]).unwrap();
    target.confine(&group.0);
    target.restart().unwrap();
    let keys = run(fill(&target, 0));
    assert!(keys > 50_000, "{keys}");
    target.restart().unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        let refusal = client.get("k", "l").await.map(drop).unwrap_err();
        assert!(refusal.message.contains("read it in parts"), "{refusal}");
        let refusal = delete(&client, 0..keys).await.unwrap_err();
        assert!(
            refusal.message.contains("fewer keys at a time"),
            "{refusal}"
        );
    });
    run(recover(&target, keys));
}

#[test]
#[ignore = "tests/run system"]
fn follower_with_less_memory_makes_the_leader_refuse_puts() {
    let group = Group::new();
    let mut members = Target::cluster(&Kind::Stoa(1), 3, &["--election-timeout=10000"]).unwrap();
    let leader = run(Target::leader(&members));
    let small = (leader + 1) % 3;
    members[small].confine(&group.0);
    members[small].restart().unwrap();
    // Without the third, the leader cannot outrun it.
    members[(leader + 2) % 3].kill();
    let keys = run(fill(&members[leader], 0));
    let errors = run(members[small].status()).unwrap().errors;
    assert!(errors.concat().contains("memory limit"), "{errors:?}");
    run(recover(&members[leader], keys));
}

#[test]
#[ignore = "tests/run system"]
fn lease_of_all_keys_can_be_revoked() {
    let group = Group::new();
    let mut target = Target::prepare(Kind::Stoa(4), &[]).unwrap();
    target.confine(&group.0);
    target.restart().unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        client
            .lease_grant(&pb::LeaseGrantRequest { ttl: 9000, id: 1 })
            .await
            .unwrap();
        assert!(fill(&target, 1).await > 10_000);
        client
            .lease_revoke(&pb::LeaseRevokeRequest { id: 1 })
            .await
            .unwrap();
        assert_eq!(client.get("k", "l").await.unwrap().count, 0);
    });
}
