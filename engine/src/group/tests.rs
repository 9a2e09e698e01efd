//! What the parts of a group promise. Each test's name begins with its part.

mod rig;

use self::rig::{Member, REIGN, settle, trio, voters};
use super::message::{Head, LogMessage, Outcome, VoteKind};
use super::types::Payload;
use super::*;
use crate::env::tests::{pass_ms, run, waits_ms};

const NOT_LEADING: GroupError = GroupError::NotLeading(GroupId(1));

/// The head of the leader of `term`, which has committed its own entry `index`.
fn head(term: u64, index: u64) -> Head {
    let after = Some(LogId { term, index });
    Head {
        term,
        after,
        committed: after,
    }
}

/// Has member 2, as the leader of term 1, send `batches` from index 1 on and commit the first.
fn append(to: &Member, batches: &[&'static str]) -> Option<LogMessage> {
    let entry = |(&batch, index): (&&'static str, _)| Entry {
        id: LogId { term: 1, index },
        payload: Payload::Batch(batch.into()),
    };
    let mut head = head(1, 1);
    head.after = Some(LogId::default());
    let entries = batches.iter().zip(1..).map(entry).collect();
    let message = LogMessage::Append {
        token: 0,
        number: 0,
        head,
        entries,
    };
    to.ask(2, message)
}

/// The answer to a heartbeat from member 2.
fn heartbeat(to: &Member, head: Head) -> Option<Outcome> {
    match to.ask(2, LogMessage::Heartbeat { token: 0, head })? {
        LogMessage::Heard { outcome, .. } => Some(outcome),
        other => panic!("{other:?}"),
    }
}

/// Whether member 3 gets a vote for term 9, on behalf of `reign`.
fn votes(voter: &Member, reign: u64) -> bool {
    let request = LogMessage::AskVote {
        token: 0,
        kind: VoteKind::Transfer(reign),
        term: 9,
        last: Some(LogId { term: 8, index: 9 }),
    };
    matches!(voter.ask(3, request), Some(LogMessage::Voted { is_granted, .. }) if is_granted)
}

#[test]
fn inbound_answers_only_heartbeats_while_the_disk_hangs() {
    let [one, ..] = trio();
    assert!(append(&one, &["a"]).is_some());
    one.set_disk_hangs(true);
    assert_eq!(append(&one, &["a", "b"]), None);
    assert_eq!(one.ask(2, LogMessage::AskEnd { token: 0 }), None);
    assert_eq!(heartbeat(&one, head(1, 1)), Some(Outcome::Accepted));
}

#[test]
fn inbound_helps_no_deposed_leader() {
    let [one, ..] = trio();
    append(&one, &["a"]);
    assert!(!votes(&one, REIGN - 1));
    assert!(votes(&one, REIGN));
    let outcome = heartbeat(&one, head(1, 1));
    assert!(matches!(outcome, Some(Outcome::Refused(_))), "{outcome:?}");
}

#[test]
fn inbound_of_a_new_disk_follows_once_admitted_and_votes_once_whole() {
    let [one, ..] = trio();
    one.has_lost_disk.set(true);
    assert_eq!(append(&one, &["barrier"]), None);
    let rejoined = waits_ms(0, one.group().inbound.rejoin(LogId { term: 1, index: 1 }));
    assert_eq!(heartbeat(&one, head(0, 0)), None);
    assert!(append(&one, &["barrier"]).is_some());
    run(rejoined);
    assert!(!votes(&one, REIGN));
    one.has_lost_disk.set(false);
    assert!(votes(&one, REIGN));
}

#[test]
fn commits_reach_the_shard_at_once_and_openraft_by_the_next_tick() {
    let [one, ..] = trio();
    append(&one, &["a", "b", "c"]);
    let commit = LogMessage::Commit(head(1, 2));
    one.group().inbound.receive(MemberId(2), commit);
    assert_eq!(one.applied.take(), ["a", "b"]);
    pass_ms(100);
    assert_eq!(one.group().machine.committed(), head(1, 2).committed);
}

#[test]
fn commits_count_only_from_the_leader_and_for_an_entry_in_the_log() {
    let [one, _, three] = trio();
    append(&three, &["a"]);
    three.ask(2, LogMessage::Commit(head(1, 2)));
    assert_eq!(three.group().committed_index(), 1);
    append(&one, &["a", "b"]);
    assert!(votes(&one, REIGN));
    one.ask(2, LogMessage::Commit(head(1, 2)));
    one.ask(3, LogMessage::Commit(head(9, 2)));
    assert_eq!(one.applied.take(), ["a"]);
}

#[test]
fn apply_loop_offers_a_deferred_batch_again_and_stops_at_the_commit() {
    let [one, ..] = trio();
    one.defers.set(true);
    append(&one, &["a", "b", "c"]);
    one.ask(2, LogMessage::Commit(head(1, 2)));
    one.defers.set(false);
    one.group().apply();
    assert_eq!(one.applied.take(), ["a", "b"]);
}

#[test]
fn apply_loop_yields_within_a_backlog_of_many_entries_or_bytes() {
    for (batch, count) in [("", 200), ("twenty bytes of data", 20)] {
        let [one, ..] = trio();
        append(&one, &vec![batch; count]);
        let commit = LogMessage::Commit(head(1, count as u64));
        one.group().inbound.receive(MemberId(2), commit);
        assert!((2..count).contains(&one.applied.borrow().len()));
        settle();
        assert_eq!(one.applied.borrow().len(), count);
    }
}

#[test]
fn proposals_go_on_once_the_own_disk_or_a_quorum_has_the_batch() {
    let [one, ..] = trio();
    let (term, proposals) = (one.win().unwrap(), one.group().proposals());
    one.is_cut_off.set(true);
    run(proposals.propose(term, "a".into())).unwrap();
    one.set_disk_hangs(true);
    let proposed = waits_ms(500, proposals.propose(term, "b".into()));
    assert!(one.applied.borrow().is_empty());
    one.is_cut_off.set(false);
    run(proposed).unwrap();
    // Each entry may be applied in a turn of its own.
    settle();
    assert_eq!(one.applied.take(), ["a", "b"]);
}

#[test]
fn proposals_end_with_their_term() {
    let [one, ..] = trio();
    let term = one.win().unwrap();
    one.is_cut_off.set(true);
    let written = waits_ms(500, one.write(term, "a"));
    one.group().takeover.resign(term);
    assert_eq!(run(written), Err(NOT_LEADING));
    one.is_cut_off.set(false);
    assert!(one.win().unwrap() > term);
    assert_eq!(run(one.write(term, "b")), Err(NOT_LEADING));
}

#[test]
fn proposals_need_a_quorum_of_the_old_voters_to_change_them() {
    let [one, ..] = trio();
    let (term, goal) = (one.win().unwrap(), voters(1));
    one.is_cut_off.set(true);
    let changed = waits_ms(500, one.group().proposals().change_members(term, &goal));
    one.is_cut_off.set(false);
    run(changed).unwrap();
    assert_eq!(one.group().membership().unwrap().committed, goal);
}

#[test]
fn takeover_gets_the_entries_that_it_lacks_or_names_who_has_them() {
    let [one, two, three] = trio();
    three.is_cut_off.set(true);
    run(one.write(one.win().unwrap(), "a")).unwrap();
    one.is_cut_off.set(true);
    three.is_cut_off.set(false);
    two.loses_entries.set(true);
    let behind = GroupError::Behind(GroupId(1), MemberId(2));
    assert_eq!(three.win(), Err(behind));
    two.loses_entries.set(false);
    run(three.write(three.win().unwrap(), "b")).unwrap();
    assert_eq!(three.applied.take(), ["a", "b"]);
}

#[test]
fn takeover_holds_no_election_without_a_majority_that_can_vote() {
    let [one, two, three] = trio();
    two.is_cut_off.set(true);
    three.has_lost_disk.set(true);
    let before = one.group().ballot();
    assert_eq!(one.win(), Err(NOT_LEADING));
    assert_eq!(one.group().ballot(), before);
}

#[test]
fn followers_lack_the_entries_that_they_have_not_acknowledged() {
    let [one, two, three] = trio();
    let term = one.win().unwrap();
    three.set_disk_hangs(true);
    run(one.write(term, "a")).unwrap();
    for lag in [1, 0] {
        settle();
        let lacking = one.group().followers().lacking();
        assert_eq!(lacking, [(MemberId(2), 0), (MemberId(3), lag)]);
        three.set_disk_hangs(false);
    }
    assert_eq!(two.group().followers().lacking(), []);
}

#[test]
fn followers_count_only_if_they_answer_a_recent_heartbeat() {
    let [one, two, three] = trio();
    one.win().unwrap();
    for (silent, answering) in [(three, Some(MemberId(2))), (two, None)] {
        silent.is_cut_off.set(true);
        pass_ms(100);
        let (since, followers) = (Instant::current(), one.group().followers());
        one.group().send_heartbeats();
        settle();
        assert!(followers.answered_since(since).into_iter().eq(answering));
        assert_eq!(followers.distance(since).is_some(), answering.is_some());
        assert_eq!(followers.confirmed_at() >= Some(since), answering.is_some());
    }
}

#[test]
fn log_still_waits_for_entries_that_were_purged_unwritten() {
    let [one, ..] = trio();
    append(&one, &["a"]);
    one.set_disk_hangs(true);
    append(&one, &["a", "b"]);
    one.group().log.purge(LogId { term: 1, index: 2 });
    assert!(one.group().first_unwritten().is_some());
    one.set_disk_hangs(false);
    settle();
    assert_eq!(one.group().first_unwritten(), None);
}
