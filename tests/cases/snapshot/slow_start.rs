//! A member gets ready even if a supervisor kills every start before its work is done, as the
//! kubelet's startup probe does. A start is limited in bytes here, which unlike a time means the
//! same on any machine.

use std::time::Duration;

use testkit::client::run;
use testkit::limit::Deadline;
use testkit::node;
use testkit::page::samples;
use testkit::process::{Process, READY};
use testkit::target::{Kind, Target};
use tests::damage::files;
use tests::snapshots::{restore_command, said};
use tests::users::connect;

use super::sight::{StoreState, same, sight};
use super::{start, stoa};

const DATA_MIB: u8 = 100;
const START_BYTES: u64 = 40 << 20;

fn state(member: &Target) -> StoreState {
    run(sight(member, &[], &[0]))
}

fn fill(member: &Target) -> StoreState {
    run(async {
        let client = connect(member).await;
        for n in 0..DATA_MIB {
            for value in [vec![n; 1 << 20], vec![n]] {
                client.put_pair(format!("k{n}"), value).await.unwrap();
            }
        }
    });
    state(member)
}

/// `None` if a file was removed meanwhile.
fn page_bytes(member: &Target) -> Option<u64> {
    let pages = files(&member.data_dir(), |name| name.contains(".pages")).ok()?;
    pages.iter().map(|it| Some(it.metadata().ok()?.len())).sum()
}

/// Returns the process if it gets ready before it `is_late`.
fn start_until(member: &Target, mut is_late: impl FnMut() -> bool) -> Option<Process> {
    std::fs::write(member.log_path(), "").unwrap();
    let mut process = Process::spawn(&mut member.command(), &member.log_path()).unwrap();
    let deadline = Deadline::start();
    while !process.log_text().contains(READY) {
        deadline.check();
        assert_eq!(process.try_wait().unwrap(), None);
        if is_late() {
            return None;
        }
        std::thread::sleep(Duration::from_millis(2));
    }
    Some(process)
}

fn start_impatiently(member: &Target) -> Process {
    let attempt = |_| {
        let mut least = u64::MAX;
        start_until(member, || {
            page_bytes(member).is_some_and(|bytes| {
                least = least.min(bytes);
                bytes - least > START_BYTES
            })
        })
    };
    (0..20).find_map(attempt).expect("every start began anew")
}

#[test]
#[ignore = "tests/run release"]
fn import_outlasts_its_starts() {
    let mut members = Target::cluster(&Kind::Etcd, 2, &[]).unwrap();
    fill(&members[0]);
    run(async { connect(&members[0]).await.compact_at(9, true).await }).unwrap();
    let seen = state(&members[1]);
    for member in &mut members {
        member.stop().unwrap();
        member.become_kind(Kind::Stoa(2)).unwrap();
    }
    let _other = Process::spawn(&mut members[0].command(), &members[0].log_path()).unwrap();
    // The two form a cluster only if the interrupted hashing has the same result.
    let hashed = members[1].data_dir().join("member.import/fingerprint");
    start_until(&members[1], || {
        hashed.exists() || page_bytes(&members[1]) > Some(0)
    });
    let _ready = start_impatiently(&members[1]);
    same(&state(&members[1]), &seen);
}

#[test]
#[ignore = "tests/run system"]
fn change_of_the_shard_count_outlasts_its_starts() {
    let source = start(Kind::Stoa(1));
    let (seen, file) = (fill(&source), source.home().join("saved.db"));
    stoa(&[
        "snapshot",
        "save",
        "--endpoints",
        &source.endpoint(),
        file.to_str().unwrap(),
    ]);
    // No host has this many by default.
    let member = Target::prepare(Kind::StoaByDefault, &["--shards=17"]).unwrap();
    said(restore_command(&member, &node::stoa().unwrap(), &file, &[])).unwrap();
    let _ready = start_impatiently(&member);
    same(&state(&member), &seen);
    assert_eq!(samples(member.addr())["stoa_core_shards"], 17.0);
}

#[test]
#[ignore = "tests/run release"]
fn copy_of_a_checkpoint_outlasts_its_starts() {
    // A copy fetches two page files at once, and saves its progress when one is whole. With 32
    // shards a file has at most 10 MiB, so any two fit in a start.
    let mut members =
        Target::cluster(&Kind::StoaByDefault, 3, &["--shards=32", "--cores=1"]).unwrap();
    members[2].stop().unwrap();
    for _ in 0..2 {
        fill(&members[run(Target::leader(&members))]);
        for member in &members[..2] {
            run(async { connect(member).await.defragment(&Default::default()).await }).unwrap();
        }
    }
    let seen = state(&members[0]);
    let _ready = start_impatiently(&members[2]);
    same(&state(&members[2]), &seen);
    let sent = |it: &Target| samples(it.addr()).remove("etcd_network_snapshot_send_success");
    assert!(
        members.iter().any(|it| sent(it) >= Some(1.0)),
        "the log was enough"
    );
    let left = files(&members[2].data_dir(), |name| name.ends_with(".incoming")).unwrap();
    assert!(left.is_empty(), "{left:?}");
}
