//! A real Prometheus with the shipped alert rules, in which each minute lasts a second.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use testkit::process::{Process, free_port};
use testkit::wait;

use super::curl;

/// On a busy machine these faults really occur now and then. Their alerts only have to end.
const PASSING: &str = "MemberDown NoLeader PeerUnreachable FrequentElections FollowerLags \
                       InsufficientMembers RequestsFail SlowDisk BackupDown BackupLags";

pub fn shipped(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../tuning/monitoring")
        .join(name)
}

fn names(list: &str) -> BTreeSet<String> {
    list.split_whitespace()
        .map(|it| format!("Stoa{it}"))
        .collect()
}

pub struct Prometheus {
    _process: Process,
    _home: tempfile::TempDir,
    url: String,
    /// Alerts that say nothing about the test.
    ignored: BTreeSet<String>,
    /// Alerts of the faults since the last quiet moment.
    explained: RefCell<BTreeSet<String>>,
}

impl Prometheus {
    pub fn start(job: &str, targets: &[SocketAddr], ignored: &str) -> Self {
        let home = tempfile::tempdir().unwrap();
        let mut rules = std::fs::read_to_string(shipped("alerts.yml")).unwrap();
        for digit in 0..10 {
            rules = rules.replace(&format!("{digit}m"), &format!("{digit}s"));
        }
        let config = json!({
            "global": {"scrape_interval": "1s", "evaluation_interval": "500ms"},
            "rule_files": ["alerts.yml"],
            "scrape_configs": [{"job_name": job, "static_configs": [{"targets": targets}]}],
        });
        std::fs::write(home.path().join("alerts.yml"), rules).unwrap();
        std::fs::write(home.path().join("config.yml"), config.to_string()).unwrap();
        let address = format!("127.0.0.1:{}", free_port().unwrap());
        let mut command = Command::new("prometheus");
        command
            .current_dir(&home)
            .args(["--web.listen-address", &address]);
        command.args(["--config.file=config.yml", "--storage.tsdb.path=data"]);
        let process = Process::spawn(&mut command, &home.path().join("log"));
        let url = format!("http://{address}");
        let prometheus = Self {
            _process: process.expect("install prometheus"),
            _home: home,
            url,
            ignored: names(ignored),
            explained: RefCell::default(),
        };
        let ready = format!("{}/-/ready", prometheus.url);
        wait::until(|| curl(&ready, &[]).contains("is Ready").then_some(()));
        wait::until(|| (prometheus.query("up == 1").len() == targets.len()).then_some(()));
        prometheus
    }

    pub fn query(&self, query: &str) -> Vec<Value> {
        let (url, form) = (
            format!("{}/api/v1/query", self.url),
            format!("query={query}"),
        );
        let answer: Value =
            serde_json::from_str(&curl(&url, &["--data-urlencode", &form])).unwrap();
        assert_eq!(answer["status"], "success", "{query}: {answer}");
        answer["data"]["result"].as_array().unwrap().clone()
    }

    /// Fails on an alert without a fault.
    #[track_caller]
    fn alerts(&self, query: &str) -> BTreeSet<String> {
        let name = |it: Value| it["metric"]["alertname"].as_str().unwrap().to_owned();
        let found: BTreeSet<_> = self.query(query).into_iter().map(name).collect();
        let found = &found - &self.ignored;
        let unexplained = &(&found - &self.explained.borrow()) - &names(PASSING);
        assert!(unexplained.is_empty(), "no fault explains {unexplained:?}");
        found
    }

    /// Repeats `provoke` until the `wanted` alerts fire, and no others but `possible` ones.
    #[track_caller]
    #[allow(clippy::print_stderr)]
    pub fn fires(&self, wanted: &str, possible: &str, mut provoke: impl FnMut()) {
        let (wanted, possible) = (names(wanted), names(possible));
        self.explained.borrow_mut().extend(&wanted | &possible);
        let mut last = None;
        wait::until(|| {
            provoke();
            let firing = self.alerts("ALERTS{alertstate='firing'}");
            if last.replace(firing.clone()).as_ref() != Some(&firing) {
                eprintln!("waiting for {wanted:?}; firing: {firing:?}");
            }
            (&firing - &possible == wanted).then_some(())
        });
    }

    /// Waits until no alert has been firing or pending for two scrapes.
    #[track_caller]
    pub fn is_quiet(&self) {
        wait::until(|| {
            self.alerts("ALERTS or count_over_time(ALERTS[2s])")
                .is_empty()
                .then_some(())
        });
        self.explained.take();
    }
}
