//! A member whose disk fills up while it copies a checkpoint.

use testkit::client::run;
use testkit::limit::WAIT_TIMEOUT;
use testkit::process::Process;
use testkit::target::{Kind, Target};
use testkit::volume::Volume;

use super::{Acknowledged, INSTALLED, SHARDS, caught_up, write_much};

#[test]
#[ignore = "tests/run system"]
fn transfer_resumes_after_full_disk() {
    let volume = Volume::mount(64).unwrap();
    let mut targets = Target::prepare_cluster(&Kind::Stoa(SHARDS), 3).unwrap();
    let data = volume.path().join("data");
    targets[0].set_extra(&["--data-dir", data.to_str().unwrap()]);
    Target::restart_all(&mut targets).unwrap();
    targets[0].kill();
    let mut all = Acknowledged::new();
    run(write_much(&targets, &mut all));
    let log = targets[0].home().join("copying.log");
    let mut member = Process::spawn(&mut targets[0].command(), &log).unwrap();
    let failed = member.wait_for_line("no space left on the device", 0, WAIT_TIMEOUT);
    failed.unwrap();
    let cause = "waiting for disk space to copy";
    member.wait_for_line(cause, 0, WAIT_TIMEOUT).unwrap();
    let log = member.log_text();
    assert!(!log.contains("--force-new-cluster"), "{log}");
    let line = log.lines().find(|line| line.contains(cause)).unwrap();
    let line: serde_json::Value = serde_json::from_str(line).unwrap();
    assert!(line["needed-bytes"].as_u64() > Some(85 << 20), "{line}");
    volume.resize(400).unwrap();
    member.wait_for_line(INSTALLED, 0, WAIT_TIMEOUT).unwrap();
    run(caught_up(&targets[0], &all));
}
