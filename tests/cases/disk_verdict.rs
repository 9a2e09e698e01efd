//! Tests `stoa-loadgen disk` on a plain and a throttled disk: the verdict, exit code and profile,
//! cleanup (also after an interrupt), and the power-cut check against a remote observer.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

use serde_json::Value;
use testkit::limit::Deadline;
use testkit::node::loadgen;
use testkit::target::{Kind, Target, disk_dir};
use testkit::throttle::Throttle;
use testkit::volume::{LoopDisk, Volume};

fn dir_on_disk() -> tempfile::TempDir {
    tempfile::tempdir_in(disk_dir()).unwrap()
}

/// Runs `stoa-loadgen disk` with the given command, on `dir`.
fn qualify(mut command: Command, dir: &Path, duration: &str) -> (Output, Value) {
    let out = tempfile::tempdir().unwrap();
    let (json, profile) = (out.path().join("disk.json"), out.path().join("disk.toml"));
    command
        .args(["disk", "--duration", duration, "--dir"])
        .arg(dir);
    command
        .arg("--json")
        .arg(&json)
        .arg("--profile-out")
        .arg(&profile);
    let output = command.output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    let text = fs::read_to_string(json).unwrap_or_else(|e| panic!("{e}: {said}"));
    let json: Value = serde_json::from_str(&text).unwrap();
    let disk = json["disks"][0].clone();
    // The server accepts the generated profile.
    let profile = profile.to_str().unwrap();
    let read = tuning::Profile::load(profile).unwrap();
    assert_eq!(disk["profile"]["settings"]["name"], read.name);
    Target::start(Kind::Stoa(1), &["--tuning-profile", profile]).unwrap();
    (output, disk)
}

fn is_empty(dir: &Path) -> bool {
    fs::read_dir(dir).unwrap().next().is_none()
}

/// The rate of a pattern with 4 KiB blocks.
fn rate(disk: &Value, pattern: &str, depth: u64) -> f64 {
    let measurements = disk["measurements"].as_array().unwrap();
    let wanted = |m: &&Value| {
        m["pattern"] == pattern && m["block_bytes"] == 4096 && m["depth"] == depth && m["logs"] == 1
    };
    let mut found = measurements.iter().filter(wanted);
    let measured = found.next().unwrap_or_else(|| panic!("no {pattern}"));
    assert!(found.next().is_none(), "{pattern} is there twice");
    let latency = &measured["latency_us"];
    for pair in [["p50", "p99"], ["p99", "p999"], ["p999", "max"]] {
        let [less, more] = pair.map(|key| latency[key].as_f64().unwrap());
        assert!(less <= more, "{pair:?}: {latency}");
    }
    measured["per_second"].as_f64().unwrap()
}

#[test]
#[ignore = "tests/run system"]
fn throttled_disk_is_never_fit() {
    // The tool writes as the server would on this host, and this test expects io_uring.
    runtime::executor::check_io_uring().unwrap();
    let dir = dir_on_disk();
    let throttle = Throttle::new(dir.path(), 150).unwrap();
    let program = loadgen().unwrap();
    let [plain, slow] = [Command::new(&program), throttle.command(&program)].map(|command| {
        let (output, disk) = qualify(command, dir.path(), "5s");
        let code = match disk["verdict"].as_str() {
            Some("unfit") => 3,
            Some(_) => 0,
            None => 5,
        };
        assert_eq!(output.status.code(), Some(code), "{disk:#}");
        assert!(is_empty(dir.path()), "left something behind");
        disk
    });
    assert_eq!(slow["device"], plain["device"]);
    // On a busy host or disk, the time may run out before there is a verdict. It is never good.
    let verdict = slow["verdict"].as_str();
    assert!(matches!(verdict, None | Some("unfit")), "{slow:#}");
    // No pattern is faster than the kernel allows. It lets a fraction of a second through at once.
    let measurements = slow["measurements"].as_array().unwrap().iter();
    for measured in measurements.filter(|one| one["pattern"] == "direct-dsync" && one["depth"] == 1)
    {
        let [rate, seconds] = ["per_second", "seconds"].map(|key| measured[key].as_f64().unwrap());
        assert!(rate * seconds <= 150.0 * (seconds + 1.0), "{measured}");
    }
}

