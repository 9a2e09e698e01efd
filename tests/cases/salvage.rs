//! `stoa salvage` brings back a lone member that exits with code 21.
#![allow(clippy::unwrap_used)]

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Output;

use serde_json::{Value, json};
use testkit::client::{pb, run};
use testkit::node::stoa;
use testkit::target::{Kind, Target};
use tests::damage::files;
use tests::snapshots::{LEVEL, command, restore_command, said, text, tools};
use tests::users::{connect, log_in, secure, with_token};

const SAVED: i64 = 300;
const LOGGED: i64 = 50;
const LEASE: i64 = 7;
const BUMP: [&str; 3] = ["--bump-revision", "1000000000", "--mark-compacted"];

fn key(number: i64) -> String {
    format!("key/{number:04}")
}

/// A killed server with users, a lease, a checkpoint and later writes. Its last key is large.
fn written() -> Target {
    let mut target = Target::start(Kind::Stoa(2), &[]).unwrap();
    run(async {
        secure(&connect(&target).await).await;
        let client = with_token(&target, log_in(&target, "root").await.unwrap()).await;
        let grant = pb::LeaseGrantRequest {
            id: LEASE,
            ttl: 900,
        };
        client.lease_grant(&grant).await.unwrap();
        for number in 0..SAVED + LOGGED {
            if number == SAVED {
                client.defragment(&pb::DefragmentRequest {}).await.unwrap();
            }
            let times = if number + 1 == SAVED + LOGGED {
                150_000
            } else {
                16
            };
            let put = pb::PutRequest {
                key: key(number).into(),
                value: key(number).repeat(times).into(),
                lease: if number == 0 { LEASE } else { 0 },
                ..Default::default()
            };
            client.put(&put).await.unwrap();
        }
    });
    target.kill();
    target
}

/// Zeroes the first block that has a key, in the files that end with `suffix`.
fn zero_block(target: &Target, suffix: &str, number: i64) {
    let key = key(number);
    let paths = files(&target.store_dir(), |name| name.ends_with(suffix)).unwrap();
    let place = |path: &PathBuf| {
        let bytes = fs::read(path).unwrap();
        let at = bytes
            .windows(key.len())
            .position(|it| it == key.as_bytes())?;
        Some((path.clone(), at as u64 / 4096 * 4096))
    };
    let (path, at) = paths.iter().find_map(place).unwrap();
    let file = File::options().write(true).open(path).unwrap();
    file.write_all_at(&[0; 4096], at).unwrap();
}

fn salvage(dir: &Path, file: &Path, more: &[&str]) -> Output {
    let _ = std::fs::remove_file(file);
    let mut command = command(&stoa().unwrap(), &["salvage"]);
    command.arg(file).arg("--data-dir").arg(dir).args(more);
    command.output().unwrap()
}

/// Salvages `target`, which must stay as it is. Returns the file and the report.
fn salvaged(target: &Target, more: &[&str], code: i32) -> (PathBuf, Value) {
    let tree = || {
        let paths = files(&target.data_dir(), |_| true).unwrap().into_iter();
        Vec::from_iter(paths.map(|it| (it.metadata().unwrap().modified().unwrap(), it)))
    };
    let (file, before) = (target.home().join("salvaged.db"), tree());
    let out = salvage(&target.data_dir(), &file, &[more, &["-w", "json"]].concat());
    assert_eq!(out.status.code(), Some(code), "{}", text(&out));
    assert_eq!(tree(), before);
    (file, serde_json::from_slice(&out.stdout).unwrap())
}

/// Restores `file`, and checks the users, the lease and each key's value.
fn assert_restores(kind: Kind, program: &Path, file: &Path, count: i64) {
    let mut target = Target::prepare(kind, &[]).unwrap();
    said(restore_command(&target, program, file, &BUMP)).unwrap();
    target.restart().unwrap();
    run(async {
        assert!(connect(&target).await.get(key(0), "").await.is_err());
        log_in(&target, "ann").await.unwrap();
        let client = with_token(&target, log_in(&target, "root").await.unwrap()).await;
        let all = client.get("key/", "key0").await.unwrap();
        assert_eq!((all.count, all.kvs[0].lease), (count, LEASE));
        assert!(
            all.kvs
                .iter()
                .all(|it| it.value.chunks(8).all(|part| part == it.key))
        );
        let ask = pb::LeaseTimeToLiveRequest {
            id: LEASE,
            keys: false,
        };
        let path = "/etcdserverpb.Lease/LeaseTimeToLive";
        let left: pb::LeaseTimeToLiveResponse = client.unary(path, &ask).await.unwrap();
        assert_eq!(left.granted_ttl, 900);
    });
}

