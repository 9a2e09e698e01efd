//! Membership changes and late votes that reach a candidate.

use raft::{Action, Election, Members, Message, Position, Timing};

/// Node 1 of six voters after winning the pre-vote, and the time.
fn candidate() -> (Election, u64) {
    let timing = Timing {
        heartbeat: 10,
        election: 100,
    };
    let mut election = Election::new(1, Members::of(&[1, 2, 3, 4, 5, 6]), timing, (1, None), 0, 1);
    let now = election.due();
    election.tick(now, 0, &mut Vec::new());
    for from in [2, 3, 6] {
        election.receive(now, from, Message::PreVoted { term: 2 }, &mut Vec::new());
    }
    (election, now)
}

/// Whether the candidate wins if `change` runs and then `voters` vote for it.
fn is_elected(change: impl FnOnce(&mut Election, u64), voters: &[u64]) -> bool {
    let (mut election, now) = candidate();
    change(&mut election, now);
    voters
        .iter()
        .for_each(|from| vote(&mut election, now, *from));
    election.leader() == Some(1)
}

fn vote(election: &mut Election, now: u64, from: u64) {
    let (term, ends) = (2, vec![Position::default()]);
    match from {
        1 => election.promised(now, term, ends, &mut Vec::new()),
        _ => election.receive(now, from, Message::Voted { term, ends }, &mut Vec::new()),
    }
}

fn remove(election: &mut Election, now: u64, member: u64) {
    let mut members = election.members().clone();
    members.version += 1;
    members.voters.retain(|voter| *voter != member);
    election.set_members(now, members, &mut Vec::new());
}

#[test]
fn the_vote_of_a_removed_member_does_not_count() {
    assert!(is_elected(
        |election, now| remove(election, now, 6),
        &[1, 2, 3]
    ));
    let votes_and_leaves = |election: &mut Election, now| {
        vote(election, now, 1);
        vote(election, now, 6);
        remove(election, now, 6);
    };
    assert!(!is_elected(votes_and_leaves, &[2]));
}

#[test]
fn a_removed_candidate_does_not_count_its_own_vote() {
    assert!(!is_elected(
        |election, now| remove(election, now, 1),
        &[1, 2, 3]
    ));
}

/// It dropped the first heartbeat while its vote was being written, and a quorum may need it.
#[test]
fn a_voter_that_answers_after_the_election_hears_of_the_winner_at_once() {
    let (mut election, now) = candidate();
    (1..=4).for_each(|from| vote(&mut election, now, from));
    let (term, ends, mut out) = (2, vec![Position::default()], Vec::new());
    election.receive(now, 5, Message::Voted { term, ends }, &mut out);
    assert!(matches!(
        out[..],
        [Action::Send(5, Message::Heartbeat { term: 2, .. })]
    ));
}
