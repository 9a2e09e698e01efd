//! One procedure is killed at each of its steps, and another then runs in the same directory.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;
use testkit::client::{Client, run};
use testkit::process::{Process, READY, done};
use testkit::target::{Kind, Target};
use testkit::{node, peer, wait};
use tests::snapshots::{restore_command, said};

use super::{LIMIT, save};

/// A library that kills its process before the Nth call that renames, removes or syncs a file.
const KILLER: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <signal.h>
#include <stdlib.h>
static _Atomic int calls;
#define STEP(name, parameters, arguments) int name parameters { \
    if (++calls == atoi(getenv("KILL_AT"))) raise(SIGKILL); \
    return ((int (*) parameters) dlsym(RTLD_NEXT, #name)) arguments; }
STEP(rename, (const char *from, const char *to), (from, to))
STEP(unlink, (const char *path), (path))
STEP(fsync, (int file), (file))
"#;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Procedure {
    Import,
    Restore,
    /// Its last step under kubeadm: a store from elsewhere takes the place of `member`.
    Migration,
    ForcedStart,
    Replacement,
}

use Procedure::{ForcedStart, Import, Migration, Replacement, Restore};

/// Each source of data has its own value under the key `source`.
struct Site {
    etcd: Target,
    snapshot: PathBuf,
    stoa: Target,
    cluster: Vec<Target>,
    lone: Target,
    killer: PathBuf,
    has_wal_dir: bool,
}

fn wal_dir(target: &Target) -> PathBuf {
    target.home().join("separate-wal")
}

/// Without a directory, the flag has no effect.
fn wal_flag(target: &Target, has_wal_dir: bool) -> String {
    let dir = has_wal_dir.then(|| wal_dir(target));
    format!("--wal-dir={}", dir.unwrap_or_default().display())
}

fn put(target: &Target, value: &str) {
    run(async {
        Client::connect(target.addr())
            .await
            .unwrap()
            .put_pair("source", value)
            .await
            .unwrap()
    });
}

fn copy(from: &Path, to: &Path) {
    done(
        Command::new("cp")
            .args(["-aT", "--sparse=always"])
            .args([from, to]),
    )
    .unwrap();
}

/// The paths in `dir`, down to the parts of a store.
fn listing(dir: &Path) -> BTreeSet<String> {
    let mut find = Command::new("find");
    find.arg(dir).args(["-maxdepth", "3", "-printf", "%P\n"]);
    said(find).unwrap().lines().map(str::to_owned).collect()
}

impl Site {
    fn new(has_wal_dir: bool) -> Self {
        let [mut etcd, mut stoa] = [Kind::Etcd, Kind::Stoa(1)].map(|kind| {
            let mut target = Target::prepare(kind, &[]).unwrap();
            target.set_extra(&[&wal_flag(&target, has_wal_dir)]);
            target.restart().unwrap();
            target
        });
        put(&etcd, "snapshot");
        let snapshot = save(&etcd, &peer::reference("etcdctl").path, "saved.db");
        let mut cluster = Target::cluster(&Kind::Stoa(1), 3, &[]).unwrap();
        for (target, value) in [
            (&mut etcd, "etcd"),
            (&mut stoa, "stoa"),
            (&mut cluster[0], "cluster"),
        ] {
            put(target, value);
            target.stop().unwrap();
        }
        let [source, killer] = ["killer.c", "killer.so"].map(|name| etcd.home().join(name));
        fs::write(&source, KILLER).unwrap();
        done(
            Command::new("cc")
                .args(["-shared", "-fPIC", "-o"])
                .args([&killer, &source]),
        )
        .unwrap();
        Self {
            etcd,
            snapshot,
            stoa,
            cluster,
            lone: Target::prepare(Kind::Stoa(1), &[]).unwrap(),
            killer,
            has_wal_dir,
        }
    }

    fn target(&mut self, procedure: Procedure) -> &mut Target {
        if procedure == Replacement {
            &mut self.cluster[0]
        } else {
            &mut self.lone
        }
    }

    /// Gives the member a directory with the `leftovers` and with what the procedure starts from.
    fn prepare(&mut self, procedure: Procedure, leftovers: Option<&Path>) -> PathBuf {
        let (has_wal_dir, target) = (self.has_wal_dir, self.target(procedure));
        target.set_extra(&[
            &wal_flag(target, has_wal_dir),
            "--tuning-profile=virtio",
            match procedure {
                ForcedStart => "--force-new-cluster",
                Replacement => "--initial-cluster-state=existing",
                _ => "--initial-cluster-state=new",
            },
        ]);
        let (dir, wal) = (target.data_dir(), wal_dir(target));
        let _ = [&dir, &wal].map(fs::remove_dir_all);
        fs::create_dir(&dir).unwrap();
        leftovers.inspect(|it| copy(it, &dir));
        let source = match procedure {
            Import => &self.etcd,
            Migration | ForcedStart => &self.stoa,
            Restore | Replacement => return dir,
        };
        copy(&source.data_dir(), &dir);
        if has_wal_dir {
            copy(&wal_dir(source), &wal);
        }
        dir
    }

    fn restore(&self) -> Command {
        let mut command = restore_command(
            &self.lone,
            &node::stoa().unwrap(),
            &self.snapshot,
            &["--shards=1"],
        );
        command.args(self.has_wal_dir.then(|| wal_flag(&self.lone, true)));
        command
    }

    /// Returns its directory, or `None` if it has fewer steps.
    fn kill_at(&mut self, procedure: Procedure, step: u32) -> Option<PathBuf> {
        let dir = self.prepare(procedure, None);
        let mut command = if procedure == Restore {
            self.restore()
        } else {
            self.target(procedure).command()
        };
        command
            .env("LD_PRELOAD", &self.killer)
            .env("KILL_AT", step.to_string());
        let mut process = Process::spawn(
            &mut command,
            &dir.with_extension(format!("{procedure:?}-{step}")),
        )
        .unwrap();
        process.wait_for_line(READY, 0, LIMIT).err()?;
        let status = process.wait_exit(LIMIT).unwrap();
        assert!(
            matches!(status.code(), None | Some(0)),
            "{}",
            process.log_text()
        );
        (!status.success()).then_some(dir)
    }

    fn kill_import_when(&mut self, has_got_there: fn(&Path) -> bool) -> PathBuf {
        (1..)
            .map_while(|step| self.kill_at(Import, step))
            .find(|dir| has_got_there(dir))
            .unwrap()
    }

    fn finish(&mut self, procedure: Procedure) {
        if procedure == Restore && !has_whole_store(&self.lone.data_dir()) {
            // A restore cannot tell whose log that is, so the operator moves it aside.
            let _ = fs::remove_dir_all(wal_dir(&self.lone));
            said(self.restore()).unwrap();
        }
        let target = self.target(procedure);
        target.restart().unwrap();
        let found = run(async {
            let client = Client::connect(target.addr()).await.unwrap();
            wait::until_async(async || client.get("source", "").await).await
        });
        let expected = match procedure {
            Import => "etcd",
            Restore => "snapshot",
            Migration | ForcedStart => "stoa",
            Replacement => "cluster",
        };
        assert_eq!(found.kvs[0].value, expected);
        target.kill();
    }
}

fn has_whole_copy(dir: &Path) -> bool {
    dir.join("SUPERBLOCK").exists() && !dir.join("RESTORING").exists()
}

fn has_whole_store(dir: &Path) -> bool {
    let has = |name| dir.join(name).exists();
    let is_unfinished = has("RESTORING") || has("IMPORTING") && !has("member.etcd");
    has("member/stoa/SUPERBLOCK") || has("SUPERBLOCK") && !is_unfinished
}

/// The manual has everything moved aside. Short of a whole store, `member` alone must be enough.
fn give_up(dir: &Path) {
    let is_whole = has_whole_store(dir);
    server::whole_file::remove(&if is_whole {
        dir.to_owned()
    } else {
        dir.join("member")
    })
    .unwrap();
    fs::create_dir_all(dir).unwrap();
}

#[test]
#[ignore = "tests/run compat"]
fn migration_follows_an_abandoned_import() {
    let mut site = Site::new(false);
    let dir = site.kill_import_when(|dir| dir.join("pages").exists());
    fs::rename(dir.join("member"), dir.join("member.etcd")).unwrap();
    copy(&site.stoa.data_dir(), &dir);
    site.finish(Migration);
    assert!(dir.join("member.etcd/snap/db").exists() && !dir.join("pages").exists());
}

#[test]
#[ignore = "tests/run release"]
fn replaced_member_does_not_serve_an_import_that_was_abandoned_at_its_end() {
    let mut site = Site::new(false);
    let dir = site.kill_import_when(has_whole_copy);
    fs::rename(dir.join("member"), dir.join("member.old")).unwrap();
    site.prepare(Replacement, Some(&dir));
    site.finish(Replacement);
}

#[test]
#[ignore = "tests/run release"]
fn import_is_not_served_if_etcd_has_taken_writes_since() {
    let mut site = Site::new(false);
    let write = |etcd: &mut Target, value| {
        etcd.restart().unwrap();
        put(etcd, value);
        etcd.stop().unwrap();
    };
    write(&mut site.etcd, "outdated");
    let dir = site.kill_import_when(has_whole_copy);
    let [member, aside] = ["member", "member.etcd"].map(|name| dir.join(name));
    write(&mut site.etcd, "etcd");
    copy(&site.etcd.data_dir(), &dir);
    fs::rename(&member, &aside).unwrap();

    let refusal = site.lone.restart().unwrap_err().to_string();
    assert!(
        refusal.contains("member.etcd has changed since"),
        "{refusal}"
    );
    fs::rename(aside, member).unwrap();
    site.finish(Import);
}

#[test]
#[ignore = "tests/run release"]
fn any_procedure_follows_any_interrupted_one() {
    try_all_pairs(Site::new(false));
}

#[test]
#[ignore = "tests/run release"]
fn any_procedure_follows_any_interrupted_one_with_a_wal_dir() {
    try_all_pairs(Site::new(true));
}

fn try_all_pairs(mut site: Site) {
    let mut left = BTreeSet::new();
    let kept = site.etcd.home().join("leftovers");
    // A migration begins with a restore.
    for first in [Import, Restore, ForcedStart, Replacement] {
        let mut seen = BTreeSet::new();
        for step in 1.. {
            let Some(dir) = site.kill_at(first, step) else {
                break;
            };
            // A forced start changes only the contents of files.
            if !seen.insert(listing(&dir)) && first != ForcedStart {
                continue;
            }
            let _ = fs::remove_dir_all(&kept);
            copy(&dir, &kept);
            eprintln!("{first:?} goes on from step {step}");
            site.finish(first);
            give_up(&kept);
            if !left.insert(listing(&kept)) {
                continue;
            }
            for next in [Import, Restore, Migration, ForcedStart, Replacement] {
                eprintln!("{next:?} follows, with {:?}", listing(&kept));
                site.prepare(next, Some(&kept));
                site.finish(next);
            }
        }
        assert!(!seen.is_empty(), "{first:?} was never killed");
    }
}

#[test]
#[ignore = "tests/run release"]
fn take_over_under_kubeadm_goes_on_after_a_kill_at_any_step() {
    let mut site = Site::new(false);
    let manifests = site.lone.home().to_owned();
    let take_over = || {
        let mut command = Command::new(node::stoa().unwrap());
        command
            .args(["kubeadm", "take-over", "--kubernetes-dir"])
            .arg(&manifests);
        command
    };
    for step in 1.. {
        let dir = site.prepare(Import, None);
        copy(&site.stoa.data_dir(), &dir.join("standby"));
        for (name, in_pod) in [("etcd", "/data"), ("stoa", "/data/standby")] {
            let container = json!({
                "name": "etcd",
                "image": format!("{name}:1"),
                "command": [name, format!("--data-dir={in_pod}")],
                "volumeMounts": [{"name": "data", "mountPath": "/data"}],
            });
            let volume = json!({"name": "data", "hostPath": {"path": dir}});
            let pod = json!({"spec": {"containers": [container], "volumes": [volume]}});
            fs::write(manifests.join(format!("{name}.yaml")), pod.to_string()).unwrap();
        }
        let mut first = take_over();
        first
            .env("LD_PRELOAD", &site.killer)
            .env("KILL_AT", step.to_string());
        let was_killed = said(first).is_err();
        // The shell may have been lost after the command had ended.
        said(take_over()).unwrap();
        assert!(
            fs::read_to_string(manifests.join("etcd.yaml"))
                .unwrap()
                .contains("stoa:1")
        );
        assert!(dir.join("member.etcd/snap/db").exists());
        site.finish(Migration);
        if !was_killed {
            return assert!(step > 4, "only {step} steps");
        }
    }
}

#[test]
#[ignore = "tests/run compat"]
fn manuals_test_for_start_scripts_tells_a_member_with_data_from_a_new_one() {
    let page = include_str!("../../../docs/operate/kubernetes.md");
    let test = page
        .split('`')
        .find(|it| it.starts_with("[ -e member"))
        .unwrap();
    let has_data =
        |dir: &Path| done(Command::new("sh").args(["-c", test]).current_dir(dir)).is_ok();
    for member in [Kind::Etcd, Kind::Stoa(1)].map(super::start) {
        assert!(has_data(&member.data_dir()) && !has_data(member.home()));
    }
}