#[test]
#[ignore = "tests/run system"]
fn member_with_a_zeroed_block_in_its_log_comes_back() {
    let mut target = written();
    zero_block(&target, ".seg", SAVED + 20);
    let (status, log) = target.refused().unwrap();
    assert_eq!(status.code(), Some(21), "{log}");
    assert!(log.contains("stoa salvage FILE --data-dir DIR"), "{log}");

    let (file, report) = salvaged(&target, &[], 0);
    assert_eq!(
        (&report["whole"], &report["revision"]),
        (&json!(true), &json!(SAVED + 21))
    );
    let lost = json!([{ "first": SAVED + 22, "last": SAVED + LOGGED + 1 }]);
    assert_eq!(
        (&report["lostRevisions"], &report["authentication"]),
        (&lost, &json!("on"))
    );
    assert_restores(Kind::Stoa(2), &stoa().unwrap(), &file, SAVED + 20);

    let (file, report) = salvaged(&target, &["--newest"], 26);
    assert_eq!(
        (&report["whole"], &report["deletedKeysMayBeBack"]),
        (&json!(false), &json!(true))
    );
    assert_restores(Kind::Stoa(2), &stoa().unwrap(), &file, SAVED + LOGGED - 1);
}

#[test]
#[ignore = "tests/run system"]
fn checkpoint_that_is_cut_in_half_is_made_up_for() {
    let target = written();
    for path in files(&target.store_dir().join("checkpoint"), |_| true).unwrap() {
        let file = File::options().write(true).open(path).unwrap();
        file.set_len(file.metadata().unwrap().len() / 2).unwrap();
    }
    let (file, report) = salvaged(&target, &[], 0);
    assert!(
        report["damage"].to_string().contains("MANIFEST"),
        "{report}"
    );
    assert_restores(Kind::Stoa(2), &stoa().unwrap(), &file, SAVED + LOGGED);
}

#[test]
#[ignore = "tests/run system"]
fn report_names_the_keys_of_a_damaged_page() {
    let target = written();
    fs::remove_dir_all(target.store_dir().join("wal")).unwrap();
    zero_block(&target, ".pages", SAVED - 1);
    let out = salvage(&target.data_dir(), &target.home().join("it's.db"), &[]);
    let said = text(&out);
    assert_eq!(out.status.code(), Some(26), "{said}");
    for part in [
        "PARTIAL",
        ".pages: damaged",
        "keys are lost:\n  key/0",
        "--wal-dir",
        r"it'\''s.db' ",
    ] {
        assert!(said.contains(part), "{part} in {said}");
    }
}

#[test]
#[ignore = "tests/run system"]
fn mistakes_are_refused_and_leave_no_file() {
    let mut target = Target::start(Kind::Stoa(1), &[]).unwrap();
    let (dir, home) = (target.data_dir(), target.home().to_owned());
    let refused = |dir: &Path, file: PathBuf, code, why: &str| {
        let out = salvage(dir, &file, &[]);
        assert_eq!(out.status.code(), Some(code), "{}", text(&out));
        assert!(text(&out).contains(why) && !file.exists(), "{}", text(&out));
    };
    refused(&dir, home.join("a.db"), 11, "in use");
    target.kill();
    refused(&dir, dir.join("a.db"), 10, "inside the member's directory");
    refused(
        &dir.join("member/snap"),
        home.join("a.db"),
        10,
        "not the data directory",
    );
    refused(
        &home.join("nowhere"),
        home.join("a.db"),
        10,
        "cannot be read",
    );
    for path in files(&target.store_dir(), |_| true).unwrap() {
        fs::write(path, "noise").unwrap();
    }
    refused(&dir, home.join("a.db"), 27, "no file of the store is sound");
}

#[test]
#[ignore = "tests/run compat"]
fn etcd_restores_a_salvaged_snapshot() {
    let target = written();
    zero_block(&target, ".seg", SAVED + 20);
    let ([_, etcdutl, _], (file, _)) = (tools(LEVEL), salvaged(&target, &["--newest"], 26));
    assert_restores(Kind::Etcd, &etcdutl, &file, SAVED + LOGGED - 1);
}
