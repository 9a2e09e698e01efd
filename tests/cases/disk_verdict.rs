//! Tests `stoa-loadgen disk` on a plain and a throttled disk: the verdict, exit code and profile,
//! cleanup (also after an interrupt), and devices mocked in `/sys`.
#![allow(clippy::unwrap_used)]

mod power_cut;

use std::fs;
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

/// The load generator in a mount namespace of its own, where `mock` takes the place of `path`.
fn mocking(path: &str, mock: &Path) -> Command {
    let mut command = Command::new("unshare");
    let script = format!(r#"mount --bind "$0" {path} && exec "$@""#);
    command.args(["--mount", "sh", "-c", &script]);
    command.arg(mock).arg(loadgen().unwrap());
    command
}

/// The exit code and the disk's report of a run of two seconds.
fn brief_run(mut command: Command, dir: &Path, flags: &[&str]) -> (Option<i32>, Value) {
    command.args(["disk", "--duration", "2s", "--json", "-", "--dir"]);
    let output = command.arg(dir).args(flags).output().unwrap();
    let json = serde_json::from_slice::<Value>(&output.stdout);
    let mut json = json.unwrap_or_else(|_| panic!("{output:?}"));
    (output.status.code(), json["disks"][0].take())
}

fn device_number(dir: &Path) -> String {
    let dev = rustix::fs::stat(dir).unwrap().st_dev;
    format!("{}:{}", rustix::fs::major(dev), rustix::fs::minor(dev))
}

fn has_finding(disk: &Value, name: &str) -> bool {
    let findings = disk["findings"].as_array().unwrap();
    findings.iter().any(|one| one["name"] == name)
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

#[test]
#[ignore = "tests/run system"]
fn manuals_first_command_measures_a_host_without_a_data_directory() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/operate/qualify.md");
    let page = fs::read_to_string(page).unwrap();
    let block = page.split("\n\n").find(|it| it.starts_with("    "));
    let script = block.unwrap().replace("/var/lib/", "./");
    let script = script.replace("stoa-loadgen", r#""$0""#) + " --duration 2s";
    let dir = dir_on_disk();
    let mut shell = Command::new("sh");
    shell.args(["-c", &script]).arg(loadgen().unwrap());
    let output = shell.current_dir(&dir).output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(report.contains("verdict: "), "{output:?}");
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

#[test]
#[ignore = "tests/run system"]
fn rationed_reads_limit_the_rating() {
    let dir = dir_on_disk();
    let throttle = Throttle::of_both(dir.path(), 150).unwrap();
    // The program's own pages must not wait for the limit.
    fs::read(loadgen().unwrap()).unwrap();
    let (_, disk) = qualify(throttle.command(&loadgen().unwrap()), dir.path(), "20s");
    let mut numbers = disk["stoa"]["numbers"].as_array().into_iter().flatten();
    match numbers.find(|one| one["what"] == "random reads") {
        Some(reads) => {
            // The kernel lets up to two tenths of a second through at once.
            let is_past_burst = reads["samples"].as_u64().unwrap() >= 100;
            let nodes = reads["nodes"].as_u64().unwrap();
            assert!(nodes < 1000 || !is_past_burst, "{reads}");
            assert!(disk["nodes"].as_u64() <= Some(nodes), "{disk:#}");
        }
        // The reads come last, and on a busy disk the time may run out. Then nothing is promised.
        None => assert!(
            matches!(disk["verdict"].as_str(), None | Some("unfit")),
            "{disk:#}"
        ),
    }
    assert!(disk["nodes"].as_u64() < Some(1000), "{disk:#}");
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
        let (code, disk) = brief_run(Command::new(loadgen().unwrap()), &overlay.0, &[]);
        assert!(code == Some(3) && has_finding(&disk, name), "{disk:#}");
    }
}

#[test]
#[ignore = "tests/run system"]
fn ctrl_c_reports_results_and_cleans_up() {
    let dir = dir_on_disk();
    let out = tempfile::tempdir().unwrap();
    let json = out.path().join("disk.json");
    let mut command = Command::new(loadgen().unwrap());
    command.args(["disk", "--duration", "60s", "--dir"]).args([
        dir.path(),
        "--dir".as_ref(),
        dir.path(),
    ]);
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
    assert_eq!(json["disks"][1]["inconclusive"], true, "never reached");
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
    let (code, disk) = brief_run(Command::new(loadgen().unwrap()), &disk.path(), &[]);
    assert_eq!((code, has_finding(&disk, "in-memory")), (Some(3), true));
}

#[test]
#[ignore = "tests/run system"]
fn spinning_disk_gets_its_profile_and_is_unfit_without_flushes() {
    let (dir, sys) = (dir_on_disk(), tempfile::tempdir().unwrap());
    std::os::unix::fs::symlink("sda", sys.path().join(device_number(dir.path()))).unwrap();
    let set = |file: &str, text: &str| {
        let path = sys.path().join("sda").join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    };
    let run = || brief_run(mocking("/sys/dev/block", sys.path()), dir.path(), &[]);
    set("queue/rotational", "1");
    set("queue/write_cache", "write through");
    let (code, disk) = run();
    let passes_too_fast = code == Some(0) && has_finding(&disk, "too-fast");
    set("device/scsi_disk/0:0:0:0/cache_type", "write back");
    let (code, disk) = run();
    let is_unfit = code == Some(3) && has_finding(&disk, "flushes-dropped");
    let found = (passes_too_fast, is_unfit, disk["profile"]["name"].as_str());
    assert_eq!(found, (false, true, Some("spinning")));
}

#[test]
#[ignore = "tests/run system"]
fn ordinary_run_has_few_patterns_and_one_figure_for_each() {
    let (dir, program) = (dir_on_disk(), Command::new(loadgen().unwrap()));
    let (_, disk) = qualify(program, dir.path(), "20s");
    let measurements = disk["measurements"].as_array().unwrap();
    let has_one_figure = |server: &str| {
        let judged = &disk[server]["numbers"][0]["measured"];
        let is_listed = measurements.iter().any(|one| one["per_second"] == *judged);
        is_listed && disk[server]["commits_alone"] == *judged
    };
    let found = (measurements.len(), ["etcd", "stoa"].map(has_one_figure));
    assert!(matches!(found, (..=14, [true, true])), "{found:?}");
}

#[test]
#[ignore = "tests/run system"]
fn survey_for_one_server_has_all_its_patterns_and_gaps_in_the_timeline() {
    let (dir, program) = (dir_on_disk(), Command::new(loadgen().unwrap()));
    let html = dir.path().join("disk.html").display().to_string();
    let flags = ["--survey", "--server=stoa", "--logs=3", "--html", &html];
    let (_, disk) = brief_run(program, dir.path(), &flags);
    let lists = ["measurements", "not_measured"].map(|key| disk[key].as_array().unwrap());
    let quiet = || {
        lists
            .into_iter()
            .flatten()
            .filter(|one| one["background"] != true)
    };
    let count = |pattern: &str| quiet().filter(|one| one["pattern"] == pattern).count();
    assert_eq!(
        ["linked-fsync", "random-read", "etcd"].map(count),
        [18, 2, 0]
    );
    let html = fs::read_to_string(html).unwrap();
    let mut lines = html
        .split('<')
        .filter(|tag| tag.starts_with("path class=\"line"));
    assert!(lines.any(|line| line.contains(" M")), "no line has a gap");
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
