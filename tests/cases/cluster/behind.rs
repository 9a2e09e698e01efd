//! A member that is behind the others' retained logs, after a long absence or a lost disk, copies a
//! checkpoint from one of them.
#![allow(clippy::unwrap_used)]

mod full_disk;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use engine::request::route::shard_of;
use testkit::client::{Client, Receiver, Sender, create, pb, run};
use testkit::limit::{Deadline, WAIT_TIMEOUT};
use testkit::page::samples;
use testkit::process::Process;
use testkit::random::Random;
use testkit::target::{Kind, Target};
use testkit::wait;
use tests::damage::{files, flip_bit, written_end};
use tests::history::{History, all_keys};

use super::members::id;
use super::{UNAVAILABLE, connect, put};

/// Value size, and a count that exceeds what a log retains for lagging members.
const VALUE_BYTES: usize = 1 << 20;
const MANY: usize = 80;

/// Large values go to the first of this many shards, since the retention limit is per log.
const SHARDS: u16 = 3;

/// Logged, with the sender's id, when a copy begins.
const COPYING: &str = "fetching checkpoint";
/// Logged when a copy has been installed.
pub(super) const INSTALLED: &str = "installed checkpoint from peer";

const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(super) type Acknowledged = BTreeMap<i64, String>;

/// Puts `count` large values, and small ones for the other shards in between.
pub(super) async fn put_more(target: &Target, all: &mut Acknowledged, mut count: usize) {
    let client = connect(target).await;
    while count > 0 {
        let key = format!("w/{}", all.len());
        let is_large = shard_of(key.as_bytes(), SHARDS).0 == 0;
        count -= usize::from(is_large);
        let value = vec![b'v'; if is_large { VALUE_BYTES } else { 100 }];
        let told = put(&client, key.clone(), value).await;
        all.insert(told.header.unwrap().revision, key);
    }
}

/// Makes every running member write a checkpoint and release its log.
async fn checkpoint(targets: &[Target]) {
    for target in targets.iter().filter(|target| target.is_running()) {
        let client = connect(target).await;
        client.defragment(&pb::DefragmentRequest {}).await.unwrap();
    }
}

/// Writes until no log retains the entries that an absent member needs.
pub(super) async fn write_much(targets: &[Target], all: &mut Acknowledged) {
    let leads = Target::leader(targets).await;
    for count in [5, MANY] {
        put_more(&targets[leads], all, count).await;
        checkpoint(targets).await;
    }
}

/// Waits until the member has all data.
pub(super) async fn caught_up(target: &Target, all: &Acknowledged) {
    let whole = all.len() as i64;
    let count = pb::RangeRequest {
        key: "w/".into(),
        range_end: "w0".into(),
        count_only: true,
        ..Default::default()
    };
    // The member may restart meanwhile.
    let counted = async |target: &Target| {
        let client = Client::connect(target.addr()).await.ok()?;
        client.range(&count).await.ok().map(|told| told.count)
    };
    wait::until_async(async || counted(target).await == Some(whole)).await;
}

/// Checks that the member has all data and can form a quorum with one other member.
async fn is_whole(targets: &mut [Target], at: usize, all: &mut Acknowledged) {
    caught_up(&targets[at], all).await;
    let other = (at + 1) % 3;
    targets[other].kill();
    let left = (at + 2) % 3;
    Target::leader(targets).await;
    put_more(&targets[left], all, 5).await;
    targets[other].restart().unwrap();
    super::check(targets, all).await.unwrap();
}

/// Asserts exactly one checkpoint copy; repeating it would be costly with gigabytes.
fn has_copied(target: &Target) {
    let log = target.process().log_text();
    let copies = log.matches(INSTALLED);
    assert_eq!(copies.count(), 1, "{log}");
}

/// Scrapes until the members together report one completed transfer and none in progress.
fn report_one_copy(targets: &[Target], direction: &str) {
    let sum = |what: &str| -> f64 {
        let name = format!("etcd_network_snapshot_{direction}_{what}");
        let of = |target: &Target| samples(target.addr()).remove(&name);
        targets.iter().filter_map(of).sum()
    };
    wait::until(|| {
        let has_ended = sum("success") != 0.0 && sum("inflights_total") <= 0.0;
        wait::check(has_ended, format!("no {direction} ended"))
    });
    assert_eq!(sum("success"), 1.0);
    assert_eq!(sum("total_duration_seconds_count"), 1.0);
    assert!(sum("total_duration_seconds_sum") > 0.0);
}

