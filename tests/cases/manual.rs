//! Runs the manual's commands: see `tests/manual/run.py`.
#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::process::Command;

use testkit::{node, peer};

pub fn run(scenario: &str) {
    run_with(scenario, &[]);
}

pub fn run_with(scenario: &str, variables: &[(&str, &Path)]) {
    let etcd = peer::reference("etcd").path;
    let output = Command::new("python3")
        .arg("-B")
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/manual/run.py"))
        .arg(scenario)
        .arg(node::stoa().unwrap())
        .arg(node::loadgen().unwrap())
        .arg(etcd.parent().unwrap())
        .envs(variables.iter().copied())
        .output()
        .expect("python3 is installed");
    assert!(
        output.status.success(),
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}

#[test]
#[ignore = "tests/run compat"]
fn readme() {
    run("readme");
}

#[test]
#[ignore = "tests/run compat"]
fn unit_takes_etcds_settings() {
    run("unit_takes_etcds_settings");
}

#[test]
#[ignore = "tests/run release"]
fn lost_member() {
    run("lost_member");
}

#[test]
#[ignore = "tests/run release"]
fn lost_quorum() {
    run("lost_quorum");
}

#[test]
#[ignore = "tests/run release"]
fn backup_and_restore() {
    run("backup_and_restore");
}

#[test]
#[ignore = "tests/run release"]
fn continuous_backup() {
    run("continuous_backup");
}

#[test]
#[ignore = "tests/run compat"]
fn nospace() {
    run("nospace");
}

#[test]
#[ignore = "tests/run compat"]
fn full_disk() {
    run("full_disk");
}

#[test]
#[ignore = "tests/run compat"]
fn corruption() {
    run("corruption");
}

#[test]
#[ignore = "tests/run compat"]
fn salvage() {
    run("salvage");
}

#[test]
#[ignore = "tests/run release"]
fn certificate_rotation() {
    run("certificate_rotation");
}

#[test]
#[ignore = "tests/run compat"]
fn users_and_roles() {
    run("users_and_roles");
}

#[test]
#[ignore = "tests/run compat"]
fn migration() {
    run("migration");
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn upgrade_and_go_back() {
    let old = peer::built().unwrap().join("released/0.5.0/stoa");
    assert!(old.exists(), "no Stoa 0.5.0: run tests/peer/released");
    run_with("upgrade_and_go_back", &[("STOA_OLD", &old)]);
}
