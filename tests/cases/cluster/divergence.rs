//! A damaged page is found and repaired, and a member with other data is found by each hash check.

use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;

use testkit::client::{Status, create, pb, run};
use testkit::limit::Deadline;
use testkit::page::{page, samples};
use testkit::process::free_port;
use testkit::target::{Kind, Target};
use testkit::wait;
use tests::damage::{files, forge};

use super::{UNAVAILABLE, answered, connect, put};

const VALUE: &[u8] = b"the value that was put";
const DATA_LOSS: u32 = 15;

/// Members that have `key` and some others in their pages.
fn filled(count: usize, flags: &[&str]) -> Vec<Target> {
    let targets = Target::cluster(&Kind::Stoa(2), count, flags).unwrap();
    run(async {
        let client = connect(&targets[0]).await;
        put(&client, "key", VALUE).await;
        for number in 0..12 {
            put(&client, format!("other{number}"), vec![number; 30_000]).await;
        }
        for target in &targets {
            let client = connect(target).await;
            answered(async || client.get("key", "").await).await;
            client.defragment(&pb::DefragmentRequest {}).await.unwrap();
        }
    });
    targets
}

/// A cache too small to be warmed, which would find the damage first.
const UNWARMED: &str = "--page-cache-bytes=1000000";

/// Kills the member and calls `change` with the file that has [`VALUE`], and the offset of that.
fn alter(target: &mut Target, change: fn(&mut [u8], usize)) -> PathBuf {
    target.kill();
    let found = files(&target.data_dir(), |name| name.ends_with(".pages")).unwrap();
    let altered = found.into_iter().find_map(|path| {
        let mut bytes = std::fs::read(&path).unwrap();
        let at = bytes.windows(VALUE.len()).rposition(|it| it == VALUE)?;
        change(&mut bytes, at);
        std::fs::write(&path, bytes).unwrap();
        Some(path)
    });
    altered.unwrap()
}

/// Pages found damaged, and those of them that are not repaired.
fn damage(target: &Target) -> [u64; 2] {
    let all = samples(target.addr());
    ["stoa_damaged_pages_found_total", "stoa_damaged_pages"].map(|name| all[name] as u64)
}

fn read(target: &Target) -> Result<Vec<u8>, u32> {
    let request = pb::RangeRequest {
        key: "key".into(),
        serializable: true,
        ..Default::default()
    };
    let found = run(async { connect(target).await.range(&request).await });
    found
        .map(|it| it.kvs[0].value.to_vec())
        .map_err(|it| it.code)
}

fn make_leader(targets: &[Target], at: usize) {
    wait::until(|| {
        run(Target::leader(targets)) == at || run(Target::move_leader(targets)) == Ok(at)
    });
}

/// The members that have the CORRUPT alarm.
fn alarmed(target: &Target) -> Vec<u64> {
    let list = async || connect(target).await.alarm(&Default::default()).await;
    let alarms = run(answered(list)).alarms.into_iter();
    alarms
        .filter(|it| it.alarm == 2)
        .map(|it| it.member_id)
        .collect()
}

fn assert_alarm_names(target: &Target) {
    wait::until(|| !alarmed(target).is_empty());
    let id = run(target.status()).unwrap().header.unwrap().member_id;
    assert_eq!(alarmed(target), [id]);
    let put = async || connect(target).await.put_pair("more", "v").await;
    wait::until(|| run(put()).unwrap_err().message == "etcdserver: corrupt cluster");
}

#[test]
#[ignore = "tests/run system"]
fn a_flipped_bit_is_found_reported_repaired_and_never_served() {
    let mut targets = filled(3, &[]);
    // The scrubber finds it on a follower, and a read on the leader.
    for (hit, flag) in ["--scrub-interval=100ms", "--scrub-rate=0"]
        .into_iter()
        .enumerate()
    {
        let file = alter(&mut targets[hit], |bytes, at| bytes[at] ^= 1);
        targets[hit].set_extra(&[flag, UNWARMED]);
        targets[hit].restart().unwrap();
        if hit == 1 {
            make_leader(&targets, hit);
            assert_eq!(read(&targets[hit]), Err(DATA_LOSS));
        }
        let target = &mut targets[hit];
        wait::until(|| damage(target) == [1, 0]);
        wait::until(|| target.process().log_text().contains("corrupt data page"));
        assert!(!file.exists());
        assert_eq!(read(target).unwrap(), VALUE);
        target.kill();
        target.restart().unwrap();
        assert_eq!(read(target).unwrap(), VALUE);
    }
    let hash = async |it| connect(it).await.hash_kv(&Default::default()).await;
    let hashes = [0, 1, 2].map(|at| run(hash(&targets[at])).unwrap().hash);
    assert_eq!(hashes, [hashes[2]; 3]);
}

#[test]
#[ignore = "tests/run system"]
fn a_single_node_reports_damage_until_the_versions_are_compacted() {
    let target = &mut filled(1, &[]).remove(0);
    alter(target, |bytes, at| bytes[at] ^= 1);
    target.set_extra(&["--scrub-interval=100ms", "--scrub-rate=1000000", UNWARMED]);
    let began = std::time::Instant::now();
    target.restart().unwrap();
    wait::until(|| samples(target.addr())["stoa_scrub_passes_total"] >= 3.0);
    let all = samples(target.addr());
    let budget = began.elapsed().as_secs_f64() * 1e6 + 65536.0;
    assert!((9e5..budget).contains(&all["stoa_scrub_bytes_total"]));
    assert_eq!(all["stoa_core_page_cache_bytes"] as u64, 0);
    assert_eq!((damage(target), read(target)), ([1, 1], Err(DATA_LOSS)));
    let probes = || {
        let paths = ["/health", "/health?serializable=true", "/livez", "/readyz"];
        paths.map(|path| page(target.addr(), path).unwrap().0)
    };
    assert_eq!(probes(), [503, 200, 200, 200]);
    run(async {
        let client = connect(target).await;
        for number in 0..12 {
            put(&client, format!("other{number}"), "new").await;
        }
        let revision = put(&client, "key", "new").await.header.unwrap().revision;
        client.compact_at(revision, true).await.unwrap();
    });
    wait::until(|| damage(target) == [1, 0]);
    assert_eq!(probes(), [200; 4]);
}

