//! Runs etcdctl of each release against Stoa and real etcd, expecting the same output and exit
//! codes.
#![allow(clippy::unwrap_used, clippy::print_stderr)]

mod keys;
mod node;

use std::io::Write;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use testkit::peer;
use testkit::process::Process;
use testkit::target::{Kind, Target};

use self::keys::{
    compaction, deletes, get_options, leases, put_and_get, sorts_and_filters, transactions, watches,
};
use self::node::{
    elections, endpoints, locks, maintenance, members, mirror, snapshot_save_and_status,
};

/// One etcdctl aimed at one server.
struct Ctl<'a> {
    tool: peer::Tool,
    target: &'a Target,
}

impl Ctl<'_> {
    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.tool.path);
        // Newer versions have only API v3 and warn about this variable.
        if !self.tool.is_at_least([3, 6, 0]) {
            command.env("ETCDCTL_API", "3");
        }
        command.args(["--endpoints", &self.target.endpoint()]);
        command.args(args);
        command
    }

    fn output(&self, args: &[&str], input: &str) -> Output {
        let mut command = self.command(args);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        child
            .stdin
            .take()
            .unwrap()
            .write_all(input.as_bytes())
            .unwrap();
        child.wait_with_output().unwrap()
    }

    /// What a successful command prints.
    fn ok(&self, args: &[&str]) -> String {
        self.ok_with(args, "")
    }

    fn ok_with(&self, args: &[&str], input: &str) -> String {
        let out = self.output(args, input);
        let text = String::from_utf8_lossy(&out.stdout).into_owned();
        let errors = String::from_utf8_lossy(&out.stderr).into_owned();
        assert!(
            out.status.success(),
            "{} {args:?}: {text}{errors}",
            self.tool.path.display()
        );
        text
    }

    /// Returns the output of a command that must fail.
    fn fails(&self, args: &[&str]) -> String {
        let out = self.output(args, "");
        let text = String::from_utf8_lossy(&out.stdout).into_owned();
        let errors = String::from_utf8_lossy(&out.stderr).into_owned();
        assert!(!out.status.success(), "{args:?} should fail, says {text}");
        text + &errors
    }

    /// The lines of a get, values only.
    fn values(&self, args: &[&str]) -> Vec<String> {
        let mut all = vec!["get", "--print-value-only"];
        all.extend(args);
        self.ok(&all).lines().map(str::to_owned).collect()
    }

    fn json(&self, args: &[&str]) -> serde_json::Value {
        let mut all = args.to_vec();
        all.extend(["-w", "json"]);
        let text = self.ok(&all);
        serde_json::from_str(&text).unwrap_or_else(|e| panic!("{args:?}: {e}: {text}"))
    }

    /// Starts a long-running command, such as a watch.
    fn start(&self, args: &[&str], log: &str) -> Process {
        let log = self.target.home().join(log);
        let _ = std::fs::remove_file(&log);
        Process::spawn(&mut self.command(args), &log).unwrap()
    }
}

/// Runs a case with every etcdctl, each on a fresh server.
fn each(kind: &Kind, case: fn(&Ctl)) {
    for tool in peer::etcdctls() {
        let target = &Target::start(kind.clone(), &[]).unwrap();
        eprintln!("etcdctl {}", tool.version);
        case(&Ctl { tool, target });
    }
}

macro_rules! cases {
    ($($name:ident),* $(,)?) => {
        mod etcd {$(
            #[test]
            #[ignore = "tests/run release"]
            fn $name() { super::each(&super::Kind::Etcd, super::$name); }
        )*}
        mod stoa {$(
            #[test]
            #[ignore = "tests/run compat"]
            fn $name() { super::each(&super::Kind::Stoa(2), super::$name); }
        )*}
    };
}

cases!(
    put_and_get,
    get_options,
    sorts_and_filters,
    deletes,
    transactions,
    watches,
    leases,
    compaction,
    endpoints,
    maintenance,
    locks,
    elections,
    mirror,
    members,
    snapshot_save_and_status,
);

const LIMIT: Duration = testkit::limit::WAIT_TIMEOUT;
