//! Full and small disks. A full disk rejects puts and shows in the alarm, the HTTP endpoints and
//! the log. Deletes, revokes and compactions still work and allow recovery, with or without a
//! restart.
#![allow(clippy::unwrap_used)]

mod copy_on_write;
mod ext4;

use std::time::{Duration, Instant};

use bytes::Bytes;
use testkit::client::{Client, pb, run};
use testkit::limit::WAIT_TIMEOUT;
use testkit::page::page;
use testkit::target::{Kind, Launch, Target};
use testkit::volume::Volume;
use testkit::wait;

/// Value size, close to the usual request limit.
const VALUE_BYTES: usize = 1 << 20;

const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

/// A stopped server with its data on a volume of its own. The profile decides how many logs there
/// are: `virtio` one for two cores, `nvme-plp` two.
fn on(volume: &Volume, profile: &str) -> Target {
    let launch = Launch {
        dir: volume.path().to_owned(),
        ..Launch::default()
    };
    let args = ["--tuning-profile", profile];
    Target::prepare_as(Kind::Stoa(2), &args, launch).unwrap()
}

fn value(byte: u8) -> Vec<u8> {
    vec![byte; VALUE_BYTES]
}

fn alarms(action: i32, member_id: u64) -> pb::AlarmRequest {
    pb::AlarmRequest {
        action,
        member_id,
        alarm: action / 2,
    }
}

fn span(from: &str, to: &str) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest {
        key: from.to_owned().into(),
        range_end: to.to_owned().into(),
        ..Default::default()
    }
}

/// Puts until the server is out of space; returns the number of successful puts.
async fn fill(client: &Client) -> usize {
    for n in 0..10_000 {
        if let Err(status) = client.put_pair(format!("k/{n:04}"), value(b'f')).await {
            assert_eq!((status.code, status.message.as_str()), (8, NO_SPACE));
            return n;
        }
    }
    panic!("the disk is never full");
}

/// Polls an HTTP endpoint until `wanted` holds; the server checks the disk only periodically.
fn wait_for_page(target: &Target, path: &str, wanted: impl Fn(u16, &str) -> bool) {
    wait::until(|| {
        let (status, body) = page(target.addr(), path).unwrap();
        wait::check(wanted(status, &body), format!("{path}: {status} {body}"))
    });
}

/// Status, metrics, alarms and health all show that the disk is full.
async fn is_said(target: &Target, client: &Client) -> u64 {
    let begun = Instant::now();
    // A put may be rejected before the node concludes that the disk stays full.
    let up = loop {
        let up = client.alarm(&alarms(0, 0)).await.unwrap().alarms;
        if !up.is_empty() || begun.elapsed() > WAIT_TIMEOUT {
            break up;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    assert_eq!(up.iter().map(|up| up.alarm).collect::<Vec<_>>(), [1]);
    let (status, health) = page(target.addr(), "/health").unwrap();
    assert_eq!(status, 503);
    assert!(health.contains("ALARM NOSPACE"), "{health}");
    // As in etcd, the node is still ready and serves reads.
    assert_eq!(page(target.addr(), "/readyz").unwrap().0, 200);
    let log = target.process().log_text();
    assert!(log.contains("the disk is full"), "{log}");
    let lease = pb::LeaseGrantRequest { ttl: 60, id: 7 };
    let refused = client.lease_grant(&lease).await.unwrap_err();
    assert_eq!(refused.message, NO_SPACE);
    up[0].member_id
}

/// Recovers by deleting half the keys, compacting and defragmenting; puts then succeed again.
async fn way_out(target: &Target, client: &Client, member: u64, half: usize) {
    let revoke = pb::LeaseRevokeRequest { id: 5 };
    client.lease_revoke(&revoke).await.unwrap();
    let old = span("k/", &format!("k/{half:04}"));
    let deleted = client.delete_range(&old).await.unwrap();
    let revision = deleted.header.unwrap().revision;
    client.compact_at(revision, true).await.unwrap();
    client.defragment(&pb::DefragmentRequest {}).await.unwrap();
    wait_for_page(target, "/metrics", |_, text| {
        text.contains("\nstoa_disk_full 0\n")
    });
    assert_eq!(
        client.put_pair("a", "1").await.unwrap_err().message,
        NO_SPACE,
        "the alarm is up until it is disarmed"
    );
    client.alarm(&alarms(2, member)).await.unwrap();
    client.put_pair("a", value(b'a')).await.unwrap();
    assert_eq!(page(target.addr(), "/health").unwrap().0, 200);
}

async fn count(client: &Client, from: &str, to: &str) -> i64 {
    let all = pb::RangeRequest {
        key: Bytes::copy_from_slice(from.as_bytes()),
        range_end: Bytes::copy_from_slice(to.as_bytes()),
        count_only: true,
        ..Default::default()
    };
    client.range(&all).await.unwrap().count
}

fn fills_and_recovers(restarts: bool) {
    let volume = Volume::mount(200).unwrap();
    let mut target = on(&volume, if restarts { "nvme-plp" } else { "virtio" });
    target.restart().unwrap();
    let taken = run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        let lease = pb::LeaseGrantRequest { ttl: 6000, id: 5 };
        client.lease_grant(&lease).await.unwrap();
        let taken = fill(&client).await;
        assert!(taken > 50, "only {taken} MiB of 200 serve for data");
        taken
    });
    if restarts {
        // Each start opens a new log segment.
        for _ in 0..6 {
            assert_eq!(target.stop().unwrap().unwrap().code(), Some(0));
            target.restart().unwrap();
        }
    }
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        assert_eq!(count(&client, "k/", "k0").await, taken as i64);
        client.put_pair("b", value(b'b')).await.unwrap_err();
        let member = is_said(&target, &client).await;
        way_out(&target, &client, member, taken / 2).await;
        assert_eq!(count(&client, "k/", "k0").await, (taken - taken / 2) as i64);
        let last = format!("k/{:04}", taken - 1);
        let kept = client.get(last.as_str(), "").await.unwrap();
        assert!(kept.kvs[0].value == value(b'f'), "{last} is as it was");
    });
    target.kill();
    target.restart().unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        assert_eq!(
            count(&client, "\0", "\0").await,
            1 + (taken - taken / 2) as i64
        );
    });
}

