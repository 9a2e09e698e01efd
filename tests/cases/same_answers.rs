//! The differential test with fixed seeds: sends one random script to real etcd and to Stoa with 1,
//! 2, 5 and 16 shards, and replays the golden scripts on Stoa. For longer runs use `differ`, or set
//! `STOA_SAME_STEPS` and `STOA_SAME_SEED`.
#![allow(clippy::unwrap_used, clippy::print_stderr)]

use std::time::Duration;

use testkit::client::{pair, pb, put_op, run, txn};
use testkit::env::number;
use tests::differ::peers::Entrant;
use tests::differ::step::{Call, Step};
use tests::differ::{golden, shrink};

/// Maximum runs spent on shrinking a failing script.
const TRIES: usize = 40;

fn same(entrants: Vec<Entrant>, steps: u64, restart_every: u64) -> shrink::Report {
    let report = same_by(entrants, steps, restart_every, false);
    assert!(
        report.refused * 2 < report.steps.len(),
        "over half of the requests were refused"
    );
    report
}

fn same_by(
    entrants: Vec<Entrant>,
    steps: u64,
    restart_every: u64,
    has_users: bool,
) -> shrink::Report {
    let plan = shrink::Plan {
        has_users,
        entrants,
        seed: number("STOA_SAME_SEED", 1),
        steps: number("STOA_SAME_STEPS", steps) as usize,
        restart_every,
    };
    let report = run(shrink::run(&plan)).unwrap();
    let steps = report.steps.len();
    eprintln!(
        "seed {}: {steps} steps to revision {}, {} refused",
        plan.seed, report.revision, report.refused
    );
    for (row, count) in &report.explained {
        eprintln!("explained {count} times: {row}");
    }
    if !report.differences.is_empty() {
        eprintln!("{}", report.differences.join("\n"));
        let limit = Duration::from_secs(300);
        let short = run(shrink::shrink(&plan.entrants, report, TRIES, limit));
        panic!("seed {} differs:\n{}", plan.seed, shrink::text(&short));
    }
    report
}

/// Whether the seed and the length are the default ones, whose coverage is known.
fn is_fixed() -> bool {
    std::env::vars().all(|(name, _)| !name.starts_with("STOA_SAME_"))
}

/// Outcomes that a long run must cover.
const MET: &[&str] = &[
    "(11) etcdserver: mvcc: required revision has been compacted",
    "(11) etcdserver: mvcc: required revision is a future revision",
    "(11) etcdserver: too large lease TTL",
    "(2) election: no leader",
    "(2) election: not leader",
    "(3) etcdserver: duplicate key given in txn request",
    "(3) etcdserver: key is not provided",
    "(3) etcdserver: key not found",
    "(3) etcdserver: lease is provided",
    "(3) etcdserver: request is too large",
    "(3) etcdserver: too many operations in txn request",
    "(3) etcdserver: value is provided",
    "(5) etcdserver: requested lease not found",
    "(9) etcdserver: lease already exists",
    "a former state",
    "a fragment",
    "a leader observed",
    "a progress notice",
    "a restart",
    "a wait that ends",
    "a watch cancelled",
    "a watch ended by a compaction",
    "mvcc: duplicate watch ID provided on the WatchStream",
    "mvcc: watcher range is empty",
    "several events in a response",
];

fn stoas() -> Vec<Entrant> {
    [1, 2, 5, 16].map(Entrant::Stoa).to_vec()
}

fn etcd() -> Entrant {
    Entrant::etcd("3.7.").unwrap()
}

#[test]
#[ignore = "tests/run release"]
fn shard_counts_give_same_responses() {
    same(stoas(), 3_000, 1_000);
}

#[test]
#[ignore = "tests/run release"]
fn stoa_matches_etcd_3_7() {
    let report = same([vec![etcd()], stoas()].concat(), 6_000, 1_500);
    let missing = MET.iter().filter(|what| !report.seen.contains_key(**what));
    let missing: Vec<_> = missing.collect();
    // Another seed or length may not cover everything.
    assert!(
        missing.is_empty() || !is_fixed(),
        "not covered: {missing:?}"
    );
}

