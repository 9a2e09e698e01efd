//! The verdicts of the power-cut test. A killed writer and another boot ID stand for the cut, and
//! edits of the record file for what a disk loses in it.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use testkit::limit::{Deadline, WAIT_TIMEOUT};
use testkit::node::loadgen;
use testkit::process::{Process, done};
use testkit::volume::LoopDisk;

use super::{dir_on_disk, mocking};

const RECORDS: &str = "stoa-power-cut.records";

struct Host {
    observer: Process,
    /// The flag that tells the writer and the verifier of the promises.
    source: String,
    dir: tempfile::TempDir,
}

impl Host {
    fn new() -> Host {
        let (dir, mut command) = (dir_on_disk(), Command::new(loadgen().unwrap()));
        command.args(["disk", "power-cut-observer", "--listen=127.0.0.1:0"]);
        command.arg("--keep").arg(dir.path().join("kept"));
        let mut observer = Process::spawn(&mut command, &dir.path().join("log")).unwrap();
        observer.wait_for_line("Ctrl-C", 0, WAIT_TIMEOUT).unwrap();
        let said = observer.log_text();
        let source = format!("--observer={}", said.split([' ', ';']).nth(2).unwrap());
        Host {
            observer,
            source,
            dir,
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn command(&self, name: &str, boot_id: &str) -> Command {
        fs::write(self.path(boot_id), boot_id).unwrap();
        let mut command = mocking("/proc/sys/kernel/random/boot_id", &self.path(boot_id));
        command.args(["disk", name, &self.source, "--dir"]);
        command.arg(self.dir.path());
        command
    }

    /// Kills a writer once it has passed record `number`. Returns the file.
    fn cut_after(&self, number: u64, flags: &[&str]) -> Vec<u8> {
        let mut command = self.command("power-cut", "before");
        let mut writer = Process::spawn(command.args(flags), &self.path("writer")).unwrap();
        let read = || fs::read(self.path(RECORDS)).unwrap_or_default();
        let deadline = Deadline::start();
        while !read().chunks(4096).any(|block| number_of(block) > number) {
            assert!(
                writer.try_wait().unwrap().is_none(),
                "{}",
                writer.log_text()
            );
            deadline.check();
        }
        writer.kill();
        read()
    }

    /// Stops the observer, and returns its `RUN:NUMBER`.
    fn promise(&mut self) -> String {
        self.observer.stop(WAIT_TIMEOUT).unwrap();
        fs::read_to_string(self.path("kept")).unwrap().trim().into()
    }

    #[track_caller]
    fn verify(&self, boot_id: &str, code: i32, words: &str) {
        let output = self.command("power-cut-verify", boot_id).output().unwrap();
        let has_words = String::from_utf8_lossy(&output.stdout).contains(words);
        assert!(
            output.status.code() == Some(code) && has_words,
            "{output:?}"
        );
    }
}

fn number_of(block: &[u8]) -> u64 {
    let number = u64::from_le_bytes(block[16..24].try_into().unwrap());
    number * u64::from(block.starts_with(b"STOAPCUT"))
}

#[test]
#[ignore = "tests/run system"]
fn finished_writer_proves_nothing() {
    let host = Host::new();
    // A link under the record file's name must not lead the writer into another file.
    fs::write(host.path("other"), "theirs").unwrap();
    std::os::unix::fs::symlink("other", host.path(RECORDS)).unwrap();
    for (records, words) in [("--records=1", "stopped"), ("--records=0", "no record")] {
        done(host.command("power-cut", "before").arg(records)).unwrap();
        host.verify("after", 5, words);
    }
    assert_eq!(fs::read(host.path("other")).unwrap(), b"theirs");
}

#[test]
#[ignore = "tests/run system"]
fn every_record_flushes_a_disk_without_fua() {
    let host = Host::new();
    let disk = LoopDisk::mount(host.dir.path(), 32).unwrap();
    let stat = format!("/sys/dev/block/{}/stat", super::device_number(&disk.path()));
    let flushes = || -> u64 {
        let stat = fs::read_to_string(&stat).unwrap();
        stat.split_whitespace().nth(15).unwrap().parse().unwrap()
    };
    for sync in ["--sync=both", "--sync=dsync", "--sync=fdatasync"] {
        let (before, mut writer) = (flushes(), Command::new(loadgen().unwrap()));
        writer.args(["disk", "power-cut", "--size=1MiB", "--records=200", sync]);
        done(writer.args([&host.source, "--dir"]).arg(disk.path())).unwrap();
        assert!(flushes() >= before + 200, "{sync}");
    }
}

#[test]
#[ignore = "tests/run system"]
fn wrong_promise_is_inconclusive() {
    let mut host = Host::new();
    done(host.command("power-cut", "before").arg("--records=9")).unwrap();
    let run = &host.promise()[..16];
    for (id, number, words) in [("1", 9, run), (run, 90, "record 9,"), (run, 3, "beyond 3")] {
        host.source = format!("--promised={id}:{number}");
        host.verify("after", 5, words);
    }
}

#[test]
#[ignore = "tests/run system"]
fn disk_passes_only_after_a_restart_and_fails_if_it_lost_the_run() {
    let host = Host::new();
    let earlier = host.cut_after(1, &[]);
    host.verify("before", 5, "has not restarted");
    host.verify("after", 0, "intact");
    done(host.command("power-cut", "before").arg("--records=9")).unwrap();
    for left in [earlier, Vec::new()] {
        fs::write(host.path(RECORDS), left).unwrap();
        host.verify("after", 4, "LOST: 9 of 9");
    }
    fs::remove_file(host.path(RECORDS)).unwrap();
    host.verify("after", 4, "whole record file");
    // Another directory at the same path stands for a volume that is not mounted.
    let elsewhere = dir_on_disk();
    fs::rename(&host.dir, &elsewhere).unwrap();
    fs::create_dir(&host.dir).unwrap();
    host.verify("after", 5, "is the volume mounted?");
}

#[test]
#[ignore = "tests/run system"]
fn only_the_write_in_flight_may_be_torn() {
    for sync in ["--sync=both", "--sync=dsync", "--sync=fdatasync"] {
        let mut host = Host::new();
        let mut file = host.cut_after(300, &[sync, "--size=1MiB"]);
        let last = file.chunks(4096).map(number_of).max().unwrap();
        host.source = format!("--promised={}:{}", &host.promise()[..16], last - 1);
        for (torn, code, words) in [(last, 0, "last 255"), (last - 1, 4, "LOST: 1 of 255")] {
            let block = file.chunks_mut(4096).find(|block| number_of(block) == torn);
            block.unwrap()[512..].fill(0);
            fs::write(host.path(RECORDS), &file).unwrap();
            host.verify("after", code, words);
        }
    }
}
