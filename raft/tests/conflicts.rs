//! Two logs that differ only at their ends are reconciled without sending what both have. A winner
//! that had to read a whole term again could miss its deadline in every election.

use raft::{Ack, Members, Offered, Position, Replica, Terms};

const TERM: u64 = 9;

/// A restarted replica, which knows no entry to be committed. `runs` holds (term, entries).
fn replica(me: u64, runs: &[(u64, u64)]) -> Replica {
    let mut log = Terms::default();
    for (term, entries) in runs {
        (0..*entries).for_each(|_| log.push(*term));
    }
    Replica::new(me, Members::of(&[1, 2, 3]), TERM, log, 0)
}

/// Replicates from node 1 to node 2, one entry at a time. Returns the number of messages.
fn replicate(from: &mut Replica, to: &mut Replica) -> u64 {
    let mut messages = 0;
    while let Some(window) = from.window(2, 1).expect("nothing is purged") {
        messages += 1;
        let entries = window.after.len..window.end;
        let terms: Vec<u64> = entries.filter_map(|at| from.log().term_of(at)).collect();
        match to.offer(1, TERM, window, &terms).expect("no divergence") {
            Offered::Apart(retry) => from.apart(2, TERM, window.after.len, retry),
            _ => {
                let ack = Ack {
                    len: window.end,
                    committed: 0,
                    counts: true,
                };
                from.acknowledged(2, TERM, ack);
            }
        }
    }
    assert_eq!(from.log(), to.log());
    messages
}

/// Pairs of logs. The first is the more up to date.
const LOGS: [[&[(u64, u64)]; 2]; 4] = [
    [&[(1, 1000), (2, 1)], &[(1, 1001)]],
    [&[(1, 1000), (2, 2)], &[(1, 1500)]],
    [&[(1, 1001), (3, 1)], &[(1, 1000), (2, 5)]],
    [&[(1, 1000), (3, 1), (5, 1)], &[(1, 1001), (2, 1), (4, 1)]],
];

#[test]
fn a_winner_fetches_only_what_follows_the_common_prefix() {
    for [newer, older] in LOGS {
        let (mut voter, mut winner) = (replica(1, newer), replica(2, older));
        let ends = [(1, voter.log().end()), (2, winner.log().end())];
        assert_eq!(winner.lead(TERM, ends.into()), Some(1));
        voter.serve(TERM, 2, winner.log().end());
        let messages = replicate(&mut voter, &mut winner);
        assert!(messages <= 6 && winner.leads(), "{messages} for {older:?}");
    }
}

#[test]
fn a_follower_is_sent_only_what_follows_the_common_prefix() {
    for [newer, older] in LOGS {
        let (mut leader, mut follower) = (replica(1, newer), replica(2, older));
        leader.lead(TERM, [].into());
        follower.follow(TERM, 1);
        let messages = replicate(&mut leader, &mut follower);
        assert!(messages <= 6, "{messages} for {older:?}");
    }
}

/// Both sides repeat themselves at every heartbeat, while an entry may take seconds to send.
#[test]
fn repeated_requests_queue_no_further_copies_of_entries() {
    let end = Position { term: 1, len: 1 };
    let queued = |sender: &mut Replica| {
        let windows = std::iter::from_fn(|| sender.window(2, 1).expect("nothing is purged"));
        windows.map(|it| it.end - it.after.len).sum::<u64>()
    };
    let ack = Ack {
        len: 1,
        committed: 0,
        counts: true,
    };
    let mut voter = replica(1, &[(1, 10)]);
    let mut leader = voter.clone();
    leader.lead(TERM, [].into());
    let (mut fetched, mut probed) = (0, 0);
    for _ in 0..5 {
        voter.serve(TERM, 2, end);
        fetched += queued(&mut voter);
        voter.acknowledged(2, TERM, ack);
        fetched += queued(&mut voter);
        leader.apart(2, TERM, 0, end);
        probed += queued(&mut leader);
    }
    assert_eq!((fetched, probed), (9, 0));
}
