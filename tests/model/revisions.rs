//! Tests a node's revision counters under every thread interleaving.
//!
//! All their atomic accesses are sequentially consistent, which is the model that Shuttle explores.

mod atomic {
    pub use shuttle::sync::atomic::*;
}
#[path = "../../engine/src/memory/padded.rs"]
mod memory;
#[path = "../../engine/src/node/cores/shared/order/revisions.rs"]
#[allow(dead_code)]
mod revisions;

use std::sync::Arc;

use revisions::Revisions;
use shuttle::thread;

const UNSETTLED: u64 = 8;

/// Runs `before`, then `each` on `threads` threads, then `after`, under every interleaving.
fn try_all(
    threads: usize,
    before: fn(&Revisions),
    each: fn(&Revisions, usize),
    after: fn(&Revisions),
) {
    let run = move || {
        let revisions = Arc::new(Revisions::new(UNSETTLED, 1));
        before(&revisions);
        let spawn = |thread| {
            let revisions = revisions.clone();
            thread::spawn(move || each(&revisions, thread))
        };
        let running: Vec<_> = (0..threads).map(spawn).collect();
        for thread in running {
            thread.join().expect("it asserts nothing that is not so");
        }
        after(&revisions);
    };
    shuttle::check_dfs(run, None);
}

#[test]
#[ignore = "tests/run models"]
fn concurrent_adjacent_commits_both_settle() {
    let take = |revisions: &Revisions| {
        (0..2).for_each(|_| assert!(revisions.take(1) > 1));
    };
    try_all(
        2,
        take,
        |revisions, thread| {
            revisions.part_committed(2 + thread as i64);
        },
        |revisions| assert_eq!(revisions.settled(), 3),
    );
}

#[test]
#[ignore = "tests/run models"]
fn concurrent_parts_settle_their_revision() {
    try_all(
        2,
        |_| {},
        |revisions, _| {
            revisions.part_followed(2, 2);
        },
        |revisions| assert_eq!((revisions.settled(), revisions.last()), (2, 2)),
    );
}

#[test]
#[ignore = "tests/run models"]
fn allocation_racing_with_commit_settles() {
    try_all(
        2,
        |revisions| assert_eq!(revisions.take(1), 2),
        |revisions, thread| {
            let own = match thread {
                0 => 2,
                _ => revisions.take(1),
            };
            revisions.part_committed(own);
        },
        |revisions| assert_eq!((revisions.settled(), revisions.last()), (3, 3)),
    );
}

/// One core registers as a waiter and rechecks, while another settles the revision and checks for
/// waiters. The wake-up must not be lost.
#[test]
#[ignore = "tests/run models"]
fn waiter_registration_loses_no_wakeup() {
    try_all(
        2,
        |revisions| assert_eq!(revisions.take(1), 2),
        |revisions, thread| {
            match thread {
                0 => revisions.wait_for(0, Some(2)),
                _ => drop(revisions.part_committed(2)),
            }
            revisions.tell(0);
        },
        |revisions| assert!(!revisions.tell(0), "it waits for what has settled"),
    );
}
