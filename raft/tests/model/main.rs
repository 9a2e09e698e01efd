//! Bounded exhaustive model check of the revision order for three nodes with two logs. It shows
//! that each rule is necessary and that together they are sufficient.
//!
//! `STOA_MODEL=full` uses larger bounds and needs a release build: `STOA_MODEL=full cargo test
//! --release -p raft --test model -- --nocapture`.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod cluster;
mod levels;
mod members;
mod rules;
mod shown;

use std::time::Instant;

use cluster::Cluster;
use rules::{Rule, Rules};
use stateright::{Checker, Model};

const SMALL: Cluster = Cluster {
    rules: Rules { without: None },
    terms: 2,
    writes: 3,
    pairs: 1,
    metas: 1,
    losses: 0,
    installs: false,
};

fn search(bounds: Cluster) -> impl Checker<Cluster> {
    let begun = Instant::now();
    let threads = std::thread::available_parallelism().map_or(1, |n| n.get());
    let checker = bounds.checker().threads(threads).spawn_bfs().join();
    println!(
        "{} states, {} steps deep, {:.1?}: {bounds:?}",
        checker.unique_state_count(),
        checker.max_depth(),
        begun.elapsed()
    );
    checker
}

fn holds(bounds: Cluster) {
    let checker = search(bounds);
    if let Some(path) = checker.discovery("all promises are kept") {
        let fault = path.last_state().fault;
        panic!("{fault:?} after {:?}", path.into_actions());
    }
}

#[test]
fn all_that_can_happen_keeps_every_promise() {
    holds(SMALL);
    holds(Cluster {
        metas: 0,
        losses: 1,
        ..SMALL
    });
    if std::env::var("STOA_MODEL").is_ok_and(|size| size == "full") {
        let full = Cluster {
            terms: 3,
            writes: 4,
            metas: 0,
            ..SMALL
        };
        holds(full);
        holds(Cluster {
            writes: 3,
            metas: 1,
            ..full
        });
        holds(Cluster {
            writes: 2,
            losses: 1,
            ..full
        });
    }
}

#[test]
fn installing_checkpoints_keeps_every_promise() {
    holds(Cluster {
        pairs: 1,
        losses: 1,
        installs: true,
        ..LEAST
    });
}

/// Asserts that disabling one rule violates an invariant.
fn breaks(without: Rule, bounds: Cluster) {
    let rules = Rules {
        without: Some(without),
    };
    let bounds = Cluster { rules, ..bounds };
    let found = search(bounds).discovery("all promises are kept");
    let path = found.unwrap_or_else(|| panic!("{without:?} is not needed within {bounds:?}"));
    let fault = path.last_state().fault.unwrap();
    println!("{fault:?} after {:?}", path.into_actions());
}

macro_rules! needed {
    ($($name:ident: $rule:ident { $($bound:ident: $value:expr),* },)*) => {
        $(#[test]
        fn $name() {
            breaks(Rule::$rule, Cluster { $($bound: $value,)* ..LEAST });
        })*
    };
}

/// Minimal bounds, which each test raises only as far as its counterexample needs.
const LEAST: Cluster = Cluster {
    rules: Rules { without: None },
    terms: 2,
    writes: 2,
    pairs: 0,
    metas: 0,
    losses: 0,
    installs: false,
};

needed! {
    without_rule_3_half_a_transaction_stays: WholeTransactions { pairs: 1 },
    without_rule_4_answers_are_lost: SettledAnswers {},
    without_rule_5_reads_are_stale: ConfirmedReads {},
    without_rule_6_a_former_leader_interferes: Fences {},
    without_rule_7_void_revisions_come_back: PartsOfOneEpoch { writes: 3 },
    without_rule_8_changes_rest_on_nothing: SettledMeta { writes: 3, metas: 1 },
    without_rule_9_two_nodes_lead: OneLeaderATerm {},
    without_rule_10_a_restart_shows_what_is_void: CheckpointKeepsEpoch { writes: 3 },
    without_rule_12_a_majority_forgets: LostMemory { losses: 1 },
    an_install_must_keep_later_entries: InstallKeepsLog { installs: true, writes: 1 },
    an_install_must_drop_a_conflicting_log: InstallDropsConflicts { installs: true },
    an_install_must_keep_the_vote: InstallKeepsVote { installs: true, writes: 1 },
    an_install_must_not_end_recovery: CatchUpAfterInstall { installs: true, losses: 1, writes: 1 },
    recovery_to_the_settled_revision_loses_commits: CatchUpInEveryLog { losses: 1 },
    without_complete_logs_commits_are_lost: CompleteLogs {},
    without_an_entry_of_its_own_a_majority_deceives: OwnTerm { terms: 4, writes: 1 },
}