/// The random scripts compact too often to have histories of more than one response.
#[test]
#[ignore = "tests/run release"]
fn long_histories_are_cut_as_by_etcd() {
    let key = |n: usize| format!("k{}", n % 61);
    let write = |n: usize| match n % 10 {
        3 => Call::Delete(pb::DeleteRangeRequest {
            key: key(n - 1).into(),
            ..Default::default()
        }),
        7 => Call::Txn(txn((n..n + 3).map(|n| put_op(pair(key(n), "t"))).collect())),
        _ => Call::Put(pair(key(n), vec![b'v'; 1500])),
    };
    let mut steps: Vec<Step> = (0..2_100).map(write).map(Step::Call).collect();
    let options: [fn(&mut pb::WatchCreateRequest); 6] = [
        |_| {},
        |it| it.start_revision = 1_101,
        |it| it.range_end = "k5".into(),
        |it| it.filters = vec![0],
        |it| it.filters = vec![1],
        |it| (it.prev_kv, it.fragment) = (true, true),
    ];
    for option in options {
        let mut create = pb::WatchCreateRequest {
            key: "k".into(),
            range_end: "l".into(),
            start_revision: 2,
            ..Default::default()
        };
        option(&mut create);
        steps.push(Step::Watch(0, create));
    }
    let entrants = vec![etcd(), Entrant::Stoa(1), Entrant::Stoa(16)];
    let report = run(shrink::replay(&entrants, &steps)).unwrap();
    assert!(report.differences.is_empty(), "{}", shrink::text(&report));
    assert!(report.explained.is_empty(), "{:?}", report.explained);
    assert!(report.seen.contains_key("a fragment"));
}

/// Outcomes that a run with users must cover.
const MET_BY_USERS: &[&str] = &[
    "(3) etcdserver: authentication failed, invalid user ID or password",
    "(3) etcdserver: invalid auth management",
    "(3) etcdserver: user name is empty",
    "(7) etcdserver: permission denied",
    "(9) etcdserver: permission is not granted to the role",
    "(9) etcdserver: role is not granted to the user",
    "(9) etcdserver: role name not found",
    "(9) etcdserver: user name already exists",
    "(9) etcdserver: user name not found",
    "a restart",
];

/// Users with different roles, whose roles change in the middle.
#[test]
#[ignore = "tests/run release"]
fn permissions_match_etcd() {
    let entrants = vec![
        etcd(),
        Entrant::Stoa(1),
        Entrant::Stoa(3),
        Entrant::Follower(2),
    ];
    let report = same_by(entrants, 4_000, 1_000, true);
    let mut missing = MET_BY_USERS.iter();
    let missing = missing.find(|what| !report.seen.contains_key(**what));
    assert!(missing.is_none() || !is_fixed(), "not covered: {missing:?}");
}

/// Sends every request through one member of a cluster whose leaders are moved and killed.
#[test]
#[ignore = "tests/run release"]
fn follower_matches_etcd() {
    let report = same(vec![etcd(), Entrant::Follower(2)], 3_000, 1_000);
    assert!(report.seen.contains_key("a killed leader") || !is_fixed());
}

#[test]
#[ignore = "tests/run compat"]
fn short_run_matches_etcd() {
    same(vec![etcd(), Entrant::Stoa(1), Entrant::Stoa(5)], 1_500, 750);
}

#[test]
#[ignore = "tests/run compat"]
fn short_run_of_users_at_a_follower_matches_etcd() {
    same_by(vec![etcd(), Entrant::Follower(2)], 800, 400, true);
}

/// A server with a lower operation limit is detected, and the script shrinks to a few steps.
#[test]
#[ignore = "tests/run release"]
fn difference_is_detected_and_shrunk() {
    let plan = shrink::Plan {
        entrants: vec![Entrant::Stoa(1), Entrant::Other(&["--max-txn-ops", "100"])],
        seed: 1,
        steps: 300,
        has_users: false,
        restart_every: 0,
    };
    let found = run(shrink::run(&plan)).unwrap();
    assert!(!found.differences.is_empty(), "nothing differs");
    let taken = found.steps.len();
    // Shrinking finishes long before this limit.
    let limit = Duration::from_secs(3600);
    let short = run(shrink::shrink(&plan.entrants, found, 20, limit));
    let told = shrink::text(&short);
    assert!(told.contains("too many operations"), "{told}");
    assert!(short.steps.len() <= 4, "{taken} steps became\n{told}");
    // The printed script parses and reproduces the difference.
    let script = told.split_once("FILE):\n").unwrap().1;
    let entries = golden::parse(script).unwrap();
    let steps: Vec<_> = entries.into_iter().map(|e| e.step).collect();
    let again = run(shrink::replay(&plan.entrants, &steps)).unwrap();
    assert!(!again.differences.is_empty(), "{told}");
}

#[test]
fn recorded_scripts_pass() {
    let mut count = 0;
    for file in std::fs::read_dir(golden::dir()).unwrap() {
        let path = file.unwrap().path();
        let wanted = golden::parse(&std::fs::read_to_string(&path).unwrap()).unwrap();
        let (played, differences) = run(golden::play(&[1, 5].map(Entrant::Stoa), &wanted)).unwrap();
        assert_eq!(differences, Vec::<String>::new(), "{}", path.display());
        for (got, want) in played.iter().zip(&wanted) {
            assert_eq!(got.said, want.said, "{}: {}", path.display(), want.step);
        }
        assert_eq!(played.len(), wanted.len(), "{}", path.display());
        count += 1;
    }
    assert!(count > 0, "no golden script found");
}
