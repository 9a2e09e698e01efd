//! `stoa migrate` from a running etcd. The runs under kube-apiserver and Patroni are scenarios of
//! the manual.
#![allow(clippy::unwrap_used)]

mod backlog;
mod faults;
mod fence;
mod interrupted;
mod leases;
mod pause;
mod relay;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::SeqCst};
use std::time::Duration;

use testkit::client::{self, Client, delete_op, pair, pb, put_op, txn};
use testkit::limit::{Deadline, WAIT_TIMEOUT};
use testkit::peer;
use testkit::process::Process;
use testkit::target::{Kind, Target};
use testkit::wait;
use tests::migration::{Migration, wait_following};
use tests::snapshots::{command, said};

use self::relay::{Fate, Seen, relay};

/// So many bytes from an almost empty etcd end within its snapshot.
const IN_SNAPSHOT: usize = 12_000;

const CUT: [&str; 2] = ["cut", "--max-pause=180s"];
const SHARDS: [&str; 1] = ["--shards=3"];

fn migration(release: &str, members: usize) -> Migration {
    let etcd = Kind::EtcdAt(peer::require("etcd", release).path);
    let flags = ["--max-txn-ops=10000", "--bcrypt-cost=4"];
    Migration {
        etcd: vec![Target::start(etcd, &flags).unwrap()],
        stoa: Target::prepare_cluster(&Kind::Stoa(3), members).unwrap(),
        flags: Vec::new(),
    }
}

fn with_standby(members: usize) -> Migration {
    let mut it = migration("3.7", members);
    drop(it.start().unwrap());
    it.restore(&SHARDS).unwrap();
    it
}

/// Waits for a command's end, and returns what it printed.
fn outcome(command: &mut Process) -> std::io::Result<String> {
    match command.wait_exit(WAIT_TIMEOUT)?.success() {
        true => Ok(command.log_text()),
        false => Err(std::io::Error::other(command.log_text())),
    }
}

fn takes_writes(server: &Target) -> bool {
    match with(server, async |server| server.put_pair("count", "v").await) {
        Ok(_) => true,
        Err(status)
            if ["corrupt", "standby"]
                .iter()
                .any(|it| status.message.contains(it)) =>
        {
            false
        }
        Err(status) => panic!("{status}"),
    }
}

fn ctl(server: &Target, words: &str) -> std::io::Result<String> {
    let patient = [
        "--dial-timeout=180s",
        "--command-timeout=180s",
        "--keepalive-timeout=180s",
    ];
    let mut ctl = command(&peer::reference("etcdctl").path, &patient);
    ctl.args(["--endpoints", &server.endpoint()])
        .args(words.split(' '));
    said(ctl)
}

fn with<T>(server: &Target, work: impl AsyncFnOnce(Client) -> T) -> T {
    client::run(async { work(Client::connect(server.addr()).await.unwrap()).await })
}

#[track_caller]
fn fails(done: std::io::Result<String>, with: &str) {
    let error = done.unwrap_err().to_string();
    assert!(error.contains(with), "{error}");
}

fn span(key: &'static str, end: &'static str) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest {
        key: key.into(),
        range_end: end.into(),
        prev_kv: false,
    }
}

async fn leased(etcd: &Client, id: i64, ttl: i64) {
    etcd.lease_grant(&pb::LeaseGrantRequest { id, ttl })
        .await
        .unwrap();
    for name in ["b", "a"] {
        let put = pb::PutRequest {
            lease: id,
            ..pair(format!("leased/{id}/{name}"), "v")
        };
        etcd.put(&put).await.unwrap();
    }
}

/// Makes every kind of change, with the leases from `id` on, and returns the revision.
fn change(etcd: &Target, id: i64) -> i64 {
    with(etcd, async |etcd| {
        leased(&etcd, id, 5000 + id).await;
        leased(&etcd, id + 1, 5000).await;
        etcd.lease_revoke(&pb::LeaseRevokeRequest { id: id + 1 })
            .await
            .unwrap();
        etcd.lease_grant(&pb::LeaseGrantRequest {
            id: id + 2,
            ttl: 7000,
        })
        .await
        .unwrap();
        etcd.put_pair(*b"\0\xff", "").await.unwrap();
        for part in 0..3 {
            let put = |n| put_op(pair(format!("many/{part}/{n:01000}"), "v"));
            etcd.txn(&txn((0..1000).rev().map(put).collect()))
                .await
                .unwrap();
        }
        // One revision that is larger than any request, and has its keys out of order.
        let ops = vec![
            put_op(pair("z", "1")),
            delete_op(span("many/", "many0")),
            put_op(pair("a", "2")),
        ];
        etcd.txn(&txn(ops)).await.unwrap().header.unwrap().revision
    })
}

/// A lease's ID, its TTL and the number of its keys.
type Lease = (i64, i64, usize);

