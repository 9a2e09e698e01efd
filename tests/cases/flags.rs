//! Every flag of the newest etcd is accepted, rejected with a specific error, or reported as having
//! no effect. An etcd start script therefore works, or the error shows what to change.
#![allow(clippy::unwrap_used)]

use std::process::Command;

use testkit::skip::skip;
use testkit::{node, peer};

/// Extracts the flags from etcd's `--help`.
fn flags(help: &str) -> Vec<&str> {
    let lines = help.lines().filter_map(|line| line.strip_prefix("  --"));
    lines
        .map(|line| line.split_whitespace().next().unwrap())
        .collect()
}

/// Returns a command's stdout and stderr.
fn said(command: &mut Command) -> String {
    let out = command.output().unwrap();
    let [out, err] = [&out.stdout, &out.stderr].map(|text| String::from_utf8_lossy(text));
    format!("{out}{err}")
}

#[test]
fn every_flag_of_etcd_is_known() {
    let Some(etcd) = peer::etcd() else {
        return skip("no etcd found (set STOA_PEER_ETCD)");
    };
    let help = said(Command::new(&etcd.path).arg("--help"));
    let flags = flags(&help);
    assert!(flags.len() > 100, "{help}");
    let stoa = node::stoa().unwrap();
    for flag in flags {
        // Most flags reject an empty value, but none may be reported as unknown.
        let line = [format!("--{flag}="), "--no-such-flag".to_owned()];
        let ours = said(Command::new(&stoa).args(&line));
        let theirs = said(Command::new(&etcd.path).args(&line));
        let ours_is_known = !ours.contains(&format!("unknown flag --{flag};"))
            && !ours.contains(&format!("--{flag} went away"));
        let theirs_is_known = !theirs.contains(&format!("not defined: -{flag}\n"));
        // etcd's help still lists some removed flags.
        assert_eq!(ours_is_known, theirs_is_known, "--{flag}: {ours}{theirs}");
    }
}
