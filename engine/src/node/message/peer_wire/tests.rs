//! Every message round-trips, and malformed input does not panic.
#![allow(clippy::unwrap_used)]

use testkit::random::Random;

use super::*;
use crate::group::types::{LogId, Payload, Peer};

fn samples() -> Vec<PeerMessage> {
    let at = |term, len| Position { term, len };
    let entry = |index, payload| Entry {
        id: LogId { term: 7, index },
        payload,
    };
    let window = Window {
        after: at(6, 40),
        end: 43,
        committed: 39,
    };
    let entries = vec![
        entry(40, Payload::Blank),
        entry(41, Payload::Batch(vec![1; 3 * PIECE_BYTES].into())),
        entry(42, Payload::Batch(Bytes::from_static(b"few"))),
    ];
    let ends = vec![at(1, 2), at(3, 4)];
    let log = |message| PeerMessage::Log(ShardId(513), message);
    let elections = [
        Election::PreVote {
            term: 1,
            reach: 2,
            members: 3,
        },
        Election::PreVoted { term: 1 },
        Election::Vote {
            term: 1,
            takes_over: true,
            members: 3,
        },
        Election::Voted { term: 1, ends },
        Election::Refused { term: 1 },
        Election::Heartbeat { term: 1, round: 9 },
        Election::Heard { term: 1, round: 9 },
        Election::TakeOver { term: 1 },
    ];
    let mut all: Vec<PeerMessage> = elections.into_iter().map(PeerMessage::Election).collect();
    all.extend([
        PeerMessage::AskMembers,
        log(LogMessage::Fetch {
            term: 7,
            end: at(5, 6),
        }),
        log(LogMessage::Entries {
            term: 7,
            window,
            entries,
        }),
        log(LogMessage::Has {
            term: 7,
            had: Ack {
                len: 3,
                committed: 2,
                counts: true,
            },
        }),
        log(LogMessage::Apart {
            term: 7,
            after: 5,
            retry: Position { term: 2, len: 1 },
        }),
        PeerMessage::Member(Box::new(Peer {
            name: "m1".to_owned(),
            peer_urls: vec!["http://a:1".to_owned()],
            client_urls: vec!["http://a:2".to_owned(), "http://b:2".to_owned()],
            level: 8,
        })),
        PeerMessage::ReadRevision {
            token: 8,
            recovers: true,
        },
        PeerMessage::Revision {
            token: 8,
            revision: 77,
            index: 5,
            committed: vec![6, 3],
        },
        PeerMessage::AskBegun,
        PeerMessage::Begun(JoinReply {
            has_begun: true,
            has_served: false,
            is_newcomer: true,
        }),
        PeerMessage::NeedsCheckpoint,
        PeerMessage::CheckpointPart {
            token: 9,
            generation: 3,
            run: 11,
            bytes: vec![7; 100].into(),
        },
    ]);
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
fn every_message_comes_back_as_it_was() {
    for message in samples() {
        assert_eq!(decode(joined(&message)), Some(message));
    }
}

#[test]
fn a_cut_or_changed_message_is_refused_or_read_and_does_no_harm() {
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
fn entries_that_end_beyond_the_last_index_are_rejected() {
    let mut tried = 0;
    for mut message in samples() {
        if let PeerMessage::Log(
            _,
            LogMessage::Entries {
                window, entries, ..
            },
        ) = &mut message
            && !entries.is_empty()
        {
            entries.truncate(1);
            window.after.len = u64::MAX;
            assert_eq!(decode(joined(&message)), None);
            tried += 1;
        }
    }
    assert!(tried > 0);
}
