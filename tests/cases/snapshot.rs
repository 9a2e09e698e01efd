//! Moves snapshots between Stoa and real etcd in both directions with etcd's tools; data,
//! revisions, leases and hashes must match. For a million keys and for gigabytes, run `cargo run
//! --release -p stoa-tests -- snapshot_bars`.
#![allow(clippy::unwrap_used, clippy::print_stderr)]

mod behind;
mod cut;
mod jump;
mod mismatch;
mod mistakes;
mod pairs;
mod permissions;
mod replay;
mod shards;
mod sight;
mod slow_start;
mod take_over;
mod terminal;
mod terms;
mod writes;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use sight::{same, sight};
use testkit::client::{Client, pair, pb, put_op, run, txn};
use testkit::node;
use testkit::peer;
use testkit::target::{Kind, Target};
use tests::history::replay;
use tests::snapshots::{LEVEL, command, restore_command, said, save_command, text, tools};
use writes::{compact, write};

const LIMIT: Duration = testkit::limit::WAIT_TIMEOUT;

fn start(kind: Kind) -> Target {
    Target::start(kind, &[]).unwrap()
}

/// What a command that succeeds prints to standard output.
fn ok(program: &Path, args: &[&str]) -> String {
    said(command(program, args)).unwrap()
}

fn stoa(args: &[&str]) -> String {
    ok(&node::stoa().unwrap(), args)
}

/// The exit code and the output of `stoa` when it refuses.
fn refused(args: &[&str]) -> (i32, String) {
    let out = command(&node::stoa().unwrap(), args).output().unwrap();
    assert!(!out.status.success(), "{args:?}: {}", text(&out));
    (out.status.code().unwrap(), text(&out))
}

fn save(target: &Target, etcdctl: &Path, name: &str) -> PathBuf {
    let file = target.home().join(name);
    said(save_command(target, etcdctl, &file)).unwrap();
    file
}

/// A stopped server on the snapshot that `etcdutl` or `stoa` restored.
fn restored(kind: Kind, program: &Path, file: &Path, more: &[&str]) -> Target {
    let target = Target::prepare(kind, &[]).unwrap();
    said(restore_command(&target, program, file, more)).unwrap();
    target
}

/// Checks that the first write after a restore gets revision `last + 1`.
async fn check_it_lives(target: &Target, last: i64) {
    let client = Client::connect(target.addr()).await.unwrap();
    let put = client
        .put_pair("after".to_owned(), "x".to_owned())
        .await
        .unwrap();
    assert_eq!(put.header.unwrap().revision, last + 1);
}

#[test]
#[ignore = "tests/run compat"]
fn snapshot_chunks_carry_storage_version() {
    for kind in [Kind::Etcd, Kind::Stoa(1)] {
        let target = Target::start(kind, &[]).unwrap();
        run(async {
            let client = Client::connect(target.addr()).await.unwrap();
            let path = "/etcdserverpb.Maintenance/Snapshot";
            let mut parts = client
                .server_stream::<_, pb::SnapshotResponse>(path, &pb::SnapshotRequest {})
                .await
                .unwrap();
            let mut count = 0;
            while let Some(part) = parts.next().await.unwrap() {
                assert_eq!(part.version, "3.7.0");
                count += 1;
            }
            assert!(count > 1, "the file and its hash");
        });
    }
}

#[test]
#[ignore = "tests/run compat"]
fn etcd_restores_stoa_snapshot() {
    serves(LEVEL);
}

/// The snapshot uses nothing newer than etcd 3.5.
#[test]
#[ignore = "tests/run release, with its programs"]
fn etcd_3_5_restores_stoa_snapshot() {
    serves("3.5");
}

