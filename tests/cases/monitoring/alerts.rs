//! The shipped dashboard and alert rules, against clusters with real faults.

use std::os::unix::fs::FileExt;
use std::process::Command;

use serde_json::Value;
use testkit::cgroup::Cgroup;
use testkit::client::{pair, pb, put_op, run, txn};
use testkit::page::samples;
use testkit::process::{Process, done, free_port};
use testkit::target::{Kind, Target, disk_dir};
use testkit::throttle::Throttle;
use testkit::volume::Volume;
use testkit::wait;
use tests::authority::TestCa;
use tests::damage::files;
use time::{Duration, OffsetDateTime};

use super::prometheus::{Prometheus, shipped};
use super::{curl, on, put, raise};

fn scrape(targets: &[Target], ignored: &str) -> Prometheus {
    let addresses: Vec<_> = targets.iter().map(Target::addr).collect();
    Prometheus::start("stoa", &addresses, ignored)
}

fn try_put(target: &Target, key: &str, bytes: usize) {
    let _ = on(target, async |it| {
        let client = it.with_metadata(&[("hasleader", "true")]);
        client.put_pair(key, vec![b'v'; bytes]).await
    });
}

fn disarm(target: &Target) {
    wait::until(|| {
        on(target, async |client| {
            let alarms = client
                .alarm(&pb::AlarmRequest::default())
                .await
                .ok()?
                .alarms;
            for pb::AlarmMember { member_id, alarm } in alarms {
                client
                    .alarm(&pb::AlarmRequest {
                        action: 2,
                        member_id,
                        alarm,
                    })
                    .await
                    .ok()?;
            }
            Some(())
        })
    });
}

/// Checks the panels of the backup, or all others.
#[allow(clippy::print_stderr)]
fn every_panel_has_data(prometheus: &Prometheus, target: &Target, of_backup: bool) {
    let text = std::fs::read_to_string(shipped("dashboard.json")).unwrap();
    let text = text
        .replace("$job", "stoa")
        .replace("$__rate_interval", "1m");
    let dashboard: Value = serde_json::from_str(&text).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    assert!(panels.len() > 20);
    let is_wanted = |it: &&Value| it.to_string().contains("stoa_backup_") == of_backup;
    assert!(panels.iter().any(|it| is_wanted(&it)));
    for panel in panels
        .iter()
        .filter(|it| it["type"] != "row")
        .filter(is_wanted)
    {
        eprintln!("panel {}", panel["title"]);
        for query in panel["targets"].as_array().unwrap() {
            wait::until(|| {
                put(target, "k", "v");
                let series = prometheus.query(query["expr"].as_str().unwrap());
                series.into_iter().find(|it| it["value"][1] != "NaN")
            });
        }
    }
}

#[test]
#[ignore = "tests/run release"]
fn panels_have_data_and_alerts_follow_failing_members() {
    let throttle = Throttle::new(&disk_dir(), 3).unwrap();
    let mut targets = Target::cluster(&Kind::Stoa(2), 3, &[]).unwrap();
    // The volume is the machine's.
    let prometheus = scrape(&targets, "VolumeNearlyFull");
    every_panel_has_data(&prometheus, &targets[0], false);
    prometheus.is_quiet();

    let leader = run(Target::leader(&targets));
    let pid = targets[(leader + 1) % 3].process().pid();
    throttle.slow(pid).unwrap();
    prometheus.fires("SlowDisk", "FollowerLags", || {
        (0..3).for_each(|_| try_put(&targets[leader], "k", 1))
    });
    throttle.release(pid).unwrap();
    prometheus.is_quiet();

    let leader = leave_a_follower_behind(&mut targets);
    prometheus.fires("MemberDown PeerUnreachable FollowerLags", "", || {
        if !targets.iter().any(reports_lag) {
            Target::restart_all(&mut targets).unwrap();
            leave_a_follower_behind(&mut targets);
        }
    });
    let last = (0..3)
        .find(|at| *at != leader && targets[*at].is_running())
        .unwrap();
    (1..3).for_each(|step| targets[(last + step) % 3].kill());
    let lost_quorum = "MemberDown InsufficientMembers PeerUnreachable NoLeader RequestsFail";
    prometheus.fires(lost_quorum, "", || try_put(&targets[last], "k", 1));
    Target::restart_all(&mut targets).unwrap();
    prometheus.is_quiet();

    prometheus.fires("FrequentElections", "SlowDisk", || {
        drop(run(Target::move_leader(&targets)))
    });
    prometheus.is_quiet();
}