/// The kernel's limit sets the pace here, not the machine: filling the files to their full size
/// takes more than a minute.
#[test]
#[ignore = "tests/run system"]
fn very_slow_disk_is_inconclusive_within_duration() {
    let dir = dir_on_disk();
    let throttle = Throttle::new(dir.path(), 10).unwrap();
    let mut command = throttle.command(&loadgen().unwrap());
    command.args(["disk", "--duration", "2s", "--json", "-", "--dir"]);
    let output = command.arg(dir.path()).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    // Ten writes a second, for the duration and the case that is under way at its end.
    let writes = throttle.writes().unwrap();
    assert!(writes < 100, "{writes} writes: {said}");
    assert_eq!(output.status.code(), Some(5), "{said}");
    assert!(said.contains("inconclusive"), "{said}");
    assert!(is_empty(dir.path()), "left something behind");
}

/// An overlay whose upper directory is in `home`, unmounted on drop.
struct Overlay(std::path::PathBuf);

impl Overlay {
    fn mount(home: &Path, more: &str) -> Overlay {
        let [lower, upper, work, merged] = ["lower", "upper", "work", "merged"].map(|name| {
            fs::create_dir(home.join(name)).unwrap();
            home.join(name).display().to_string()
        });
        let options = format!("lowerdir={lower},upperdir={upper},workdir={work}{more}");
        let mut mount = Command::new("mount");
        mount.args(["-t", "overlay", "-o", &options, "none", &merged]);
        testkit::process::done(&mut mount).expect("mounting an overlay needs root");
        Overlay(merged.into())
    }
}

impl Drop for Overlay {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

#[test]
#[ignore = "tests/run system"]
fn volatile_or_in_memory_overlay_is_unfit() {
    let (disk, memory) = (dir_on_disk(), Volume::mount(1600).unwrap());
    for (home, more, name) in [
        (disk.path(), ",volatile", "no-barriers"),
        (memory.path(), "", "in-memory"),
    ] {
        let overlay = Overlay::mount(home, more);
        let mut command = Command::new(loadgen().unwrap());
        command.args(["disk", "--duration", "2s", "--json", "-", "--dir"]);
        let output = command.arg(&overlay.0).output().unwrap();
        let json: Value = serde_json::from_slice(&output.stdout).unwrap();
        let findings = json["disks"][0]["findings"].as_array().unwrap();
        assert!(
            findings.iter().any(|one| one["name"] == name),
            "{findings:?}"
        );
        assert_eq!(output.status.code(), Some(3));
    }
}

#[test]
#[ignore = "tests/run system"]
fn ctrl_c_reports_results_and_cleans_up() {
    let dir = dir_on_disk();
    let out = tempfile::tempdir().unwrap();
    let json = out.path().join("disk.json");
    let mut command = Command::new(loadgen().unwrap());
    command
        .args(["disk", "--duration", "60s", "--dir"])
        .arg(dir.path());
    command
        .arg("--json")
        .arg(&json)
        .stderr(Stdio::null())
        .stdout(Stdio::null());
    let mut child = command.spawn().unwrap();
    // The second pattern's file appears once the first pattern has been measured.
    wait_until(&mut child, || has_file(dir.path(), "direct-0"));
    let pid = rustix::process::Pid::from_child(&child);
    rustix::process::kill_process(pid, rustix::process::Signal::INT).unwrap();
    let status = child.wait().unwrap();
    assert_eq!(status.code(), Some(5), "too little for a verdict");
    let json: Value = serde_json::from_str(&fs::read_to_string(json).unwrap()).unwrap();
    assert_eq!(json["interrupted"], true);
    assert!(rate(&json["disks"][0], "overwrite-fdatasync", 1) > 0.0);
    assert!(is_empty(dir.path()), "left something behind");
}

/// Whether a work directory under `dir` contains a file called `name`.
fn has_file(dir: &Path, name: &str) -> bool {
    let mut works = fs::read_dir(dir).unwrap().flatten();
    works.any(|work| work.path().join(name).exists())
}

/// Polls until `is_so` holds; fails if the child exits first.
fn wait_until(child: &mut Child, mut is_so: impl FnMut() -> bool) {
    let deadline = Deadline::start();
    while !is_so() {
        deadline.check();
        assert!(child.try_wait().unwrap().is_none(), "it ended early");
        std::thread::yield_now();
    }
}

#[test]
#[ignore = "tests/run system"]
fn loop_device_on_tmpfs_is_unfit() {
    let memory = Volume::mount(1600).unwrap();
    let disk = LoopDisk::mount(memory.path(), 1500).unwrap();
    let out = Command::new(loadgen().unwrap())
        .args(["disk", "--duration", "2s", "--dir"])
        .arg(disk.path())
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&out.stdout).into_owned();
    assert_eq!(out.status.code(), Some(3), "{said}");
    assert!(said.contains("in memory"), "{said}");
}

