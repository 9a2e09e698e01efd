//! Tests of replaying one group's frames during recovery.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::group::types::Payload;
use crate::ids::{GroupId, MemberId};

const GROUP: GroupId = GroupId(3);

fn blank(term: u64, index: u64) -> FrameHead {
    codec::head(GROUP, codec::BLANK, LogId { term, index })
}

fn take(log: &mut GroupLog, head: FrameHead) {
    assert!(log.take(&head, bytes::Bytes::new()));
}

fn take_vote(log: &mut GroupLog, vote: Vote) {
    let (head, payload) = codec::vote_frame(GROUP, vote);
    assert!(log.take(&head, bytes::Bytes::copy_from_slice(&payload)));
}

#[test]
fn highest_vote_wins_on_replay() {
    let mut log = GroupLog::default();
    let vote = |term, member| Vote { term, member };
    for (term, member) in [(4, 7), (5, 8), (4, 7), (5, 9)] {
        take_vote(&mut log, vote(term, MemberId(member)));
    }
    assert_eq!(log.vote, Some(vote(5, MemberId(8))));
    assert_eq!(log.term(), 5);
}

#[test]
fn truncation_distinguishes_first_entry_from_none() {
    let first = LogId::default();
    for (left, expected) in [(Some(first), vec![first]), (None, vec![])] {
        let mut log = GroupLog::default();
        for (term, index) in [(0, 0), (1, 1), (1, 2)] {
            take(&mut log, blank(term, index));
        }
        take(&mut log, codec::truncation(GROUP, left));
        let ids: Vec<LogId> = log.entries.iter().map(|entry| entry.id).collect();
        assert_eq!(ids, expected);
    }
}

#[test]
fn log_resets_only_if_checkpoint_diverges() {
    let id = |term, index| LogId { term, index };
    let log = || {
        let entries = [id(0, 0), id(1, 1), id(1, 2), id(2, 3)];
        let entry = |id| Entry {
            id,
            payload: Payload::Blank,
        };
        GroupLog {
            entries: entries.map(entry).into(),
            ..GroupLog::default()
        }
    };
    for (last, stays) in [
        (id(1, 2), true),
        (id(2, 3), true),
        (id(2, 4), false),
        (id(3, 2), false),
    ] {
        let mut log = log();
        log.join(last);
        assert_eq!(log.needs_reset, !stays, "{last:?}");
        assert_eq!(log.entries.len(), if stays { 4 } else { 0 });
        assert_eq!(log.purged, (!stays).then_some(last));
    }
    let mut purged = log();
    purged.purge(id(1, 2));
    purged.join(id(1, 1));
    assert_eq!((purged.entries.len(), purged.needs_reset), (1, false));
}

fn replayed(frames: impl IntoIterator<Item = FrameHead>) -> GroupLog {
    let mut log = GroupLog::default();
    frames.into_iter().for_each(|head| take(&mut log, head));
    log
}

fn indexes(log: &GroupLog) -> Vec<u64> {
    log.entries.iter().map(|entry| entry.id.index).collect()
}

#[test]
fn a_gap_is_closed_if_the_checkpoint_covers_it() {
    let id = |index| LogId { term: 1, index };
    for kept in [vec![13, 14], vec![0, 1, 13, 14]] {
        let log = || replayed(kept.iter().map(|index| blank(1, *index)));
        assert_eq!(log().gap(None), Some(13));
        assert_eq!(log().gap(Some(id(11))), Some(13));
        for (last, left) in [(12, vec![13, 14]), (13, vec![14]), (14, vec![])] {
            let mut log = log();
            assert_eq!(log.gap(Some(id(last))), None);
            log.join(id(last));
            assert_eq!((indexes(&log), log.purged), (left, Some(id(last))));
            assert!(!log.needs_reset);
        }
    }
}

#[test]
fn truncated_entries_stay_gone_after_lane_release() {
    let purged = codec::head(GROUP, codec::PURGED, LogId { term: 2, index: 2 });
    let stale = || (0..5).map(|index| blank(1, index));
    assert!(replayed(stale().chain([purged])).entries.is_empty());
    let log = replayed(stale().chain([blank(2, 3), purged]));
    assert_eq!(indexes(&log), [3]);
}
