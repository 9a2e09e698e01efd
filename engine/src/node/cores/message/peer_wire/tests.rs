//! Every message round-trips, and malformed input does not panic.
#![allow(clippy::unwrap_used)]

use testkit::random::Random;

use super::*;
use crate::group::message::{self, Head, LogEnd, LogMessage, VoteKind};
use crate::group::raft::Ballot;
use crate::group::types::{Entry, Payload, Peer};
use crate::group::wire::PIECE_BYTES;
use crate::ids::Revision;
use crate::node::cores::message::{Digest, DigestMessage, DigestShard, MemberId, RepairMessage};

const AT: LogId = LogId { term: 6, index: 39 };

const HEAD: Head = Head {
    term: 7,
    after: Some(AT),
    committed: None,
};

fn append(head: Head, entries: &[(u64, Payload)]) -> LogMessage {
    let entry = |(index, (term, payload)): (u64, &(u64, Payload))| Entry {
        id: LogId { term: *term, index },
        payload: payload.clone(),
    };
    LogMessage::Append {
        token: u64::MAX,
        number: 2,
        head,
        entries: (40..).zip(entries).map(entry).collect(),
    }
}

#[rustfmt::skip]
fn log_samples() -> Vec<LogMessage> {
    let members = Members::first([(MemberId(5), Peer::default())].into(), &[].into());
    let (token, number, term, last) = (1, 2, 7, Some(AT));
    let (ballot, members) = (Ballot::new_committed(8, MemberId(5)), std::sync::Arc::new(members));
    let entries = [
        (6, Payload::Blank),
        (7, Payload::Batch(vec![1; 3 * PIECE_BYTES].into())),
        (7, Payload::Members(members.clone())),
        (7, Payload::Batch("few".into())),
    ];
    let end = LogEnd { last, term, is_whole: true, may_campaign: false };
    let mut all = vec![
        append(HEAD, &entries),
        LogMessage::Heartbeat { token, head: HEAD },
        LogMessage::AskHeartbeat,
        LogMessage::AskEnd { token },
        LogMessage::End { token, end },
        LogMessage::Campaign { reign: 3, term, members },
        LogMessage::TakeOver { term, last: None },
        LogMessage::Commit(HEAD),
    ];
    let refusals = [message::Outcome::Lacks(AT), message::Outcome::Refused(ballot)];
    for outcome in refusals.into_iter().chain([message::Outcome::Accepted]) {
        all.push(LogMessage::Appended { token, number, term, outcome });
        all.push(LogMessage::Heard { token, term, outcome, is_whole: true });
    }
    for kind in [VoteKind::PreVote, VoteKind::Election, VoteKind::Transfer(3)] {
        all.push(LogMessage::AskVote { token, kind, term, last });
        all.push(LogMessage::Voted { token, kind, is_granted: true, ballot, last });
    }
    all
}

#[rustfmt::skip]
fn check_samples() -> impl Iterator<Item = PeerMessage> {
    let ask = |is_paced| DigestMessage::Ask(4, DigestShard { since: 2, revision: 7, is_paced });
    let done = |history| DigestMessage::Done(Some(Digest { keys: 5, history }));
    let none = DigestMessage::Done(None);
    let digests = [ask(true), ask(false), DigestMessage::Pending, none, done(None), done(Some(6))];
    let repairs = [
        RepairMessage::Ask(vec![("key".into(), Revision::new(3, 1)); 2]),
        RepairMessage::Reply(vec![None, Some(vec![1; PIECE_BYTES].into()), Some(Bytes::new())]),
    ];
    let repairs = repairs.map(|it| PeerMessage::Repair(ShardId(2), 9, it));
    digests.map(|it| PeerMessage::Digest(9, it)).into_iter().chain(repairs)
}

fn samples() -> Vec<PeerMessage> {
    let log = |message| PeerMessage::Log(ShardId(513), message);
    let mut all: Vec<PeerMessage> = log_samples().into_iter().map(log).collect();
    all.extend([
        PeerMessage::AskMembers,
        PeerMessage::LacksMemory,
        PeerMessage::WentBack { process: 7 },
        PeerMessage::CloseWrites {
            token: 1,
            through: Origin {
                id: WriteId::new(2, 3.try_into().unwrap()),
                epoch: Epoch(4),
            },
        },
        PeerMessage::AskAdmission { run: 4 },
        PeerMessage::Admission {
            run: 4,
            barriers: vec![AT, AT],
        },
        PeerMessage::CheckpointBusy,
        PeerMessage::CheckpointSent { token: 9 },
        PeerMessage::Member(Box::new(Peer {
            name: "m1".to_owned(),
            peer_urls: vec!["http://a:1".to_owned()],
            client_urls: vec!["http://a:2".to_owned(), "http://b:2".to_owned()],
            level: 8,
        })),
        PeerMessage::ReadRevision {
            shard: ShardId(2),
            token: 8,
            term: None,
        },
        PeerMessage::ReadRevision {
            shard: ShardId(2),
            token: 8,
            term: Some(4),
        },
        PeerMessage::Revision {
            shard: ShardId(3),
            token: 8,
            revision: 77,
            index: 5,
        },
        PeerMessage::AskBegun,
        PeerMessage::Begun(JoinReply {
            has_begun: true,
            has_served: false,
        }),
        PeerMessage::NeedsCheckpoint,
        PeerMessage::CheckpointPart {
            token: 9,
            generation: 3,
            run: 11,
            bytes: vec![7; 100].into(),
        },
    ]);
    all.extend(check_samples());
    let outcomes = [Outcome::Failed, Outcome::Copied, Outcome::Needless];
    all.extend(outcomes.map(|outcome| PeerMessage::CheckpointEnded { token: 9, outcome }));
    let files = [
        CheckpointFile::Manifest,
        CheckpointFile::Index(ShardId(2)),
        CheckpointFile::Pages(ShardId(2), 70_000),
    ];
    all.extend(files.map(|file| PeerMessage::ReadCheckpoint {
        token: 9,
        generation: 3,
        file,
        offset: 1 << 40,
    }));
    all
}

fn joined(message: &PeerMessage) -> Bytes {
    encode(message).concat().into()
}

#[test]
fn messages_round_trip() {
    for message in samples() {
        assert_eq!(decode(joined(&message)), Some(message));
    }
}

#[test]
fn mutated_messages_never_panic() {
    let mut random = Random(5);
    for message in samples() {
        let whole = joined(&message);
        for len in 0..whole.len().min(200) {
            let _ = decode(whole.slice(..len));
        }
        for _ in 0..500 {
            let mut bytes = whole.to_vec();
            let at = random.below(bytes.len().min(100) as u64) as usize;
            bytes[at] = random.below(256) as u8;
            let _ = decode(bytes.into());
        }
    }
}

#[test]
fn inconsistent_append_entries_are_rejected() {
    let beyond = Some(LogId {
        index: u64::MAX,
        ..AT
    });
    for message in [
        append(
            Head {
                after: beyond,
                ..HEAD
            },
            &[(7, Payload::Blank)],
        ),
        append(Head { term: 5, ..HEAD }, &[]),
        append(HEAD, &[(8, Payload::Blank)]),
        append(HEAD, &[(5, Payload::Blank)]),
        append(HEAD, &[(7, Payload::Blank), (6, Payload::Blank)]),
    ] {
        let message = PeerMessage::Log(ShardId(0), message);
        assert_eq!(decode(joined(&message)), None, "{message:?}");
    }
}
