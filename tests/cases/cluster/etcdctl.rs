//! Runs the real etcdctl against clusters. Output and exit codes must match etcd's, except for ids,
//! addresses and measurements.
#![allow(clippy::unwrap_used)]

use std::path::PathBuf;
use std::process::Output;

use serde_json::Value;
use testkit::client::run;
use testkit::limit::Deadline;
use testkit::target::{Kind, Target};
use tests::snapshots::{LEVEL, command, said, tools};

use super::members::start;

/// A long timeout prevents spurious elections on a busy machine.
const PATIENT: [&str; 2] = ["--election-timeout", "5000"];

/// Transient errors that etcd returns shortly after a member starts or during a change.
const LATER: [&str; 4] = [
    // A voter learns the election result slightly after the winner.
    "etcdserver: no leader",
    "etcdserver: unhealthy cluster",
    "etcdserver: request timed out",
    "etcdserver: leader changed",
];

/// JSON fields and table columns that are measurements or implementation-specific counters.
const MEASURED: [&str; 19] = [
    "DB SIZE",
    "IN USE",
    "PERCENTAGE NOT IN USE",
    "QUOTA",
    "RAFT APPLIED INDEX",
    "RAFT INDEX",
    "RAFT TERM",
    "TOOK",
    "cluster_id",
    "dbSize",
    "dbSizeInUse",
    "dbSizeQuota",
    "raftAppliedIndex",
    "raftIndex",
    "raftTerm",
    "raft_term",
    "revision",
    "took",
    "version",
];

/// A cluster led by its first member, and a transcript of the commands run against it.
struct Story {
    etcdctl: PathBuf,
    targets: Vec<Target>,
    /// Commands, and what they printed.
    told: Vec<(String, String)>,
    /// Member ids, in the order of `targets`.
    ids: Vec<u64>,
}

impl Story {
    fn begin(kind: &Kind) -> Story {
        let [etcdctl, ..] = tools(LEVEL);
        let targets = Target::cluster(kind, 3, &PATIENT).unwrap();
        run(super::lead(&targets, 0));
        let mut story = Story {
            etcdctl,
            targets,
            told: Vec::new(),
            ids: Vec::new(),
        };
        story.learn_ids();
        story
    }

    /// Looks up ids by peer URL, which also works for members that have not started.
    fn learn_ids(&mut self) {
        let list = [
            "--endpoints",
            &self.endpoints(&[0]),
            "member",
            "list",
            "-w",
            "json",
        ];
        let list: Value =
            serde_json::from_str(&said(command(&self.etcdctl, &list)).unwrap()).unwrap();
        let members = list["members"].as_array().unwrap();
        for target in &self.targets[self.ids.len()..] {
            let url = target.peer_url();
            let found = members.iter().find(|it| it["peerURLs"][0] == *url);
            self.ids.push(found.unwrap()["ID"].as_u64().unwrap());
        }
    }

    fn endpoints(&self, at: &[usize]) -> String {
        let all: Vec<String> = at.iter().map(|at| self.targets[*at].endpoint()).collect();
        all.join(",")
    }

    /// A member's id in etcdctl's hex format.
    fn id(&self, at: usize) -> String {
        format!("{:x}", self.ids[at])
    }

    /// Runs a command against these members, retrying on transient errors.
    fn type_at(&mut self, at: &[usize], typed: &str) -> Output {
        let endpoints = self.endpoints(at);
        let words = typed.split_whitespace();
        let args: Vec<&str> = ["--endpoints", &endpoints]
            .into_iter()
            .chain(words)
            .collect();
        let deadline = Deadline::start();
        loop {
            deadline.check();
            let out = command(&self.etcdctl, &args).output().unwrap();
            let errors = String::from_utf8_lossy(&out.stderr);
            let text = String::from_utf8_lossy(&out.stdout);
            if LATER
                .iter()
                .any(|it| errors.contains(it) || text.contains(it))
            {
                std::thread::sleep(std::time::Duration::from_millis(100));
                continue;
            }
            // Ignore the client library's log lines.
            let errors = errors.lines().filter(|line| !line.starts_with('{'));
            let errors: Vec<&str> = errors.collect();
            let told = format!("{:?}\n{}\n{text}", out.status.code(), errors.join("\n"));
            self.told.push((format!("{at:?} {typed}"), told));
            return out;
        }
    }