fn serves(version: &str) {
    let [etcdctl, etcdutl, etcd] = tools(version);
    let mut ours = start(Kind::Stoa(3));
    run(async { write(&Client::connect(ours.addr()).await.unwrap()).await });
    let (past, hashes) = ([100, 150, 151, 260, 300], [0, 200, 300]);
    let seen = run(sight(&ours, &past, &hashes));
    let file = save(&ours, &etcdctl, "stoa.db");
    let place = file.to_str().unwrap();
    if version == LEVEL {
        check_status(&etcdutl, place);
        // `etcdutl hashkv` modifies its input, so use a copy.
        let copy = ours.home().join("copy.db");
        std::fs::copy(&file, &copy).unwrap();
        let copy = copy.to_str().unwrap();
        let hashed = ok(&etcdutl, &["hashkv", copy, "-w", "json"]);
        let hashed: serde_json::Value = serde_json::from_str(&hashed).unwrap();
        assert_eq!(hashed["hash"], seen.hashes[0].0);
    }
    let mut theirs = restored(Kind::EtcdAt(etcd), &etcdutl, &file, &[]);
    theirs.restart().unwrap();
    same(&run(sight(&theirs, &past, &hashes)), &seen);
    run(check_it_lives(&theirs, seen.revision));
    // Enough deletes that etcd has to merge pages that it did not make.
    let client = ["--endpoints", &theirs.endpoint(), "del", "", "--from-key"].map(str::to_owned);
    let client: Vec<&str> = client.iter().map(String::as_str).collect();
    ok(&etcdctl, &client);
    run(async {
        let client = Client::connect(theirs.addr()).await.unwrap();
        compact(&client, seen.revision + 2).await;
        client.defragment(&pb::DefragmentRequest {}).await.unwrap();
    });
    ours.stop().unwrap();
}

/// `stoa snapshot status` prints the same as etcd's own tool, and the version of the file.
fn check_status(etcdutl: &Path, place: &str) {
    for form in ["simple", "json", "table", "fields"] {
        let args = ["snapshot", "status", place, "-w", form];
        let said = stoa(&args);
        assert_eq!(said, ok(etcdutl, &args), "{form}");
        assert!(said.contains("3.7.0"), "{said}");
    }
}

#[test]
#[ignore = "tests/run compat"]
fn stoa_restores_etcd_snapshot() {
    let etcdctl = peer::reference("etcdctl");
    for peer in peer::etcds() {
        let theirs = start(Kind::EtcdAt(peer.path));
        run(async { write(&Client::connect(theirs.addr()).await.unwrap()).await });
        let (past, hashes) = ([100, 150, 151, 260, 300], [0, 300]);
        let seen = run(sight(&theirs, &past, &hashes));
        let file = save(&theirs, &etcdctl.path, "etcd.db");
        if peer.version.starts_with(LEVEL) {
            check_status(&peer::reference("etcdutl").path, file.to_str().unwrap());
        }
        let program = node::stoa().unwrap();
        let mut ours = restored(Kind::Stoa(4), &program, &file, &["--shards", "4"]);
        ours.restart().unwrap();
        eprintln!("etcd {}", peer.version);
        same(&run(sight(&ours, &past, &hashes)), &seen);
        run(check_it_lives(&ours, seen.revision));
        // The restore wrote the last checkpoint; later writes are replayed from the log.
        ours.restart().unwrap();
        let after = run(sight(&ours, &past, &[]));
        assert_eq!((after.revision, after.past), (seen.revision + 1, seen.past));
    }
}

#[test]
#[ignore = "tests/run compat"]
fn restore_may_change_shard_count() {
    let etcdctl = peer::reference("etcdctl");
    let first = start(Kind::Stoa(3));
    run(async { write(&Client::connect(first.addr()).await.unwrap()).await });
    let past = [100, 150, 151, 260, 300];
    let seen = run(sight(&first, &past, &[0, 200, 300]));
    let file = save(&first, &etcdctl.path, "stoa.db");
    let program = node::stoa().unwrap();
    for shards in [1, 8] {
        let more = ["--shards", &shards.to_string()];
        let mut second = restored(Kind::Stoa(shards), &program, &file, &more);
        second.restart().unwrap();
        same(&run(sight(&second, &past, &[0, 200, 300])), &seen);
        // A watch finds the whole history that is not compacted.
        run(async {
            let client = Client::connect(second.addr()).await.unwrap();
            let history = replay(&client, 150, seen.revision, LIMIT).await.unwrap();
            history.dense(150, seen.revision).unwrap();
        });
        run(check_it_lives(&second, seen.revision));
    }
}