#[test]
#[ignore = "tests/run system"]
fn recovers_from_full_disk_through_api() {
    fills_and_recovers(false);
}

#[test]
#[ignore = "tests/run system"]
fn recovers_from_full_disk_after_restarts() {
    fills_and_recovers(true);
}

/// Another program fills the disk. No request hangs, and the server recovers without a restart once
/// space is freed.
#[test]
#[ignore = "tests/run system"]
fn recovers_when_external_files_are_deleted() {
    let volume = Volume::mount(200).unwrap();
    let mut target = on(&volume, "virtio");
    target.restart().unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        client.put_pair("k/1", value(b'1')).await.unwrap();
        client.put_pair("k/2", value(b'2')).await.unwrap();
        // Leave a little for the server's output and for segments being preallocated.
        let ballast = volume.fill(512 << 10).unwrap();
        fill(&client).await;
        let member = is_said(&target, &client).await;
        let deleted = client.delete_range(&span("k/0", "k/2")).await.unwrap();
        client
            .compact_at(deleted.header.unwrap().revision, true)
            .await
            .unwrap();
        // The rewrite may run out of space, but must not fail otherwise.
        if let Err(status) = client.defragment(&pb::DefragmentRequest {}).await {
            assert_eq!(status.message, NO_SPACE);
        }
        std::fs::remove_file(&ballast).unwrap();
        wait_for_page(&target, "/metrics", |_, text| {
            text.contains("\nstoa_disk_full 0\n")
        });
        client.alarm(&alarms(2, member)).await.unwrap();
        client.put_pair("a", "1").await.unwrap();
        client.defragment(&pb::DefragmentRequest {}).await.unwrap();
        assert_eq!(count(&client, "k/2", "k/3").await, 1);
    });
}

/// etcd runs in 123 MB. Repeated overwrites must fit as long as their history is compacted.
#[test]
#[ignore = "tests/run release"]
fn runs_on_small_volume() {
    for (mib, profile) in [(64, "virtio"), (123, "nvme-plp"), (200, "nvme-plp")] {
        let volume = Volume::mount(mib).unwrap();
        let mut target = on(&volume, profile);
        for life in 0..3_u8 {
            target.restart().unwrap();
            run(async {
                let client = Client::connect(target.addr()).await.unwrap();
                for n in 0..40 {
                    let put = client.put_pair(format!("k{}", n % 4), value(life)).await;
                    let revision = put.unwrap().header.unwrap().revision;
                    if n % 8 == 7 {
                        client.compact_at(revision, true).await.unwrap();
                        client.defragment(&pb::DefragmentRequest {}).await.unwrap();
                    }
                }
                assert_eq!(client.alarm(&alarms(0, 0)).await.unwrap().alarms, []);
            });
            assert_eq!(target.stop().unwrap().unwrap().code(), Some(0), "{mib} MiB");
        }
    }
}

/// The calls leak neither files nor descriptors.
#[test]
#[ignore = "tests/run system"]
fn repeated_defragment_leaks_no_files() {
    let mut target = Target::start(Kind::Stoa(2), &[]).unwrap();
    let descriptors = |target: &Target| {
        let dir = format!("/proc/{}/fd", target.process().pid());
        std::fs::read_dir(dir).unwrap().count()
    };
    let files = |target: &Target| {
        let dirs = std::fs::read_dir(target.store_dir().join("pages")).unwrap();
        dirs.map(|dir| std::fs::read_dir(dir.unwrap().path()).unwrap().count())
            .sum::<usize>()
    };
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        client.put_pair("k", "v").await.unwrap();
        client.defragment(&pb::DefragmentRequest {}).await.unwrap();
        let before = descriptors(&target);
        for n in 0..60 {
            let put = client.put_pair(format!("k{}", n % 7), "v").await.unwrap();
            if n % 3 == 0 {
                client
                    .compact_at(put.header.unwrap().revision, false)
                    .await
                    .unwrap();
            }
            client.defragment(&pb::DefragmentRequest {}).await.unwrap();
        }
        let (now, files) = (descriptors(&target), files(&target));
        assert!(now < before + 20, "{now} descriptors, {before} before");
        assert!(files <= 2 * 3, "{files} page files for two shards");
    });
    assert_eq!(target.stop().unwrap().unwrap().code(), Some(0));
}
