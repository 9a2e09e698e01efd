//! Builds the packages from the programs under test, and runs the manual's scenarios for them.
#![allow(clippy::unwrap_used)]

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use testkit::node;
use tests::snapshots::said;

const BUILD: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tuning/package/build");
const LINK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/manual/link_static.py");

/// Builds the packages, once for all the tests of a run.
fn packages() -> PathBuf {
    let out = Path::new(env!("CARGO_TARGET_TMPDIR")).join("packages");
    let lock = File::create(out.with_extension("lock")).unwrap();
    lock.lock().unwrap();
    let run = std::env::var("NEXTEST_RUN_ID").unwrap_or_else(|_| std::process::id().to_string());
    let stamp = out.with_extension("run");
    if fs::read_to_string(&stamp).is_ok_and(|made_by| made_by == run) {
        return out;
    }
    let binaries = tempfile::tempdir().unwrap();
    let mut link = Command::new("python3");
    link.arg(LINK).arg(binaries.path());
    said(link).unwrap();
    let _ = fs::remove_dir_all(&out);
    build(binaries.path(), &out).unwrap();
    fs::write(stamp, run).unwrap();
    out
}

fn build(binaries: &Path, out: &Path) -> std::io::Result<String> {
    let mut build = Command::new(BUILD);
    build.arg("--binaries").arg(binaries).arg("--out").arg(out);
    said(build)
}

fn run(scenario: &str) {
    let kubernetes = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("peer/kubernetes/bin");
    let packages = packages();
    let variables = [
        ("STOA_PACKAGES", packages.as_path()),
        ("STOA_KUBERNETES", &kubernetes),
    ];
    crate::manual::run_with(scenario, &variables);
}

#[test]
#[ignore = "tests/run release"]
fn dynamic_programs_are_refused() {
    let out = tempfile::tempdir().unwrap();
    let error = build(node::stoa().unwrap().parent().unwrap(), out.path()).unwrap_err();
    assert!(
        error.to_string().contains("stoa is not linked statically"),
        "{error}"
    );
    assert_eq!(out.path().read_dir().unwrap().count(), 0);
}

#[test]
#[ignore = "tests/run release"]
fn debian_package() {
    run("debian_package");
}

#[test]
#[ignore = "tests/run release"]
fn tarball() {
    run("tarball");
}

#[test]
#[ignore = "tests/run release"]
fn container_image() {
    run("container_image");
}

#[test]
#[ignore = "tests/run release"]
fn kubeadm_grows_a_cluster() {
    run("kubeadm_grows_a_cluster");
}

#[test]
#[ignore = "tests/run release"]
fn kubeadm_replaces_etcd() {
    run("kubeadm_replaces_etcd");
}