/// Returns the leader.
fn leave_a_follower_behind(targets: &mut [Target]) -> usize {
    let leader = run(Target::leader(targets));
    put(&targets[(leader + 1) % 3], "k", "v");
    targets[(leader + 1) % 3].kill();
    for _ in 0..30 {
        put(&targets[leader], "k", "v");
    }
    leader
}

/// A leader that is elected later knows nothing of a dead member's log.
fn reports_lag(target: &Target) -> bool {
    target.is_running() && samples(target.addr()).get("stoa_peer_lag_entries") > Some(&20.0)
}

#[test]
#[ignore = "tests/run release"]
fn alerts_follow_space_alarms_and_certificates() {
    let volumes = [(); 3].map(|()| Volume::mount(600).unwrap());
    let authority = TestCa::new();
    authority.make("server", 1, &["127.0.0.1"]);
    let mut targets = Target::prepare_cluster(&Kind::Stoa(1), 3).unwrap();
    for (target, volume) in targets.iter_mut().zip(&volumes) {
        target.set_extra(&[
            &format!("--data-dir={}/data", volume.path().display()),
            "--quota-backend-bytes=1000000",
            &format!(
                "--listen-metrics-urls=https://127.0.0.1:{}",
                free_port().unwrap()
            ),
            &format!("--cert-file={}", authority.file("server.pem").display()),
            &format!("--key-file={}", authority.file("server.key").display()),
        ]);
    }
    Target::restart_all(&mut targets).unwrap();
    let (prometheus, target) = (scrape(&targets, ""), &targets[0]);
    prometheus.is_quiet();

    while samples(target.addr())["etcd_mvcc_db_total_size_in_use_in_bytes"] < 820_000.0 {
        put(target, "k", &"v".repeat(30_000));
    }
    prometheus.fires("QuotaNearlyUsed", "", || {});
    let over_quota = "QuotaNearlyUsed NoSpaceAlarm RequestsRefused";
    prometheus.fires(over_quota, "", || try_put(target, "k", 200_000));
    wait::until(|| {
        on(target, async |client| {
            let revision = client.get("k", "").await.ok()?.header?.revision;
            let compacted = client.compact_at(revision, true).await;
            compacted
                .err()
                .is_none_or(|it| it.message.contains("compacted"))
                .then_some(())
        })
    });
    disarm(target);
    prometheus.is_quiet();

    raise(target, pb::AlarmType::Corrupt);
    prometheus.fires("CorruptAlarm", "", || {});
    disarm(target);
    prometheus.is_quiet();

    authority.make_as("server", 2, &["127.0.0.1"], |it| {
        it.not_after = OffsetDateTime::now_utc() + Duration::days(20);
    });
    prometheus.fires("CertificateExpires", "", || {});
    authority.make("server", 3, &["127.0.0.1"]);
    prometheus.is_quiet();
}

#[test]
#[ignore = "tests/run compat"]
fn alerts_follow_a_disk_that_fills() {
    let volume = Volume::mount(600).unwrap();
    let data = format!("--data-dir={}/data", volume.path().display());
    let targets = [Target::start(Kind::Stoa(1), &[&data]).unwrap()];
    let prometheus = scrape(&targets, "");
    prometheus.is_quiet();
    let ballast = volume.fill(85 << 20).unwrap();
    prometheus.fires("VolumeNearlyFull", "", || {});
    std::fs::rename(ballast, volume.path().join("first")).unwrap();
    volume.fill(0).unwrap();
    // The member frees its reserve, and with it may leave the last 15%.
    let possible = "VolumeNearlyFull NoSpaceAlarm RequestsRefused";
    prometheus.fires("DiskFull", possible, || {
        (0..3).for_each(|_| try_put(&targets[0], "k", 1 << 20))
    });
    volume.resize(4000).unwrap();
    prometheus.fires("", "", || disarm(&targets[0]));
}