#[test]
#[ignore = "tests/run compat"]
fn bump_revision_marks_compacted() {
    let etcdctl = peer::reference("etcdctl");
    let first = start(Kind::Stoa(2));
    run(async { write(&Client::connect(first.addr()).await.unwrap()).await });
    let seen = run(sight(&first, &[], &[]));
    let file = save(&first, &etcdctl.path, "stoa.db");
    let program = node::stoa().unwrap();
    let more = [
        "--bump-revision",
        "1000000",
        "--mark-compacted",
        "--shards",
        "2",
    ];
    let mut second = restored(Kind::Stoa(2), &program, &file, &more);
    second.restart().unwrap();
    let raised = seen.revision + 1_000_000;
    let after = run(sight(&second, &[raised - 1], &[0]));
    assert_eq!((after.revision, &after.kvs), (raised, &seen.kvs));
    assert_eq!(after.leases, seen.leases);
    assert!(after.past[0].as_ref().unwrap_err().contains("compacted"));
    assert_eq!(after.hashes[0].1, raised);
    run(check_it_lives(&second, raised));
    let place = file.to_str().unwrap();
    for flag in [&["--bump-revision", "5"][..], &["--mark-compacted"]] {
        let line = [&["snapshot", "restore", place, "--data-dir", "never"], flag].concat();
        let (code, said) = refused(&line);
        assert!(code == 10 && said.contains("together"), "{said}");
    }
}