#[test]
#[ignore = "tests/run system"]
fn power_cut_verify_uses_observer() {
    let dir = dir_on_disk();
    let program = loadgen().unwrap();
    let mut observer = Command::new(&program)
        .args(["disk", "power-cut-observer", "--listen", "127.0.0.1:0"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut line = String::new();
    BufReader::new(observer.stdout.as_mut().unwrap())
        .read_line(&mut line)
        .unwrap();
    let address = line.split([' ', ';']).nth(2).unwrap().to_owned();
    let run = |command: &str, more: &[&str]| {
        let mut run = Command::new(&program);
        run.args(["disk", command, "--dir"]).arg(dir.path());
        run.args(["--observer", &address])
            .args(more)
            .output()
            .unwrap()
    };
    // A link under the record file's name must not lead the writer into another file.
    let (records, other) = (
        dir.path().join("stoa-power-cut.records"),
        dir.path().join("other"),
    );
    fs::write(&other, "theirs").unwrap();
    std::os::unix::fs::symlink(&other, &records).unwrap();
    let wrote = run("power-cut", &["--records", "200"]);
    assert!(wrote.status.success(), "{wrote:?}");
    assert_eq!(fs::metadata(&other).unwrap().len(), 6);
    let verified = run("power-cut-verify", &[]);
    assert_eq!(verified.status.code(), Some(0), "{verified:?}");
    // Simulate a disk that lost a whole run in the power cut and holds the previous one.
    let before = fs::read(&records).unwrap();
    assert!(run("power-cut", &["--records", "200"]).status.success());
    let later = fs::read(&records).unwrap();
    fs::write(&records, before).unwrap();
    let verified = run("power-cut-verify", &[]);
    assert_eq!(verified.status.code(), Some(4), "{verified:?}");
    // Simulate a volume that was not remounted.
    fs::remove_file(&records).unwrap();
    let verified = run("power-cut-verify", &[]);
    assert_eq!(verified.status.code(), Some(5), "{verified:?}");
    fs::write(&records, later).unwrap();
    assert!(run("power-cut-verify", &[]).status.success());
    // Simulate a disk that lost the last acknowledged record.
    let file = fs::OpenOptions::new().write(true).open(&records);
    std::os::unix::fs::FileExt::write_all_at(&file.unwrap(), &[0; 512], 200 * 4096).unwrap();
    let verified = run("power-cut-verify", &[]);
    assert_eq!(verified.status.code(), Some(4), "{verified:?}");
    let said = String::from_utf8_lossy(&verified.stdout).into_owned();
    assert!(said.contains("LOST: 1 of 200"), "{said}");
    // Killing the writer loses no acknowledged record; only a power cut can.
    let mut writer = Command::new(&program);
    writer.args(["disk", "power-cut", "--observer", &address, "--dir"]);
    let mut writer = writer
        .arg(dir.path())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut line = String::new();
    let said = writer.stdout.as_mut().unwrap();
    BufReader::new(said).read_line(&mut line).unwrap();
    let mut verified = run("power-cut-verify", &[]);
    let deadline = Deadline::start();
    while String::from_utf8_lossy(&verified.stdout).contains("last 0 records") {
        deadline.check();
        verified = run("power-cut-verify", &[]);
    }
    writer.kill().unwrap();
    writer.wait().unwrap();
    let verified = run("power-cut-verify", &[]);
    assert_eq!(verified.status.code(), Some(0), "{verified:?}");
    observer.kill().unwrap();
    observer.wait().unwrap();
}

#[test]
#[ignore = "tests/run system"]
fn bad_arguments_give_one_line_error() {
    let program = loadgen().unwrap();
    let run = |args: &[&str]| {
        Command::new(&program)
            .arg("disk")
            .args(args)
            .output()
            .unwrap()
    };
    let home = dir_on_disk();
    let (file, missing) = (home.path().join("file"), home.path().join("no/such"));
    fs::write(&file, "").unwrap();
    let [dir, file, missing] = [home.path(), &file, &missing].map(|path| path.to_str().unwrap());
    for (args, code, says) in [
        (&[][..], 2, "--dir DIR is required"),
        (&["--dir", missing][..], 1, missing),
        (&["--dir", dir, "--duration", "1s"][..], 2, "give 5s"),
        (&["--dir", file][..], 1, file),
        // A bad output path fails before the measurement starts.
        (&["--dir", dir, "--profile-out", missing][..], 1, missing),
    ] {
        let output = run(args);
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(code), "{args:?}: {said}");
        assert!(said.contains(says), "{args:?}: {said}");
        assert_eq!(said.lines().count(), 1, "{args:?}: {said}");
    }
}
