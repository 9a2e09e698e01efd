//! etcd's own Go client with three endpoints goes through fail-overs as it does with etcd.
#![allow(clippy::unwrap_used)]

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use testkit::client::run;
use testkit::target::Target;

use super::kinds;
use crate::clients::{go_story, has};

/// Errors that etcd's client sees during fail-overs.
const REFUSALS: [&str; 10] = [
    "connection error",
    "context deadline exceeded",
    "error reading from server",
    "etcdserver: leader changed",
    "etcdserver: no leader",
    "etcdserver: request timed out",
    "etcdserver: request timed out, possibly due to connection lost",
    "etcdserver: request timed out, possibly due to previous leader failure",
    "etcdserver: server stopped",
    // The lock session's 5 s TTL may expire on a busy machine.
    "etcdserver: requested lease not found",
];

#[test]
fn etcds_go_client_goes_through_fail_overs() {
    if !has("go", &["version"]) {
        return;
    }
    let program = go_story("failover");
    for kind in kinds() {
        let Some(mut targets) = Target::cluster(&kind, 3, &[]).unwrap() else {
            return;
        };
        let endpoints: Vec<String> = targets.iter().map(|it| it.addr().to_string()).collect();
        let mut child = Command::new(&program)
            .arg(endpoints.join(","))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut input = child.stdin.take().unwrap();
        let mut gone = 0;
        for line in BufReader::new(child.stdout.take().unwrap()).lines() {
            let line = line.unwrap();
            match line.split_once(": ") {
                Some(("refused", why)) => assert!(REFUSALS.contains(&why), "{kind:?}: {why}"),
                _ => {
                    if line == "start" {
                        targets[gone].restart().unwrap();
                    } else {
                        gone = run(Target::leader(&targets));
                        match line.as_str() {
                            "kill" => targets[gone].kill(),
                            _ => drop(targets[gone].stop().unwrap()),
                        }
                    }
                    input.write_all(b"\n").unwrap();
                }
            }
        }
        assert!(child.wait().unwrap().success(), "the story with {kind:?}");
    }
}