#[test]
#[ignore = "tests/run release"]
fn alerts_follow_memory_that_fills() {
    let limit = Cgroup::new(256).unwrap();
    let mut targets = [Target::prepare(Kind::Stoa(1), &[]).unwrap()];
    targets[0].confine(limit.dir());
    targets[0].restart().unwrap();
    let prometheus = scrape(&targets, "VolumeNearlyFull");
    prometheus.is_quiet();
    // Keys that share little, so that the index grows fast.
    let long = |n: u64| put_op(pair(format!("{n:08}{}", "x".repeat(900)), "v"));
    let mut puts = (0..).map(long);
    let mut grow = || {
        let request = txn(puts.by_ref().take(100).collect());
        on(&targets[0], async |it| it.txn(&request).await).is_ok()
    };
    while grow() {}
    let possible = "NoSpaceAlarm RequestsRefused SlowDisk";
    prometheus.fires("IndexNearlyFull MemoryFull", possible, || {
        grow();
    });
}

#[test]
#[ignore = "tests/run release"]
fn alerts_follow_a_damaged_page() {
    const VALUE: &str = "the value that was put";
    let mut targets = [Target::start(
        Kind::Stoa(1),
        &["--scrub-interval=1s", "--page-cache-bytes=0"],
    )
    .unwrap()];
    put(&targets[0], "k", VALUE);
    on(&targets[0], async |it| {
        it.defragment(&pb::DefragmentRequest {}).await
    })
    .unwrap();
    // A page in the cache would be repaired from there.
    targets[0].restart().unwrap();
    let prometheus = scrape(&targets, "VolumeNearlyFull");
    prometheus.is_quiet();
    for path in files(&targets[0].data_dir(), |name| name.ends_with(".pages")).unwrap() {
        let bytes = std::fs::read(&path).unwrap();
        if let Some(at) = bytes
            .windows(VALUE.len())
            .rposition(|it| it == VALUE.as_bytes())
        {
            let file = std::fs::File::options().write(true).open(path).unwrap();
            file.write_all_at(&[bytes[at] ^ 1], at as u64).unwrap();
        }
    }
    prometheus.fires("DamageFound", "DamagedPages SlowDisk", || {});
    prometheus.fires("DamagedPages", "DamageFound", || {});
    let page = curl(&format!("{}/stoa/", targets[0].endpoint()), &[]);
    assert!(page.contains("1 found since the start, 1 not repaired"));
}

#[test]
#[ignore = "tests/run compat"]
fn alerts_follow_a_backup_that_fails() {
    let mut target = Target::start(Kind::Stoa(1), &[]).unwrap();
    target.kill();
    let metrics = format!("127.0.0.1:{}", free_port().unwrap());
    let mut backup = Command::new(testkit::node::stoa().unwrap());
    backup.args(["backup", "run", "--endpoints", &target.endpoint()]);
    backup
        .args(["--verify-interval=1s", "--listen-metrics", &metrics])
        .arg(target.home().join("backup"));
    let mut backup = Process::spawn(&mut backup, &target.home().join("backup.log")).unwrap();
    let prometheus = Prometheus::start("stoa-backup", &[metrics.parse().unwrap()], "");
    // The last is pending from the first snapshot until its verification.
    prometheus.fires("BackupTooOld BackupLags", "BackupNotVerified", || {});
    target.restart().unwrap();
    prometheus.is_quiet();
    every_panel_has_data(&prometheus, &target, true);
    let snapshot = files(&target.home().join("backup"), |it| it.ends_with(".db"))
        .unwrap()
        .remove(0);
    std::fs::write(&snapshot, "").unwrap();
    prometheus.fires("BackupDamaged", "BackupTooOld", || {});
    std::fs::remove_file(snapshot).unwrap();
    prometheus.is_quiet();
    backup.kill();
    prometheus.fires("BackupDown", "", || {});
}

#[test]
#[ignore = "tests/run release"]
fn rules_tell_faults_from_near_misses_at_their_real_durations() {
    let tests = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/cases/monitoring/rule_tests.yml"
    );
    done(Command::new("promtool").args(["test", "rules", tests])).unwrap();
}
