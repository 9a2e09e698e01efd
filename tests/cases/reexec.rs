//! What a re-executed server keeps, and the CPUs that its threads run on.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::Path;

use testkit::client::{Client, pb, run};
use testkit::limit::{Deadline, WAIT_TIMEOUT};
use testkit::process::{Process, READY, done};
use testkit::target::{Kind, Launch, Target, disk_dir};
use tests::users::ask;

/// Only a debug build re-executes itself on request.
pub fn require_debug_build() {
    let is_debug = cfg!(debug_assertions);
    assert!(is_debug, "this test needs a debug build: omit --release");
}

/// A field of `/proc/{task}/status`.
pub fn status_of(task: impl AsRef<Path>, field: &str) -> String {
    let status = fs::read_to_string(Path::new("/proc").join(task).join("status"));
    let status = status.unwrap_or_default();
    let mut fields = status.lines().filter_map(|line| line.split_once(":\t"));
    let found = fields.find(|(name, _)| *name == field);
    found.unwrap_or_default().1.to_owned()
}

/// What an operator or a supervisor sees of a process.
fn appearance(process: &Process) -> Vec<String> {
    let pid = process.pid().to_string();
    let fields = ["Name", "Cpus_allowed_list", "SigBlk", "SigIgn", "Umask"];
    let read = |file| fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap();
    let links = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().flatten();
    let links = links.filter_map(|entry| fs::read_link(entry.path()).ok());
    let mut links: Vec<String> = links.map(|link| link.display().to_string()).collect();
    links.retain(|link| link.contains("memfd") || link.contains("io_uring"));
    let status = fields.map(|field| status_of(&pid, field));
    [&status[..], &["cmdline", "limits"].map(read), &links].concat()
}

#[test]
#[ignore = "tests/run system"]
fn a_re_execution_ignores_a_new_binary_and_edited_settings() {
    require_debug_build();
    let dir = tempfile::tempdir_in(disk_dir()).unwrap();
    let [program, config, profile] = ["etcd", "c.yaml", "p.toml"].map(|it| dir.path().join(it));
    // A copy made by this process could be held open for writing by another test's child.
    let mut copy = std::process::Command::new("cp");
    done(copy.arg(testkit::node::stoa().unwrap()).arg(&program)).unwrap();
    let launch = Launch {
        program: Some(program.clone()),
        ..Launch::default()
    };
    let flags = ["--config-file", config.to_str().unwrap()];
    let mut target = Target::prepare_as(Kind::StoaByDefault, &flags, launch).unwrap();
    let virtio = tuning::Profile::built_in("virtio").unwrap();
    fs::write(&profile, virtio.to_toml()).unwrap();
    let settings = format!(
        "data-dir: {}\nlisten-client-urls: {url}\nadvertise-client-urls: {url}\n\
         listen-peer-urls: {}\npin-cores: always\ntuning-profile: {}\n",
        target.data_dir().display(),
        target.peer_url(),
        profile.display(),
        url = target.endpoint(),
    );
    fs::write(&config, settings).unwrap();
    target.restart().unwrap();
    let before = appearance(target.process());
    let client = async |target: &Target| Client::connect(target.addr()).await.unwrap();
    run(async { client(&target).await.put_pair("k", "v").await.unwrap() });
    fs::remove_file(&program).unwrap();
    fs::write(&program, "not a program").unwrap();
    fs::write(&config, "data-dir: [half an edit").unwrap();
    fs::remove_file(&profile).unwrap();
    for _ in 0..2 {
        target.reexec().unwrap();
        assert_eq!(appearance(target.process()), before);
        let found = run(async { client(&target).await.get("k", "").await.unwrap() });
        assert_eq!(found.count, 1);
    }
}

#[test]
#[ignore = "tests/run system"]
fn a_stop_signal_during_a_re_execution_is_not_lost() {
    require_debug_build();
    let target = Target::prepare(Kind::Stoa(1), &[]).unwrap();
    let mut process = Process::spawn(&mut target.command(), &target.log_path()).unwrap();
    process.wait_for_line(READY, 0, WAIT_TIMEOUT).unwrap();
    let from = process.log_len();
    process.signal(libc::SIGRTMIN()).unwrap();
    let deadline = Deadline::start();
    while status_of(process.pid().to_string(), "ShdPnd").contains(|digit| digit != '0') {
        deadline.check();
    }
    let status = process.stop(WAIT_TIMEOUT).unwrap();
    let log = process.log_text();
    assert_eq!(status.code(), Some(0), "{}", &log[from as usize..]);
}

#[test]
#[ignore = "tests/run system"]
fn password_hashing_is_not_confined_to_the_cpu_of_a_pinned_executor() {
    let flags = ["--cores", "1", "--pin-cores", "always"];
    let target = Target::start(Kind::Stoa(1), &flags).unwrap();
    let user = pb::AuthUserAddRequest {
        name: "ann".into(),
        password: "secret".into(),
        ..Default::default()
    };
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        let _: pb::AuthUserAddResponse = ask(&client, "UserAdd", user).await.unwrap();
    });
    let pid = target.process().pid();
    let all = status_of(pid.to_string(), "Cpus_allowed_list");
    let pinned = || {
        let tasks = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
        let is_pinned = |task: &fs::DirEntry| {
            let name = status_of(task.path(), "Name");
            let is_watched = ["stoa-core-0", "stoa-background", "stoa-heartbeat"].contains(&&*name);
            is_watched && status_of(task.path(), "Cpus_allowed_list") != all
        };
        tasks.filter(is_pinned).count()
    };
    let begun = std::time::Instant::now();
    while pinned() > 1 {
        assert!(begun.elapsed() < WAIT_TIMEOUT, "{} threads", pinned());
        std::thread::sleep(std::time::Duration::from_millis(5));
    }
}
