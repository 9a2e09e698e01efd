//! Smoke tests of the `stoa` binary. They also make Cargo build the binary, with the features
//! unified across all crates' tests, for the `tests` crate to run.
#![allow(clippy::unwrap_used)]

use std::process::Command;

#[test]
fn prints_version() {
    let said = Command::new(env!("CARGO_BIN_EXE_stoa"))
        .arg("--version")
        .output()
        .unwrap();
    let text = String::from_utf8(said.stdout).unwrap();
    assert!(said.status.success(), "{text}");
    assert!(text.contains(env!("CARGO_PKG_VERSION")), "{text}");
}

fn help(command: &[&str]) -> String {
    let mut stoa = Command::new(env!("CARGO_BIN_EXE_stoa"));
    let output = stoa.args(command).arg("--help").output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// The names in the `Commands` section of a help page.
fn commands(page: &str) -> Vec<&str> {
    let section = page.lines().skip_while(|it| !it.starts_with("Commands"));
    let rows = section.skip(1).take_while(|it| !it.is_empty());
    let names = rows.filter_map(|it| it.trim().split("  ").next());
    names.filter(|it| *it != "help").collect()
}

#[test]
fn help_lists_every_subcommand() {
    let page = help(&[]);
    assert!(page.starts_with("An etcd-compatible key-value"), "{page}");
    let snapshot = help(&["snapshot"]);
    let expected = commands(&snapshot).into_iter();
    let mut expected: Vec<String> = expected.map(|it| format!("snapshot {it}")).collect();
    expected.extend(
        [
            "gateway start",
            "backup",
            "migrate",
            "kubeadm",
            "salvage",
            "usage",
        ]
        .map(str::to_owned),
    );
    assert_eq!(commands(&page), expected, "{page}");
    for command in expected {
        let own = help(&command.split(' ').collect::<Vec<_>>());
        assert!(own.contains(&format!("Usage: stoa {command}")), "{own}");
    }
}