/// Sets or clears the CORRUPT alarm of a member, through that member.
async fn set_own_alarm(target: &Target, action: pb::alarm_request::AlarmAction) {
    let request = pb::AlarmRequest {
        action: action.into(),
        member_id: target.status().await.unwrap().header.unwrap().member_id,
        alarm: pb::AlarmType::Corrupt.into(),
    };
    answered(async || connect(target).await.alarm(&request).await).await;
}

#[test]
#[ignore = "tests/run system"]
fn a_member_under_its_own_alarm_refuses_reads_until_that_is_cleared() {
    use pb::alarm_request::AlarmAction::{Activate, Deactivate};
    for (count, hit) in [(1, 0), (3, 0), (3, 1)] {
        let mut targets = filled(count, &[]);
        make_leader(&targets, 0);
        let is_refused =
            |status: Status| status.code == UNAVAILABLE && status.message.contains("CORRUPT");
        run(async {
            let client = connect(&targets[hit]).await;
            let (mut requests, mut events) = client.watch().await.unwrap();
            requests.send(&create(Default::default())).unwrap();
            events.next().await.unwrap();
            set_own_alarm(&targets[hit], Activate).await;
            assert!(client.get("key", "").await.is_err_and(is_refused));
            assert!(client.get("a", "z").await.is_err_and(is_refused));
            assert!(events.next().await.is_err_and(is_refused));
            for other in targets.iter().filter(|it| it.addr() != targets[hit].addr()) {
                answered(async || connect(other).await.get("key", "").await).await;
            }
        });
        targets[hit].restart().unwrap();
        // What the manual's remedy asks of the member.
        assert_eq!(alarmed(&targets[hit]).len(), 1);
        run(async {
            let client = connect(&targets[hit]).await;
            assert!(client.get("key", "").await.is_err_and(is_refused));
            let members = pb::MemberListRequest { linearizable: true };
            answered(async || client.member_list(&members).await).await;
            client.hash_kv(&Default::default()).await.unwrap();
            set_own_alarm(&targets[hit], Deactivate).await;
            answered(async || client.get("key", "").await).await;
        });
    }
}

#[test]
#[ignore = "tests/run system"]
fn the_periodic_check_names_a_member_whose_history_differs() {
    let mut targets = filled(3, &["--corrupt-check-time=300ms"]);
    run(async { put(&connect(&targets[0]).await, "key", "later").await });
    assert_eq!(alarmed(&targets[0]), [0; 0]);
    alter(&mut targets[2], forge);
    targets[2].restart().unwrap();
    assert_alarm_names(&targets[2]);
}

#[test]
#[ignore = "tests/run system"]
fn the_compaction_check_names_a_leader_that_differs() {
    let flags = [
        "--feature-gates=CompactHashCheck=true",
        "--compact-hash-check-time=100ms",
        "--corrupt-check-time=0",
    ];
    let mut targets = filled(3, &flags);
    let (_, metrics) = page(targets[0].addr(), "/metrics").unwrap();
    for (gate, is_on) in [("CompactHashCheck", 1), ("LeaseCheckpoint", 0)] {
        let line = format!("feature_enabled{{name=\"{gate}\",stage=\"ALPHA\"}} {is_on}");
        assert!(metrics.contains(&line), "{line}");
    }
    alter(&mut targets[1], forge);
    targets[1].restart().unwrap();
    make_leader(&targets, 1);
    assert_eq!(alarmed(&targets[1]), [0; 0]);
    run(async { connect(&targets[1]).await.compact_at(5, false).await }).unwrap();
    assert_alarm_names(&targets[1]);
}

#[test]
#[ignore = "tests/run system"]
fn the_initial_check_stops_only_a_member_that_differs() {
    let mut targets = filled(3, &["--experimental-initial-corrupt-check"]);
    alter(&mut targets[2], forge);
    let (status, log) = targets[2].refused().unwrap();
    assert_eq!(status.code(), Some(21), "{log}");
    assert!(log.contains("found data inconsistency with peers"), "{log}");
    targets[2].set_extra(&[]);
    targets[2].restart().unwrap();
    targets[0].kill();
    targets[0].restart().unwrap();
    assert_eq!(read(&targets[0]).unwrap(), VALUE);
}

#[test]
#[ignore = "tests/run system"]
fn a_member_is_not_ready_during_its_initial_check() {
    let mut targets = filled(3, &[]);
    run(async {
        let client = connect(&targets[0]).await;
        for number in 0..30 {
            put(&client, format!("large{number}"), vec![number; 1 << 20]).await;
        }
    });
    let member = &mut targets[2];
    let clients = member.addr();
    let metrics = SocketAddr::new(clients.ip(), free_port().unwrap());
    member.kill();
    let flag = format!("--listen-metrics-urls=http://{metrics}");
    member.set_extra(&["--experimental-initial-corrupt-check", &flag]);
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let deadline = Deadline::start();
            while !page(metrics, "/readyz").is_ok_and(|(status, _)| status == 200) {
                deadline.check();
                std::thread::yield_now();
            }
            TcpStream::connect(clients).expect("a ready member listens");
        });
        member.restart().unwrap();
    });
}
