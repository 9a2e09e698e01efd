//! One member's disk is full or corrupt. That member reports the specific error, the others
//! continue, and it is recovered as docs/reference/exit-codes.md describes. Stoa only: etcd exits
//! on a full disk and has different files.
#![allow(clippy::unwrap_used)]

use std::path::PathBuf;
use std::time::Duration;

use testkit::client::{pb, run};
use testkit::limit::Deadline;
use testkit::page::page;
use testkit::random::Random;
use testkit::target::{Kind, Target};
use testkit::volume::Volume;
use tests::clients::Clients;
use tests::damage::{files, flip_bit, written_end};
use tests::snapshots::{LEVEL, restore_command, said, save_command, tools};

use super::{TIMEOUT, UNAVAILABLE, WRITERS, answered, connect};

/// The exit code for corrupt data.
const CORRUPTION: i32 = 21;

const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

/// Returns the file to corrupt and the lowest offset to touch.
type Pick = fn(&Target) -> (PathBuf, u64);

fn largest(target: &Target, suffix: &str) -> PathBuf {
    let found = files(&target.data_dir(), |name| name.ends_with(suffix)).unwrap();
    let largest = found
        .into_iter()
        .max_by_key(|path| written_end(path).unwrap());
    largest.unwrap()
}

/// Essential files, corrupted one at a time.
const FILES: [(&str, Pick); 3] = [
    ("a log", |target| (largest(target, ".seg"), 8 * 4096 + 44)),
    ("an index", |target| (largest(target, ".index"), 4096)),
    ("the manifest", |target| (largest(target, "MANIFEST"), 64)),
];

/// Waits until the member has all acknowledged writes, so that there is something to damage.
async fn catch_up(target: &Target) {
    let client = connect(target).await;
    answered(async || client.get("w/", "").await).await;
}

#[test]
#[ignore = "tests/run release"]
fn corrupt_member_that_does_not_heal_is_rebuilt_by_hand() {
    let no_healing = "--heal-damage=false";
    let mut targets = Target::cluster(&Kind::Stoa(2), 3, &[no_healing]).unwrap();
    let clients = Clients::start(&targets, WRITERS, TIMEOUT);
    // Each member in turn, beginning with the leader.
    let first = run(Target::leader(&targets));
    for (turn, (what, pick)) in FILES.into_iter().enumerate() {
        let hit = (first + turn) % 3;
        clients.more(100).unwrap();
        run(catch_up(&targets[hit]));
        run(async {
            let client = connect(&targets[hit]).await;
            client.defragment(&pb::DefragmentRequest {}).await.unwrap();
        });
        clients.more(100).unwrap();
        run(catch_up(&targets[hit]));
        targets[hit].kill();
        let (file, from) = pick(&targets[hit]);
        flip_bit(&file, from, from + 16, &mut Random(from)).unwrap();
        let (status, log) = targets[hit].refused().unwrap();
        assert_eq!(status.code(), Some(CORRUPTION), "{what}: {log}");
        let name = file.strip_prefix(targets[hit].store_dir()).unwrap();
        let line = log
            .lines()
            .rfind(|line| line.starts_with("stoa: Corruption"));
        let line = line.unwrap();
        assert!(line.contains(name.to_str().unwrap()), "{what}: {line}");
        // The message includes the remedy.
        assert!(
            line.contains("--initial-cluster-state existing"),
            "{what}: {line}"
        );
        clients.more(100).unwrap();
        std::fs::remove_dir_all(targets[hit].data_dir()).unwrap();
        targets[hit].set_extra(&[no_healing, "--initial-cluster-state", "existing"]);
        targets[hit].restart().unwrap();
    }
    clients.more(100).unwrap();
    let told = clients.end().unwrap();
    run(told.check(&targets)).unwrap();
}

/// Forcing must not turn damaged data into the truth. The intact member carries on, and a snapshot
/// of it restores all three.
#[test]
#[ignore = "tests/run compat"]
fn only_intact_member_can_force_new_cluster() {
    let [etcdctl, ..] = tools(LEVEL);
    let mut targets = Target::cluster(&Kind::Stoa(2), 3, &[]).unwrap();
    let clients = Clients::start(&targets, WRITERS, TIMEOUT);
    clients.more(100).unwrap();
    let log = clients.end().unwrap();
    run(log.check(&targets)).unwrap();
    for target in &targets {
        run(async {
            connect(target)
                .await
                .defragment(&pb::DefragmentRequest {})
                .await
        })
        .unwrap();
    }
    for target in &mut targets {
        target.kill();
        target.set_extra(&["--force-new-cluster"]);
    }
    for (target, (what, pick)) in targets.iter_mut().zip(FILES).skip(1) {
        flip_bit(&pick(target).0, 64, 80, &mut Random(1)).unwrap();
        let (status, output) = target.refused().unwrap();
        assert_eq!(status.code(), Some(CORRUPTION), "{what}: {output}");
    }
    targets[0].restart().unwrap();
    run(log.check_kept(&targets[..1])).unwrap();

    let file = targets[0].home().join("saved.db");
    said(save_command(&targets[0], &etcdctl, &file)).unwrap();
    targets[0].kill();
    for target in &mut targets {
        std::fs::rename(target.data_dir().join("member"), target.home().join("old")).unwrap();
        let stoa = testkit::node::stoa().unwrap();
        said(restore_command(target, &stoa, &file, &["--shards=2"])).unwrap();
        target.set_extra(&[]);
    }
    Target::restart_all(&mut targets).unwrap();
    run(log.check_kept(&targets)).unwrap();
}