/// Everything that a client can read: keys, the events from `from` on, leases, and the hash.
fn contents(server: &Target, from: i64) -> (Vec<pb::KeyValue>, Vec<pb::Event>, Vec<Lease>, u32) {
    with(server, async |server| {
        let all = server.get("\0", "\0").await.unwrap();
        let (mut requests, mut responses) = server.watch().await.unwrap();
        let watch = pb::WatchCreateRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            start_revision: from,
            ..Default::default()
        };
        requests.send(&client::create(watch)).unwrap();
        let mut events: Vec<pb::Event> = Vec::new();
        while events.last().map(|it| it.kv.as_ref().unwrap().mod_revision)
            != all.header.map(|it| it.revision)
        {
            events.extend(responses.next().await.unwrap().unwrap().events);
        }
        let mut leases = Vec::new();
        for lease in server
            .lease_leases(&pb::LeaseLeasesRequest {})
            .await
            .unwrap()
            .leases
        {
            let request = pb::LeaseTimeToLiveRequest {
                id: lease.id,
                keys: true,
            };
            let found = server.lease_time_to_live(&request).await.unwrap();
            leases.push((lease.id, found.granted_ttl, found.keys.len()));
        }
        leases.sort_unstable();
        let hash = server
            .hash_kv(&pb::HashKvRequest { revision: 0 })
            .await
            .unwrap()
            .hash;
        (all.kvs, events, leases, hash)
    })
}

#[test]
#[ignore = "tests/run release"]
fn keys_history_and_leases_carry_over_from_every_release() {
    for release in peer::releases() {
        let mut it = migration(release, 1);
        change(&it.etcd[0], 10);
        let mut start = it.start().unwrap();
        // etcd compacts what the snapshot lacks before the standby runs.
        let compacted = change(&it.etcd[0], 20);
        wait::until(|| ctl(&it.etcd[0], "put more 1").is_ok() && kept_until(&start) > compacted);
        ctl(&it.etcd[0], &format!("compact {compacted}")).unwrap();
        it.restore(&SHARDS).unwrap();
        wait_following(&mut start).unwrap();
        change(&it.etcd[0], 30);
        ctl(&it.etcd[0], "lease revoke a").unwrap();
        with(&it.etcd[0], async |etcd| leased(&etcd, 10, 9000).await);

        assert!(it.run(&CUT).unwrap().contains("verified"));
        assert!(start.wait_exit(WAIT_TIMEOUT).unwrap().success());
        let expected = contents(&it.etcd[0], compacted + 1);
        assert!(
            contents(&it.stoa[0], compacted + 1) == expected,
            "{release}"
        );
        it.stoa[0].restart().unwrap();
        assert!(
            contents(&it.stoa[0], compacted + 1) == expected,
            "{release}"
        );
        let term = |server: &Target| client::run(server.status()).unwrap().raft_term;
        assert!(term(&it.stoa[0]) >= term(&it.etcd[0]));
        for write in ["put a 3", "del a", "lease grant 5", "lease revoke a"] {
            fails(ctl(&it.etcd[0], write), "corrupt cluster");
            ctl(&it.stoa[0], write).unwrap();
        }
        assert_eq!(ctl(&it.stoa[0], "get leased/10/a").unwrap(), "");
        fails(ctl(&it.stoa[0], "put a 4 --lease 1f"), "lease not found");
    }
}

/// The last revision that a waiting `start` has reported to keep.
fn kept_until(start: &Process) -> i64 {
    let log = start.log_text();
    let last = log
        .rsplit_once("changes up to revision ")
        .and_then(|(_, rest)| rest.split_once(';'));
    last.map_or(0, |(revision, _)| revision.parse().unwrap())
}

#[test]
#[ignore = "tests/run compat"]
fn users_that_change_meanwhile_carry_over() {
    for release in peer::releases() {
        let mut it = migration(release, 1);
        let as_root =
            |it: &Migration, words| ctl(&it.etcd[0], &format!("--user root:r {words}")).unwrap();
        for words in [
            "user add root:r",
            "user add gone:g",
            "role add root",
            "user grant-role root root",
            "auth enable",
        ] {
            ctl(&it.etcd[0], words).unwrap();
        }
        fails(it.run(&["rehearse"]), "root role");
        it.flags = vec!["--user=root:r"];
        assert!(it.run(&["rehearse"]).unwrap().contains("rehearsal passed"));
        let mut start = it.start().unwrap();
        it.restore(&SHARDS).unwrap();
        wait_following(&mut start).unwrap();
        fails(it.run(&["cut", "--to-user=gone:g"]), "permission denied");
        for words in [
            "user delete gone",
            "user add ann:a",
            "role add app",
            "role grant-permission app write k",
            "user grant-role ann app",
        ] {
            as_root(&it, words);
        }
        std::fs::write(it.etcd[0].home().join("secret"), "r\n").unwrap();
        let login = ["--to-user=root", "--to-password-file=secret"];
        it.run(&[CUT, login].concat()).unwrap();
        it.stoa[0].restart().unwrap();
        ctl(&it.stoa[0], "--user ann:a put k v").unwrap();
        fails(
            ctl(&it.stoa[0], "--user ann:a put other v"),
            "permission denied",
        );
        fails(
            ctl(&it.stoa[0], "--user gone:g get k"),
            "authentication failed",
        );
    }
}

