//! Runs `stoa backup`, and reads what a client sees of a store.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::Value;
use testkit::client::{pb, run};
use testkit::limit::WAIT_TIMEOUT;
use testkit::process::Process;
use testkit::target::{Kind, Target, disk_dir};
use testkit::wait;
use testkit::{node, page};
use tests::snapshots::{restore_command, said, text};
use tests::users::connect;

pub fn server() -> Target {
    Target::start(Kind::Stoa(2), &[]).unwrap()
}

pub fn stoa(words: &str) -> Command {
    let mut command = Command::new(node::stoa().unwrap());
    command.args(words.split_whitespace());
    command
}

#[track_caller]
pub fn refused(mut command: Command, code: i32, why: &str) {
    let output = command.output().unwrap();
    let said = text(&output);
    assert!(
        output.status.code() == Some(code) && said.contains(why),
        "{command:?}: {said}"
    );
}

pub fn unix_time() -> f64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs_f64()
}

#[derive(Debug, PartialEq)]
pub struct State {
    pub revision: i64,
    pub hash: u32,
    compacted: i64,
    keys: i64,
}

pub fn state(target: &Target) -> State {
    let mut all = None;
    // Fails during an election.
    wait::until(|| {
        all = run(async { connect(target).await.get("\0", "\0").await }).ok();
        all.is_some()
    });
    let hashed = run(async {
        connect(target)
            .await
            .hash_kv(&pb::HashKvRequest::default())
            .await
    });
    let hashed = hashed.unwrap();
    State {
        revision: hashed.header.unwrap().revision,
        hash: hashed.hash,
        compacted: hashed.compact_revision,
        keys: all.unwrap().count,
    }
}

pub fn put(target: &Target, key: &str, value: &str) -> State {
    wait::until(|| run(async { connect(target).await.put_pair(key, value).await }).is_ok());
    state(target)
}

/// A backup directory, and the process that fills it.
pub struct Backup {
    running: Option<(Process, SocketAddr)>,
    pub dir: PathBuf,
    /// For `stoa backup run`.
    pub variables: Vec<(&'static str, OsString)>,
    endpoints: String,
    home: tempfile::TempDir,
}

impl Backup {
    pub fn prepare(endpoints: String) -> Self {
        let home = tempfile::tempdir_in(disk_dir()).unwrap();
        Self {
            running: None,
            dir: home.path().join("backup"),
            variables: Vec::new(),
            endpoints,
            home,
        }
    }

    pub fn of(members: &[&Target], flags: &[&str]) -> Self {
        let endpoints: Vec<_> = members.iter().map(|it| it.endpoint()).collect();
        let mut backup = Self::prepare(endpoints.join(","));
        backup.start(flags);
        backup
    }

    pub fn command(&self, word: &str) -> Command {
        let mut command = stoa("backup");
        command
            .arg(word)
            .arg(&self.dir)
            .env("ETCDCTL_ENDPOINTS", &self.endpoints);
        command
    }

    /// Kills the last process, and returns once a new one has caught up.
    pub fn start(&mut self, flags: &[&str]) {
        self.spawn(flags);
        self.catch_up();
    }

    /// Like [`Self::start`], but returns as soon as the new process archives.
    pub fn spawn(&mut self, flags: &[&str]) {
        self.kill();
        let (mut command, log) = (self.command("run"), self.home.path().join("log"));
        command.args(flags).arg("--listen-metrics=127.0.0.1:0");
        command.envs(self.variables.clone());
        std::fs::write(&log, "").unwrap();
        let mut process = Process::spawn(&mut command, &log).unwrap();
        process
            .wait_for_line("archiving changes", 0, WAIT_TIMEOUT)
            .unwrap();
        let log = process.log_text();
        assert!(!log.contains("LD_PRELOAD"), "install faketime");
        let first: Value = serde_json::from_str(log.lines().next().unwrap()).unwrap();
        self.running = Some((process, first["address"].as_str().unwrap().parse().unwrap()));
    }

    /// Sets the wall clock of every process that was or is started after the first such call.
    pub fn set_clock(&mut self, seconds_ahead: f64) {
        let [new, file] = ["new-clock", "clock"].map(|it| self.home.path().join(it));
        std::fs::write(&new, format!("{seconds_ahead:+.3}")).unwrap();
        std::fs::rename(new, &file).unwrap();
        self.variables = vec![
            ("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1".into()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
            ("FAKETIME_NO_CACHE", "1".into()),
            ("FAKETIME_TIMESTAMP_FILE", file.into()),
        ];
    }

    pub fn kill(&mut self) {
        self.running = None;
    }

    pub fn process(&mut self) -> &mut Process {
        &mut self.running.as_mut().unwrap().0
    }

    pub fn metric(&self, name: &str) -> f64 {
        page::samples(self.running.as_ref().unwrap().1)[&format!("stoa_backup_{name}")]
    }

    /// Waits until the backup has all that happened before this call.
    #[track_caller]
    pub fn catch_up(&self) {
        let mut seen = unix_time();
        // The first look at the cluster may have begun earlier.
        for _ in 0..2 {
            wait::until(|| self.metric("archived_timestamp_seconds") > seen);
            seen = self.metric("archived_timestamp_seconds");
        }
    }

    /// Oldest first.
    pub fn files(&self, extension: &str) -> Vec<PathBuf> {
        let files = self.dir.read_dir().unwrap().map(|it| it.unwrap().path());
        let is_wanted = |it: &PathBuf| it.extension().is_some_and(|it| it == extension);
        let mut files: Vec<_> = files.filter(is_wanted).collect();
        files.sort();
        files
    }

    /// Each window's timeline, and its first and last revision.
    pub fn windows(&self) -> Vec<(i64, i64, i64)> {
        let mut list = self.command("list");
        list.arg("-wjson");
        let list: Value = serde_json::from_str(&said(list).unwrap()).unwrap();
        let names = ["timeline", "first_revision", "last_revision"];
        let read = |window: &Value| names.map(|it| window[it].as_i64().unwrap()).into();
        list["windows"]
            .as_array()
            .unwrap()
            .iter()
            .map(read)
            .collect()
    }

    pub fn restore(&self, into: &Target, flags: &str) -> Command {
        let more = Vec::from_iter(flags.split_whitespace().chain(["--shards", "2"]));
        let same = restore_command(into, "stoa".as_ref(), &self.dir, &more);
        let mut command = stoa("backup");
        command.args(same.get_args().skip(1));
        command
    }

    pub fn restored(&self, flags: &str) -> Target {
        let mut target = Target::prepare(Kind::Stoa(2), &[]).unwrap();
        said(self.restore(&target, flags)).unwrap();
        target.restart().unwrap();
        target
    }

    pub fn state_at(&self, revision: i64) -> State {
        state(&self.restored(&format!("--revision {revision}")))
    }

    #[track_caller]
    pub fn refuses(&self, flags: &str, code: i32, why: &str) {
        let target = Target::prepare(Kind::Stoa(2), &[]).unwrap();
        refused(self.restore(&target, flags), code, why);
        assert!(!target.data_dir().exists());
    }
}

/// What a successful restore prints.
pub fn summary(backup: &Backup, flags: &str) -> String {
    let target = Target::prepare(Kind::Stoa(2), &[]).unwrap();
    said(backup.restore(&target, flags)).unwrap()
}

#[track_caller]
pub fn assert_warns(backup: &Backup, flags: &str, what: &str) {
    let said = summary(backup, flags);
    let is_it = |line: &str| line.starts_with("warning: ") && line.contains(what);
    assert!(said.lines().any(is_it), "{said}");
}