/// A unique 1 MiB value.
fn large(number: usize) -> String {
    format!("{number} {}", "v".repeat(1 << 20))
}

fn is_full(target: &Target) -> bool {
    let (_, text) = page(target.addr(), "/metrics").unwrap();
    text.contains("\nstoa_disk_full 1\n")
}

fn goes_on_beside_a_full_disk(pick: fn(usize) -> usize) {
    let volume = Volume::mount(100).unwrap();
    let mut targets = Target::prepare_cluster(&Kind::Stoa(2), 3).unwrap();
    let data = volume.path().join("data");
    targets[0].set_extra(&["--data-dir", data.to_str().unwrap()]);
    Target::restart_all(&mut targets).unwrap();
    let deadline = Deadline::start();
    while pick(run(Target::leader(&targets))) != 0 {
        deadline.check();
        run(Target::move_leader(&targets)).unwrap();
    }
    let filling = volume.fill(64 << 10).unwrap();
    let clients = Clients::start(&targets, WRITERS, TIMEOUT);
    clients.more(50).unwrap();
    // Write more than the log has preallocated. A leader change may lose a response.
    let mut count = 0;
    while !is_full(&targets[0]) {
        let put = async {
            connect(&targets[1])
                .await
                .put_pair("large", large(count))
                .await
        };
        let refused = run(put).err();
        let refused = refused.filter(|refused| refused.message == NO_SPACE);
        assert_eq!(refused, None, "the others have room");
        count += 1;
        assert!(count < 400, "100 MiB are never full");
    }
    clients.more(200).unwrap();
    let log = targets[0].process().log_text();
    assert!(log.contains("the disk is full"), "{log}");
    std::fs::remove_file(filling).unwrap();
    let deadline = Deadline::start();
    while is_full(&targets[0]) {
        deadline.check();
        clients.more(1).unwrap();
    }
    clients.more(50).unwrap();
    let told = clients.end().unwrap();
    run(told.check(&targets)).unwrap();
}

#[test]
#[ignore = "tests/run release"]
fn follower_with_full_disk_blocks_no_writes() {
    goes_on_beside_a_full_disk(|leader| (leader + 1) % 3);
}

#[test]
#[ignore = "tests/run release"]
fn leader_with_full_disk_transfers_leadership() {
    goes_on_beside_a_full_disk(|leader| leader);
}

/// With all disks full the leader rejects puts. Recovery is the same as for a single node.
#[test]
#[ignore = "tests/run system"]
fn cluster_with_all_disks_full_alarms_and_recovers() {
    let mut targets = Target::prepare_cluster(&Kind::Stoa(2), 3).unwrap();
    let mut volumes = Vec::new();
    for target in &mut targets {
        let volume = Volume::mount(100).unwrap();
        let data = volume.path().join("data");
        target.set_extra(&["--data-dir", data.to_str().unwrap()]);
        volumes.push(volume);
    }
    Target::restart_all(&mut targets).unwrap();
    run(async {
        let client = connect(&targets[0]).await;
        let mut count = 0;
        // There may be no leader while the members look for one with free space.
        loop {
            let put = client.put_pair(format!("k/{count}"), large(count)).await;
            match put {
                Err(refused) if refused.message == NO_SPACE => break,
                _ => count += 1,
            }
            assert!(count < 400, "100 MiB are never full");
        }
        let alarms = async || {
            let list = pb::AlarmRequest::default();
            answered(async || client.alarm(&list).await).await.alarms
        };
        assert_eq!(alarms().await.first().map(|up| up.alarm), Some(1));
        let all = pb::DeleteRangeRequest {
            key: "k/".into(),
            range_end: "k0".into(),
            ..Default::default()
        };
        let deleted = answered(async || client.delete_range(&all).await).await;
        let revision = deleted.header.unwrap().revision;
        // If a leader change loses the response, the retry finds the compaction done.
        let deadline = Deadline::start();
        while let Err(status) = client.compact_at(revision, true).await {
            deadline.check();
            if status.message.contains("has been compacted") {
                break;
            }
            assert_eq!(status.code, UNAVAILABLE, "{}", status.message);
        }
        for target in &targets {
            let own = connect(target).await;
            own.defragment(&pb::DefragmentRequest {}).await.unwrap();
        }
        // An alarm that is disarmed too early is raised again.
        let deadline = Deadline::start();
        while client.put_pair("a", "1").await.is_err() {
            deadline.check();
            for up in alarms().await {
                let disarm = pb::AlarmRequest {
                    action: 2,
                    member_id: up.member_id,
                    alarm: up.alarm,
                };
                answered(async || client.alarm(&disarm).await).await;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
}