#[test]
#[ignore = "tests/run compat"]
fn corrupt_and_truncated_snapshots_are_rejected() {
    let etcdctl = peer::reference("etcdctl");
    let ours = start(Kind::Stoa(2));
    run(async { write(&Client::connect(ours.addr()).await.unwrap()).await });
    let file = save(&ours, &etcdctl.path, "whole.db");
    let whole = std::fs::read(&file).unwrap();
    let (bad, dir) = (ours.home().join("bad.db"), ours.home().join("made"));
    let (place, made) = (bad.to_str().unwrap(), dir.to_str().unwrap());
    let restore = ["snapshot", "restore", place, "--data-dir", made];
    let check = |bytes: &[u8], skip: bool, why: &str| {
        std::fs::write(&bad, bytes).unwrap();
        let more: &[&str] = if skip { &["--skip-hash-check"] } else { &[] };
        let (code, said) = refused(&[&restore, more].concat());
        assert!(code == 23 && said.contains(why), "{code}: {said}");
        assert!(!dir.exists(), "nothing is left of it");
    };
    let mut flipped = whole.clone();
    flipped[5 * 4096 + 100] ^= 1;
    check(&flipped, false, "SHA-256 mismatch");
    let (code, said) = refused(&["snapshot", "status", place]);
    assert!(code == 23 && said.contains("SHA-256"), "{said}");
    check(&whole[..whole.len() - 32], false, "no integrity hash");
    check(&whole[..whole.len() - 4096], false, "SHA-256 mismatch");
    check(&whole[..20_480], true, "file is truncated");
    check(b"no database at all", true, "no valid meta page");
    check(b"", true, "no valid meta page");
    let mut torn = whole.clone();
    torn[3 * 4096..6 * 4096].fill(0);
    check(&torn, true, "page");
    // A copied database file has no trailing hash and needs `--skip-hash-check`.
    std::fs::write(&bad, &whole[..whole.len() - 32]).unwrap();
    stoa(&[&restore[..], &["--skip-hash-check"]].concat());
    assert!(dir.join("member/stoa/SUPERBLOCK").exists());
    std::fs::create_dir(dir.join("member.etcd")).unwrap();
    let (code, said) = refused(&[&restore[..], &["--skip-hash-check"]].concat());
    assert!(code == 10 && said.contains("not empty"), "{said}");
    assert!(said.contains(r#"has "member", "member.etcd";"#), "{said}");
}

/// Restore progress is shown on a terminal but not on a pipe.
#[test]
#[ignore = "tests/run compat"]
fn restore_shows_progress_only_on_terminal() {
    let etcdctl = peer::reference("etcdctl");
    let first = start(Kind::Stoa(2));
    run(async {
        let client = Client::connect(first.addr()).await.unwrap();
        write(&client).await;
        for n in 0..40 {
            client
                .put_pair(format!("big{n}"), vec![b'v'; 100_000])
                .await
                .unwrap();
        }
    });
    let file = save(&first, &etcdctl.path, "stoa.db");
    let program = node::stoa().unwrap();
    let prepare = || Target::prepare(Kind::Stoa(2), &[]).unwrap();
    let (second, third) = (prepare(), prepare());
    let line = restore_command(&second, &program, &file, &["--shards", "2"]);
    let (status, screen) = terminal::shown(line);
    assert!(status.success(), "{screen}");
    for step in ["checking", "restoring"] {
        let bars = screen.split('\r').filter(|line| line.contains(step));
        let bars: Vec<_> = bars.collect();
        let has_bar = bars
            .iter()
            .all(|bar| bar.contains("[") && bar.contains("B/s"));
        assert!(!bars.is_empty() && has_bar, "{step}: {screen:?}");
    }
    let mut line = restore_command(&third, &program, &file, &["--shards", "2"]);
    let out = line.output().unwrap();
    assert!(
        out.status.success() && out.stderr.is_empty(),
        "{}",
        text(&out)
    );
}

/// A snapshot taken during writes and compactions is consistent at one settled revision.
#[test]
#[ignore = "tests/run compat"]
fn snapshot_is_consistent_under_writes_and_compactions() {
    let etcdctl = peer::reference("etcdctl");
    let ours = start(Kind::Stoa(3));
    let (addr, over) = (ours.addr(), Arc::new(AtomicBool::new(false)));
    let stop = over.clone();
    let writer = std::thread::spawn(move || {
        run(async {
            let client = Client::connect(addr).await.unwrap();
            let mut rounds = 0;
            while !stop.load(Ordering::SeqCst) {
                // Each revision writes both keys of a pair.
                let puts = ["left", "right"].map(|side| {
                    put_op(pair(
                        format!("{side}{}", rounds % 50),
                        format!("{rounds}{}", "x".repeat(2000)),
                    ))
                });
                let txn = txn(puts.to_vec());
                let done = client.txn(&txn).await.unwrap();
                let revision = done.header.unwrap().revision;
                if rounds % 100 == 99 {
                    let revision = revision - 20;
                    client.compact_at(revision, false).await.unwrap();
                }
                rounds += 1;
            }
            rounds
        })
    });
    let program = node::stoa().unwrap();
    let files: Vec<PathBuf> = (0..4)
        .map(|n| save(&ours, &etcdctl.path, &format!("{n}.db")))
        .collect();
    over.store(true, Ordering::SeqCst);
    let rounds: i64 = writer.join().unwrap();
    let mut last = 0;
    for file in files {
        let mut second = restored(Kind::Stoa(2), &program, &file, &["--shards", "2"]);
        second.restart().unwrap();
        let found = run(sight(&second, &[], &[0]));
        let hash_there = run(async {
            let client = Client::connect(ours.addr()).await.unwrap();
            let ask = pb::HashKvRequest {
                revision: found.revision,
            };
            client
                .hash_kv(&ask)
                .await
                .map(|hash| (hash.hash, hash.compact_revision))
        });
        // Unless a compaction intervened, the hash must match the source's.
        if let Ok(there) = hash_there
            && there.1 == found.hashes[0].1
        {
            assert_eq!(there, found.hashes[0]);
        }
        assert!(found.revision >= last && found.revision <= rounds + 1);
        last = found.revision;
        let (left, right): (Vec<_>, Vec<_>) =
            found.kvs.iter().partition(|kv| kv.key.starts_with(b"left"));
        assert_eq!(left.len(), right.len());
        for (left, right) in left.iter().zip(&right) {
            assert_eq!(
                (left.value, left.numbers[1]),
                (right.value, right.numbers[1])
            );
        }
    }
    assert!(last > 1, "something was written");
    // With the snapshots finished, compacted data can be removed.
    run(async {
        let client = Client::connect(ours.addr()).await.unwrap();
        compact(&client, rounds).await;
    });
}

/// As operators do it: restore with only the directory flag, then start the server with its usual
/// flags.
#[test]
#[ignore = "tests/run compat"]
fn default_restore_starts_with_usual_flags() {
    let [etcdctl, etcdutl, _] = tools(LEVEL);
    let stoa = node::stoa().unwrap();
    for (kind, program) in [(Kind::Etcd, &etcdutl), (Kind::StoaByDefault, &stoa)] {
        let first = start(kind.clone());
        run(async {
            let client = Client::connect(first.addr()).await.unwrap();
            client.put_pair("k", "v").await.unwrap();
        });
        let file = save(&first, &etcdctl, "plain.db");
        let mut second = Target::prepare(kind, &[]).unwrap();
        let data_dir = second.data_dir().display().to_string();
        let file = file.display().to_string();
        ok(
            program,
            &["snapshot", "restore", &file, "--data-dir", &data_dir],
        );
        second.restart().unwrap();
        run(async {
            let client = Client::connect(second.addr()).await.unwrap();
            assert_eq!(client.get("k", "").await.unwrap().kvs.len(), 1);
        });
    }
}