#[test]
#[ignore = "tests/run release"]
fn lagging_member_catches_up_from_checkpoint() {
    for kind in super::with_etcd_in_long_runs(Kind::Stoa(SHARDS)) {
        let mut targets = Target::cluster(&kind, 3, &[]).unwrap();
        run(async {
            let mut all = Acknowledged::new();
            put_more(&targets[0], &mut all, 5).await;
            let away = (Target::leader(&targets).await + 1) % 3;
            targets[away].kill();
            write_much(&targets, &mut all).await;
            targets[away].restart().unwrap();
            is_whole(&mut targets, away, &mut all).await;
            if matches!(kind, Kind::Stoa(_)) {
                has_copied(&targets[away]);
            }
        });
    }
}

/// Restarts the member with an empty disk. Stoa only: etcd requires removing and re-adding it.
fn lose_disk(target: &mut Target) {
    target.kill();
    std::fs::remove_dir_all(target.data_dir()).unwrap();
    target.set_extra(&["--initial-cluster-state", "existing"]);
    target.restart().unwrap();
}

/// Wipes a follower's disk after writing more than the logs retain. Returns its index.
async fn lose_one_disk(targets: &mut [Target], all: &mut Acknowledged) -> usize {
    let lost = (Target::leader(targets).await + 1) % 3;
    write_much(targets, all).await;
    lose_disk(&mut targets[lost]);
    lost
}

#[test]
#[ignore = "tests/run release"]
fn wiped_member_copies_checkpoint() {
    let mut targets = Target::cluster(&Kind::Stoa(SHARDS), 3, &[]).unwrap();
    run(async {
        let mut all = Acknowledged::new();
        let lost = lose_one_disk(&mut targets, &mut all).await;
        caught_up(&targets[lost], &all).await;
        report_one_copy(&targets[lost..=lost], "receive");
        report_one_copy(&targets, "send");
        is_whole(&mut targets, lost, &mut all).await;
        has_copied(&targets[lost]);
    });
}

/// Data copied from one checkpoint is reused for the next, so the copy finishes even if the others
/// checkpoint continuously.
#[test]
#[ignore = "tests/run release"]
fn transfer_finishes_despite_repeated_checkpoints() {
    let mut targets = Target::cluster(&Kind::Stoa(SHARDS), 3, &[]).unwrap();
    run(async {
        let mut all = Acknowledged::new();
        let lost = lose_one_disk(&mut targets, &mut all).await;
        let copied = || {
            let log = targets[lost].process().log_text();
            log.contains(INSTALLED)
        };
        let mut clients = Vec::new();
        for at in [(lost + 1) % 3, (lost + 2) % 3] {
            clients.push(connect(&targets[at]).await);
        }
        let mut at = 0;
        while !copied() {
            // Without a write there is nothing new to checkpoint.
            let key = format!("w/{at}");
            put(&clients[0], key, vec![b'v'; 1 << 10]).await;
            for client in &clients {
                client.defragment(&pb::DefragmentRequest {}).await.unwrap();
            }
            at = (at + 1) % all.len();
        }
        is_whole(&mut targets, lost, &mut all).await;
        assert!(
            !targets[lost]
                .process()
                .log_text()
                .contains("failed to fetch checkpoint")
        );
    });
}

/// The leader has a corrupt page and detects it when sending it.
#[test]
#[ignore = "tests/run release"]
fn corrupt_pages_are_not_transferred() {
    let mut targets = Target::cluster(&Kind::Stoa(1), 3, &[]).unwrap();
    run(async {
        let mut all = Acknowledged::new();
        write_much(&targets, &mut all).await;
        targets[2].kill();
        let pages = files(&targets[2].data_dir(), |name| name.ends_with(".pages")).unwrap();
        let end = written_end(&pages[0]).unwrap();
        flip_bit(&pages[0], end / 2, end / 2 + 2000, &mut Random(1)).unwrap();
        targets[2].restart().unwrap();
        super::lead(&targets, 2).await;
        lose_disk(&mut targets[0]);
        put_more(&targets[0], &mut all, 5).await;
        super::check(&targets[..2], &all).await.unwrap();
    });
}

/// Starts a member that is behind and pauses it while it copies pages. Returns `None` if the copy
/// ended first.
fn pause_during_copy(target: &Target) -> Option<Process> {
    let log = target.home().join("copy.log");
    std::fs::write(&log, "").unwrap();
    let mut process = Process::spawn(&mut target.command(), &log).unwrap();
    // By then it has removed the files of an earlier copy.
    process.wait_for_line(COPYING, 0, WAIT_TIMEOUT).unwrap();
    let has = |suffix: &str| {
        let found = files(&target.data_dir(), |name| name.ends_with(suffix));
        found.is_ok_and(|found| !found.is_empty())
    };
    let begun = Instant::now();
    while !has(".pages.incoming") && !process.log_text().contains(INSTALLED) {
        assert!(begun.elapsed() < WAIT_TIMEOUT, "no pages were copied");
        std::thread::sleep(POLL_INTERVAL);
    }
    process.signal(libc::SIGSTOP).unwrap();
    (has(".pages.incoming") && !has("MANIFEST.incoming")).then_some(process)
}