#[test]
#[ignore = "tests/run compat"]
fn a_standby_only_reads_and_its_leases_wait_for_the_cut() {
    let mut it = migration("3.7", 1);
    let mut start = it.start().unwrap();
    it.restore(&SHARDS).unwrap();
    wait_following(&mut start).unwrap();
    with(&it.etcd[0], async |etcd| leased(&etcd, 7, 9000).await);
    let is_full = |stoa: &Target| {
        ctl(stoa, "lease timetolive 7")
            .unwrap()
            .contains("remaining(9000s)")
    };
    wait::until(|| is_full(&it.stoa[0]));
    ctl(&it.stoa[0], "alarm disarm").unwrap();
    // From a checkpoint.
    ctl(&it.stoa[0], "defrag").unwrap();
    it.stoa[0].restart().unwrap();
    let stoa = &it.stoa[0];
    for write in [
        "put a 1",
        "del a",
        "compact 2",
        "lease grant 5",
        "lease revoke 7",
        "role add r",
        "lease keep-alive --once 7",
    ] {
        fails(ctl(stoa, write), "standby refuses writes");
    }
    let page = |path| {
        said(command(
            "curl".as_ref(),
            &["-fsS", &(stoa.endpoint() + path)],
        ))
        .unwrap()
    };
    assert!(page("/stoa/").contains("is a standby"));
    wait::until(|| page("/metrics").contains("\nstoa_standby 1\n"));
    ctl(stoa, "endpoint health").unwrap();
    assert_eq!(ctl(stoa, "alarm list").unwrap(), "");
    ctl(&it.etcd[0], "put later seen").unwrap();
    wait::until(|| ctl(stoa, "get later").unwrap().contains("seen"));
    ctl(&it.etcd[0], "compact 4").unwrap();
    wait::until(|| ctl(stoa, "get later --rev 3").is_err());
    assert!(is_full(stoa));
    it.run(&CUT).unwrap();
    assert!(!is_full(stoa));
    // etcd applies no writes while it hashes.
    let metrics = testkit::page::samples(it.etcd[0].addr());
    assert_eq!(metrics["etcd_mvcc_hash_rev_duration_seconds_count"], 0.0);
    ctl(stoa, "lease keep-alive --once 7").unwrap();
}

#[test]
#[ignore = "tests/run compat"]
fn a_rehearsal_changes_nothing() {
    let it = migration("3.7", 1);
    change(&it.etcd[0], 10);
    let (before, dir) = (contents(&it.etcd[0], 2), it.stoa[0].home());
    let said = it
        .run(&["rehearse", "--dir", dir.to_str().unwrap()])
        .unwrap();
    assert!(said.contains(&format!("the hash {}", before.3)), "{said}");
    assert!(contents(&it.etcd[0], 2) == before);
    assert_eq!(ctl(&it.etcd[0], "alarm list").unwrap(), "");
    assert_eq!(dir.read_dir().unwrap().count(), 0);
    fails(
        it.run(&["rehearse", "--dir", "missing"]),
        "missing/stoa-rehearsal: no such directory",
    );
}

#[test]
#[ignore = "tests/run compat"]
fn a_standby_with_other_data_is_not_cut_over() {
    let (mut it, mut other) = (migration("3.7", 1), migration("3.7", 1));
    ctl(&it.etcd[0], "put k one").unwrap();
    ctl(&other.etcd[0], "put k two").unwrap();
    drop(it.start().unwrap());
    fails(it.run(&["start", "seed.db"]), "seed.db exists");
    it.restore(&SHARDS).unwrap();
    other.stoa[0].restart().unwrap();
    fails(other.run(&CUT), "not a standby");
    fails(
        it.run(&["cut", "--to", &other.etcd[0].endpoint()]),
        "not Stoa",
    );

    let wrong = other.etcd[0].endpoint();
    fails(it.run(&["cut", "--endpoints", &wrong]), "etcd has the hash");
    fails(it.run(&CUT), "the standby follows cluster");
    ctl(&other.etcd[0], "put k three").unwrap();
    ctl(&other.etcd[0], "compact 3").unwrap();
    let status = |etcd: &str| it.run(&["status", "--endpoints", etcd]);
    assert!(status(&wrong).unwrap().contains("cannot catch up"));
    fails(status(&it.stoa[0].endpoint()), "the same cluster");
    fails(
        it.run(&["follow", "--endpoints", &wrong]),
        "revision 3 was compacted",
    );
    ctl(&it.etcd[0], "put k v").unwrap();
    fails(ctl(&it.stoa[0], "put k v"), "standby");
}

fn run(scenario: &str) {
    let kubernetes = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("peer/kubernetes/bin");
    let python = crate::clients::python();
    crate::manual::run_with(
        scenario,
        &[("STOA_KUBERNETES", &kubernetes), ("STOA_PYTHON", &python)],
    );
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn manual_migrates_under_kube_apiserver() {
    run("migration_under_kube_apiserver");
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn manual_migrates_under_patroni() {
    run("migration_under_patroni");
}

#[test]
#[ignore = "tests/run release"]
fn manual_recovers_from_an_etcd_that_is_lost_for_good() {
    crate::manual::run("migration_that_loses_etcd");
}
