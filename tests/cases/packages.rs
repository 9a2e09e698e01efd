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
    let mut build = build(binaries.path(), &out);
    build
        .env("DEBFULLNAME", "Packaging Team")
        .env("DEBEMAIL", "packaging@stoa.example");
    said(build).unwrap();
    fs::write(stamp, run).unwrap();
    out
}

fn build(binaries: &Path, out: &Path) -> Command {
    let mut build = Command::new(BUILD);
    build.arg("--binaries").arg(binaries).arg("--out").arg(out);
    build.env_remove("DEBFULLNAME").env_remove("DEBEMAIL");
    build
}

/// Runs a script in a directory of packages.
fn shell(directory: &Path, script: &str) -> String {
    let output = Command::new("sh")
        .args(["-ec", script])
        .current_dir(directory)
        .output()
        .unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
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
#[ignore = "tests/run release, with its programs"]
fn dynamic_programs_are_refused() {
    let out = tempfile::tempdir().unwrap();
    let error = said(build(node::stoa().unwrap().parent().unwrap(), out.path())).unwrap_err();
    assert!(
        error.to_string().contains("stoa is not linked statically"),
        "{error}"
    );
    assert_eq!(out.path().read_dir().unwrap().count(), 0);
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn package_follows_debian_policy() {
    let out = packages();
    assert_eq!(shell(&out, "lintian --fail-on error,warning *.deb"), "");
    assert_eq!(
        shell(&out, "dpkg-deb -f *.deb Maintainer"),
        "Packaging Team <packaging@stoa.example>"
    );
    assert!(shell(&out, "dpkg-deb -f *.deb Built-Using").starts_with("glibc (= 2."));
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn release_sorts_above_earlier_builds_and_needs_no_maintainer() {
    let (earlier, dir) = (packages(), tempfile::tempdir().unwrap());
    let out = dir.path();
    let between = shell(&earlier, "dpkg-deb -f *.deb Version");
    let (old, release) = (
        "0.1.0+git20261228041134.a4a6e5cd3b40",
        env!("CARGO_PKG_VERSION"),
    );
    shell(out, &format!("dpkg --compare-versions {old} lt {between}"));
    shell(
        out,
        &format!("dpkg --compare-versions {between} lt {release}"),
    );

    shell(out, &format!("dpkg-deb -x '{}'/*.deb .", earlier.display()));
    let built = build(&out.join("usr/bin"), out)
        .arg("--release")
        .output()
        .unwrap();
    let warnings = String::from_utf8_lossy(&built.stderr);
    assert!(built.status.success(), "{warnings}");
    assert!(warnings.contains("DEBEMAIL is not set"), "{warnings}");
    assert_eq!(shell(out, "dpkg-deb -f *.deb Version"), release);
    assert_eq!(
        shell(out, "dpkg-deb -f *.deb Maintainer"),
        "Stoa maintainers"
    );
}

#[test]
#[ignore = "tests/run system"]
fn invalid_maintainer_is_refused() {
    let out = tempfile::tempdir().unwrap();
    for (name, value) in [
        ("DEBEMAIL", "Team <packaging>"),
        ("DEBFULLNAME", "Two\nlines"),
    ] {
        let mut build = build(out.path(), out.path());
        build.env(name, value);
        let error = said(build).unwrap_err().to_string();
        assert!(error.contains(&format!("{name} is not a")), "{error}");
    }
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn seccomp_profile_allows_every_runtime() {
    run("seccomp_profile_allows_every_runtime");
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn debian_package() {
    run("debian_package");
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn tarball() {
    run("tarball");
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn container_image() {
    run("container_image");
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn kubeadm_grows_a_cluster() {
    run("kubeadm_grows_a_cluster");
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn image_runs_etcds_backup_jobs() {
    run("image_runs_etcds_backup_jobs");
}