    /// Returns the transcript, with placeholders for values that vary between runs.
    fn end(self) -> Vec<(String, Vec<String>)> {
        let mut names = Vec::new();
        // In reverse order: an earlier member's name may be a prefix of a later one's.
        let members = self.targets.iter().zip(&self.ids).enumerate();
        for (at, (target, id)) in members.rev() {
            let name = target.named_url();
            let (name, _) = name.split_once('=').unwrap();
            names.push((target.endpoint(), format!("client-{at}")));
            let by_name = target.peer_url().replace("127.0.0.1", "localhost");
            names.push((by_name, format!("peer-by-name-{at}")));
            names.push((target.peer_url(), format!("peer-{at}")));
            // Numeric placeholders keep JSON valid.
            names.push((format!("{id:x}"), format!("900{at}")));
            names.push((id.to_string(), format!("900{at}")));
            names.push((name.to_owned(), format!("name-{at}")));
        }
        let named = |text: &str| {
            let replace = |text: String, (from, to): &(String, String)| text.replace(from, to);
            names.iter().fold(text.to_owned(), replace)
        };
        let told = self.told.iter();
        told.map(|(typed, text)| (named(typed), masked(&named(text))))
            .collect()
    }
}

/// Masks measurements in the output and sorts its lines, so that the order does not depend on ids.
fn masked(text: &str) -> Vec<String> {
    let mut columns: Vec<&str> = Vec::new();
    let mut lines = Vec::new();
    for line in text.lines() {
        if let Ok(mut json @ (Value::Object(_) | Value::Array(_))) = serde_json::from_str(line) {
            mask(&mut json);
            lines.push(json.to_string());
        } else if let Some(row) = line.strip_prefix('│') {
            let cells: Vec<&str> = row.split('│').map(str::trim).collect();
            if columns.is_empty() {
                columns.clone_from(&cells);
            }
            let is_measured = |at: &usize| MEASURED.contains(&columns[*at]);
            let cell = |at: usize| if is_measured(&at) { "*" } else { cells[at] };
            let cells: Vec<&str> = (0..cells.len()).map(cell).collect();
            lines.push(cells.join("|"));
        } else if !line.starts_with(['┌', '├', '└']) {
            lines.push(plain(line));
        }
    }
    lines.sort();
    lines
}

/// Normalizes a plain-text line. Member lists come in id order, which varies.
fn plain(line: &str) -> String {
    let cut = ["took", " to cluster ", " from cluster ", " in cluster "];
    let cut = cut.iter().filter_map(|word| line.find(word)).min();
    let line = &line[..cut.unwrap_or(line.len())];
    let words: Vec<&str> = line.split_whitespace().collect();
    match line.split_once("_CLUSTER=") {
        Some((name, members)) => {
            let mut members: Vec<&str> = members.trim_matches('"').split(',').collect();
            members.sort_unstable();
            format!("{name}_CLUSTER={members:?}")
        }
        None => words.join(" "),
    }
}

fn mask(json: &mut Value) {
    match json {
        Value::Object(fields) => {
            for (name, value) in fields {
                match MEASURED.contains(&name.as_str()) {
                    true => *value = Value::Null,
                    false => mask(value),
                }
            }
        }
        Value::Array(all) => {
            all.iter_mut().for_each(mask);
            all.sort_by_key(Value::to_string);
        }
        _ => {}
    }
}

/// Runs a scenario against etcd and Stoa concurrently and compares the transcripts.
fn assert_same_output(story: fn(&mut Story)) {
    let tell = |kind: Kind| {
        let mut begun = Story::begin(&kind);
        story(&mut begun);
        begun.end()
    };
    let (etcd, stoa) = std::thread::scope(|scope| {
        let etcd = scope.spawn(|| tell(Kind::Etcd));
        let stoa = tell(Kind::Stoa(2));
        (etcd.join().unwrap(), stoa)
    });
    let both = etcd.iter().zip(&stoa);
    let differ: Vec<_> = both.filter(|(etcd, stoa)| etcd != stoa).collect();
    assert!(differ.is_empty(), "etcd's first: {differ:#?}");
    assert_eq!(etcd.len(), stoa.len());
}