/// The receiver is killed during the first copy, and the sender during the second.
#[test]
#[ignore = "tests/run release"]
fn transfer_survives_receiver_and_sender_kills() {
    let mut targets = Target::cluster(&Kind::Stoa(SHARDS), 3, &[]).unwrap();
    let ids = [0, 1].map(|at: usize| format!("{:x}", run(id(&targets[at]))));
    let mut all = Acknowledged::new();
    targets[2].kill();
    let mut receiver = loop {
        run(write_much(&targets, &mut all));
        let Some(mut first) = pause_during_copy(&targets[2]) else {
            continue;
        };
        first.kill();
        // The signal may have come too late to keep it from committing the copy.
        let committed = files(&targets[2].data_dir(), |name| name == "MANIFEST.incoming");
        if committed.unwrap().is_empty()
            && let Some(second) = pause_during_copy(&targets[2])
        {
            break second;
        }
    };
    let log = receiver.log_text();
    let line = log.lines().rfind(|line| line.contains(COPYING)).unwrap();
    let sender = ids.iter().position(|id| line.contains(id)).unwrap();
    targets[sender].kill();
    receiver.signal(libc::SIGCONT).unwrap();
    receiver.wait_for_line(INSTALLED, 0, WAIT_TIMEOUT).unwrap();
    run(async {
        caught_up(&targets[2], &all).await;
        // The sender stays down, so this write needs the receiver.
        put_more(&targets[2], &mut all, 1).await;
        super::check(&targets[2..], &all).await.unwrap();
    });
}

type Watch = (Sender<pb::WatchRequest>, Receiver<pb::WatchResponse>);

/// Watches all keys from revision `from`, waiting for the member to accept connections.
async fn watch_from(target: &Target, from: i64) -> Watch {
    let deadline = Deadline::start();
    loop {
        deadline.check();
        if let Ok(client) = Client::connect(target.addr()).await
            && let Ok((mut requests, responses)) = client.watch().await
            && requests.send(&create(all_keys(from))).is_ok()
        {
            return (requests, responses);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Reads a watch of the whole history until it reaches revision `last` or reports the compaction at
/// `last`, and checks that it has no gap. Resumes a broken stream as clientv3 does.
async fn follow(target: &Target, mut watch: Watch, last: i64) {
    let mut history = History::default();
    while history.last() < last {
        match watch.1.next().await {
            Ok(Some(response)) if response.canceled => {
                assert_eq!(response.compact_revision, last, "{response:?}");
                break;
            }
            Ok(Some(response)) => history.add(&response).unwrap(),
            Ok(None) | Err(_) => watch = watch_from(target, history.last().max(1) + 1).await,
        }
    }
    history.dense(2, history.last()).unwrap();
}

/// Counts the committed and the retained entries. Both are 0 until the member first publishes them.
pub(super) fn log_entries(target: &Target) -> [f64; 2] {
    let mut all = samples(target.addr());
    let names = ["stoa_log_committed_entries", "stoa_log_kept_entries"];
    names.map(|name| all.remove(name).unwrap_or(0.0))
}

/// Waits until the member has purged more than `entries` entries from its log.
pub(super) async fn until_purged(target: &Target, entries: f64) {
    wait::until_async(async || {
        let [committed, kept] = log_entries(target);
        committed - kept > entries
    })
    .await;
}

/// Unlike a dead member, a paused one keeps its connections open.
#[test]
#[ignore = "tests/run system"]
fn paused_member_blocks_no_writes_and_misses_no_events() {
    let mut targets = Target::cluster(&Kind::Stoa(1), 3, &[]).unwrap();
    let follower = (run(Target::leader(&targets)) + 1) % 3;
    let paused = targets.remove(follower);
    run(async {
        let mut all = Acknowledged::new();
        let mut watch = watch_from(&paused, 2).await;
        assert!(watch.1.next().await.unwrap().unwrap().created);
        put_more(&paused, &mut all, 1).await;
        let [had, _] = log_entries(&paused);
        paused.process().signal(libc::SIGSTOP).unwrap();
        write_much(&targets, &mut all).await;
        for target in &targets {
            until_purged(target, had).await;
        }
        let last = *all.keys().next_back().unwrap();
        let client = connect(&targets[0]).await;
        // If a leader change loses the response, the retry finds the compaction done.
        let deadline = Deadline::start();
        while let Err(status) = client.compact_at(last, false).await {
            deadline.check();
            if status.message.contains("has been compacted") {
                break;
            }
            assert_eq!(status.code, UNAVAILABLE, "{}", status.message);
        }
        paused.process().signal(libc::SIGCONT).unwrap();
        let followed = tokio::time::timeout(WAIT_TIMEOUT, follow(&paused, watch, last)).await;
        assert!(followed.is_ok(), "the watch stands still");
        caught_up(&paused, &all).await;
    });
}
