//! Checks the manual's links, and runs its commands: see `tests/manual/run.py`.
#![allow(clippy::unwrap_used)]

use std::fs;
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
#[ignore = "tests/run compat"]
fn lost_member() {
    run("lost_member");
}

#[test]
#[ignore = "tests/run compat"]
fn lost_quorum() {
    run("lost_quorum");
}

#[test]
#[ignore = "tests/run compat"]
fn backup_and_restore() {
    run("backup_and_restore");
}

#[test]
#[ignore = "tests/run compat"]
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
#[ignore = "tests/run release"]
fn upgrade_and_go_back() {
    let old = peer::built().unwrap().join("released/0.1.0/stoa");
    assert!(old.exists(), "no Stoa 0.1.0: run tests/peer/released");
    run_with("upgrade_and_go_back", &[("STOA_OLD", &old)]);
}

#[test]
fn links_lead_to_headings() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let pages = [".", "docs/operate", "docs/reference", "docs/internals"]
        .iter()
        .flat_map(|folder| root.join(folder).read_dir().unwrap())
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|it| it == "md"));
    let mut broken = Vec::new();
    for page in pages {
        let text = fs::read_to_string(&page).unwrap();
        for rest in text.split("](").skip(1) {
            let link = rest.split(')').next().unwrap();
            let (target, anchor) = match link.split_once('#') {
                Some(("", anchor)) => (page.clone(), anchor),
                Some((file, anchor)) if !file.contains("://") => {
                    (page.with_file_name(file), anchor)
                }
                _ => continue,
            };
            if !has_heading(&target, anchor) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "no such heading: {broken:#?}");
}

fn has_heading(page: &Path, anchor: &str) -> bool {
    let text = fs::read_to_string(page).unwrap_or_default();
    let mut headings = text.lines().filter(|line| line.starts_with('#'));
    headings.any(|heading| {
        let words = heading.replace(|c: char| !c.is_alphanumeric() && !" -_".contains(c), "");
        words.trim().to_lowercase().replace(' ', "-") == anchor
    })
}
