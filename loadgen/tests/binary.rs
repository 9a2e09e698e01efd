//! Smoke test of the `stoa-loadgen` binary. As with `stoa`, it also ensures that the binary is
//! built for the cases in `tests`.
#![allow(clippy::unwrap_used)]

use std::process::Command;

#[test]
fn prints_version() {
    let program = env!("CARGO_BIN_EXE_stoa-loadgen");
    let said = Command::new(program).arg("--version").output().unwrap();
    let text = String::from_utf8(said.stdout).unwrap();
    assert!(said.status.success(), "{text}");
    assert!(text.contains(env!("CARGO_PKG_VERSION")), "{text}");
}