#[test]
#[ignore = "tests/run compat"]
fn member_commands_match_etcd() {
    assert_same_output(|story| {
        story.type_at(&[1], "member list");
        story.type_at(&[1], "member list -w table");
        story.type_at(&[2], "member list -w json");
        let newcomer = Target::newcomer(&story.targets[0]).unwrap();
        let named = newcomer.named_url();
        let (name, url) = named.split_once('=').unwrap();
        story.targets.push(newcomer);
        story.type_at(
            &[1],
            &format!("member add {name} --learner --peer-urls={url}"),
        );
        story.learn_ids();
        let id = story.id(3);
        let taken = story.targets[2].peer_url();
        story.type_at(&[1], &format!("member add {name} --peer-urls={taken}"));
        story.type_at(&[2], "member list");
        story.type_at(&[2], &format!("member promote {id}"));
        start(&mut story.targets, 3);
        story.type_at(&[3], "get k");
        let promote = format!("member promote {id}");
        let deadline = Deadline::start();
        while !story.type_at(&[2], &promote).status.success() {
            deadline.check();
            // The learner has not caught up yet; drop the retries from the transcript.
            story.told.pop();
        }
        story.type_at(&[1], &promote);
        story.type_at(&[3], "put k v");
        story.type_at(&[0, 1, 2, 3], "endpoint status -w table");
        let both = format!("{url},{}", url.replace("127.0.0.1", "localhost"));
        story.type_at(&[3], &format!("member update {id} --peer-urls={both}"));
        story.type_at(&[0], "member list");
        story.type_at(&[3], &format!("member update {id} --peer-urls={url}"));
        story.type_at(&[1], &format!("member remove {id}"));
        story.type_at(&[1], &format!("member remove {id}"));
        story.type_at(&[1], &format!("member promote {id}"));
        story.type_at(&[1], &format!("member update {id} --peer-urls={url}"));
        story.type_at(&[2], "member add m9");
        story.type_at(&[2], "member add m9 --peer-urls=h");
        story.type_at(&[2], "member remove m1");
        story.type_at(&[2], "member list -w json");
    });
}

#[test]
#[ignore = "tests/run release"]
fn endpoint_commands_match_etcd() {
    assert_same_output(|story| {
        for n in 0..5 {
            story.type_at(&[n % 3], &format!("put k{n} v"));
        }
        for what in ["status", "health", "hashkv"] {
            for form in ["json", "table"] {
                story.type_at(&[1], &format!("endpoint {what} --cluster -w {form}"));
            }
        }
        story.type_at(&[1], "endpoint health --cluster");
        story.type_at(&[1], "endpoint hashkv --cluster --rev 3");
        story.type_at(&[1], "endpoint hashkv --cluster --rev 99");
        story.type_at(&[1], "alarm list");
        story.type_at(&[1], "defrag --cluster");
        story.type_at(&[1], "compact 4");
        story.type_at(&[2], "compact 4");
        let file = story.targets[1].home().join("saved.db");
        story.type_at(&[1], &format!("snapshot save {}", file.display()));
        let (typed, told) = story.told.pop().unwrap();
        let masked = told.replace(file.to_str().unwrap(), "FILE");
        story
            .told
            .push((typed.replace(file.to_str().unwrap(), "FILE"), masked));
        let [_, etcdutl, _] = tools(LEVEL);
        let status = ["snapshot", "status", file.to_str().unwrap(), "-w", "json"];
        let status: Value =
            serde_json::from_str(&said(command(&etcdutl, &status)).unwrap()).unwrap();
        let keys = format!("{} {}", status["revision"], status["totalKey"]);
        story.told.push(("snapshot status".to_owned(), keys));

        let (leader, next) = (story.id(0), story.id(1));
        story.type_at(&[1], &format!("move-leader {next}"));
        story.type_at(&[0], "move-leader 7");
        story.type_at(&[0, 1, 2], &format!("move-leader {next}"));
        story.type_at(&[0, 1, 2], "endpoint status -w table");
        story.type_at(&[0, 1, 2], &format!("move-leader {leader}"));

        story.targets[2].kill();
        story.type_at(&[0, 1, 2], "endpoint health");
        story.type_at(&[0, 1, 2], "endpoint status -w table");
        story.type_at(&[0, 1, 2], "put k after");
    });
}
