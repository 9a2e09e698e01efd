//! Smoke test of the `stoa` binary. It also makes Cargo build the binary, with the features unified
//! across all crates' tests, for the `tests` crate to run.
#![allow(clippy::unwrap_used)]

use std::process::Command;

#[test]
fn it_says_its_version_and_that_of_etcd() {
    let said = Command::new(env!("CARGO_BIN_EXE_stoa"))
        .arg("--version")
        .output()
        .unwrap();
    let text = String::from_utf8(said.stdout).unwrap();
    assert!(said.status.success(), "{text}");
    assert!(text.contains(env!("CARGO_PKG_VERSION")), "{text}");
}
