//! Kills a restore at many points. The server must reject the result or find it complete.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use testkit::client::{Client, pb, run};
use testkit::node;
use testkit::target::{Kind, Target};
use tests::damage::open_to_others;
use tests::snapshots::restore_command;

const KEYS: u32 = 300;
const ROUNDS: u32 = 24;

/// Saves a snapshot of a few megabytes through the API. Returns its path and revision.
fn snapshot(home: &Target) -> (PathBuf, i64) {
    let file = home.home().join("snapshot.db");
    let revision = run(async {
        let client = Client::connect(home.addr()).await.unwrap();
        let mut revision = 0;
        for n in 0..KEYS {
            let put = client.put_pair(format!("key/{n}"), vec![b'v'; 20_000]);
            revision = put.await.unwrap().header.unwrap().revision;
        }
        let path = "/etcdserverpb.Maintenance/Snapshot";
        let mut pieces = client
            .server_stream::<_, pb::SnapshotResponse>(path, &pb::SnapshotRequest {})
            .await
            .unwrap();
        let mut bytes = Vec::new();
        while let Some(piece) = pieces.next().await.unwrap() {
            bytes.extend_from_slice(&piece.blob);
        }
        fs::write(&file, bytes).unwrap();
        revision
    });
    (file, revision)
}

/// Starts a restore into a fresh target and kills it after `time`. Returns whether it had already
/// finished.
fn cut(target: &Target, program: &Path, file: &Path, time: Duration) -> bool {
    let mut command = restore_command(target, program, file, &["--shards", "2"]);
    command.stdout(Stdio::null()).stderr(Stdio::null());
    let mut child = command.spawn().unwrap();
    std::thread::sleep(time);
    let _ = child.kill();
    child.wait().unwrap().success()
}

/// Whether the restore has created anything but its lock file in the data directory.
fn has_begun(target: &Target) -> bool {
    let entries = fs::read_dir(target.data_dir()).into_iter().flatten();
    entries.flatten().any(|entry| entry.file_name() != "LOCK")
}

#[test]
#[ignore = "tests/run system"]
fn killed_restore_never_yields_empty_store() {
    let mut server = Target::start(Kind::Stoa(2), &[]).unwrap();
    let (file, revision) = snapshot(&server);
    server.kill();
    let program = node::stoa().unwrap();
    let prepare = || Target::prepare(Kind::Stoa(2), &[]).unwrap();
    let first = prepare();
    let began = Instant::now();
    let mut command = restore_command(&first, &program, &file, &["--shards", "2"]);
    assert!(command.stdout(Stdio::null()).status().unwrap().success());
    let whole = began.elapsed();
    let open = open_to_others(&first.data_dir()).unwrap();
    assert!(open.is_empty(), "{open:?}");
    let mut refusals = 0;
    for round in 0..ROUNDS {
        let mut target = prepare();
        let done = cut(&target, &program, &file, whole * round / ROUNDS);
        if !has_begun(&target) {
            assert!(!done);
            continue;
        }
        let marked = target.data_dir().join("RESTORING").exists();
        assert!(!(done && marked), "it says that it is through");
        if marked {
            let (status, text) = target.refused().unwrap();
            assert_eq!(status.code(), Some(21), "{text}");
            assert!(text.contains("RESTORING"), "{text}");
            refusals += 1;
        } else {
            target.restart().unwrap();
            run(async {
                let client = Client::connect(target.addr()).await.unwrap();
                let all = client.get("key/", "key0").await.unwrap();
                assert_eq!(all.count, i64::from(KEYS), "round {round}");
                assert_eq!(all.header.unwrap().revision, revision);
            });
        }
    }
    assert!(refusals > 0, "none of {ROUNDS} was cut short");
}
