//! Which processes a member refuses, and for how long.

use super::*;
use crate::format::runs::Runs;

const PEER: MemberId = MemberId(2);

/// A whole member whose only log has `len` entries of term 3, on a store that had these runs.
fn standing(processes: &[u64], len: u64) -> Standing {
    let mut runs = Runs::born_at(5);
    processes.iter().for_each(|it| runs.advance(*it, true));
    Standing {
        process: processes[processes.len() - 1],
        lineage: 9,
        is_whole: true,
        reaches: vec![Reach { term: 3, len }],
        runs: Some(runs),
        ..Standing::default()
    }
}

fn meet(known: &Acquaintances, theirs: &Standing, seen: &Standing) -> Option<Refusal> {
    let seen = seen.runs.as_ref().and_then(Runs::latest);
    known.judge(PEER, theirs, &standing(&[100], 10), seen);
    known.refusal(PEER)
}

#[test]
fn member_that_went_back_is_refused_until_it_joins_anew() {
    let (known, seen) = (Acquaintances::default(), standing(&[1, 2], 10));
    let copy = standing(&[1, 3], 10);
    assert_eq!(meet(&known, &copy, &seen), Some(Refusal::WentBack(3)));
    let joining = Standing {
        process: 4,
        ..Standing::default()
    };
    assert_eq!(meet(&known, &joining, &seen), None);
}

#[test]
fn store_without_a_witness_needs_a_later_entry_than_its_last_witness_began_with() {
    for (len, refusal) in [(5, Some(Refusal::WentBack(3))), (6, None)] {
        let unwitnessed = Standing {
            runs: None,
            ..standing(&[3], len)
        };
        let known = Acquaintances::default();
        assert_eq!(meet(&known, &unwitnessed, &standing(&[1], 10)), refusal);
    }
}

#[test]
fn new_process_needs_all_that_earlier_ones_acknowledged() {
    let (known, first) = (Acquaintances::default(), standing(&[1], 10));
    assert_eq!(meet(&known, &first, &first), None);
    known.note_acknowledged(PEER, ShardId(0), LogId { term: 3, index: 19 });
    assert_eq!(meet(&known, &first, &first), None);
    assert_eq!(meet(&known, &standing(&[1, 2], 20), &first), None);
    let short = standing(&[1, 3], 19);
    assert_eq!(meet(&known, &short, &first), Some(Refusal::WentBack(3)));
}

#[test]
fn late_word_of_a_former_process_does_not_condemn_its_successor() {
    let (known, former) = (Acquaintances::default(), standing(&[1], 10));
    let current = standing(&[1, 2], 10);
    assert_eq!(meet(&known, &current, &former), None);
    known.note_acknowledged(PEER, ShardId(0), LogId { term: 3, index: 19 });
    meet(&known, &former, &current);
    assert_eq!(meet(&known, &current, &current), None);
}

#[test]
fn only_a_committed_lineage_excludes() {
    for (lineage, refusal) in [(0, None), (8, Some(Refusal::Diverged)), (9, None)] {
        let theirs = Standing {
            lineage,
            ..standing(&[1], 10)
        };
        assert_eq!(meet(&Acquaintances::default(), &theirs, &theirs), refusal);
    }
}
