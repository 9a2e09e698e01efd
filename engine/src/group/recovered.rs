//! Rebuilds one group's log from its frames at startup.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::group::codec;
use crate::group::types::{Entry, LogId, Vote};
use crate::ids::LaneId;
use crate::wal::{FrameHead, FrameLocation};

/// One group's log as recovered from all lanes.
#[derive(Debug, Default)]
pub struct GroupLog {
    pub vote: Option<Vote>,
    /// A checkpoint covers the entries up to and including this one.
    pub purged: Option<LogId>,
    /// The purge point that the frames record. A sole member's checkpoint may imply a later one.
    pub purge_logged: Option<LogId>,
    /// The entries after `purged`. A batch that is shorter than its place has only its header.
    pub entries: VecDeque<Entry>,
    /// Where the last batch with each index is.
    pub places: BTreeMap<u64, FrameLocation>,
    /// The log on disk does not match the checkpoint and must be reset.
    pub needs_reset: bool,
    /// The last entry that the witness records as committed.
    pub committed: Option<LogId>,
    /// The lanes that hold its frames. A shard changes lanes when the number of cores does.
    pub lanes: BTreeSet<LaneId>,
}

impl GroupLog {
    /// Records where the next frame is.
    pub fn note_place(&mut self, head: &FrameHead, place: FrameLocation) {
        self.lanes.insert(place.lane);
        if head.kind == codec::NORMAL {
            self.places.insert(head.index, place);
        }
    }

    /// Replays one of the group's frames, in write order. Returns `false` if the frame is
    /// malformed.
    pub fn take(&mut self, head: &FrameHead, payload: bytes::Bytes) -> bool {
        let at = LogId {
            term: head.term,
            index: head.index,
        };
        match head.kind {
            codec::VOTE => match codec::read_vote(head, &payload) {
                Some((vote, won)) => self.vote(vote, won),
                None => return false,
            },
            codec::TRUNCATED => self.truncate_after(Some(head.index)),
            codec::EMPTIED => self.truncate_after(None),
            codec::PURGED => {
                self.purge_logged = self.purge_logged.max(Some(at));
                self.purge(at);
            }
            codec::COMMITTED => {}
            _ => match codec::read_entry(head, payload) {
                Some(entry) => self.push(entry),
                None => return false,
            },
        }
        true
    }

    /// A member votes once per term, so the first vote of a term is kept, unless a later record
    /// names the term's winner.
    fn vote(&mut self, vote: Vote, won: bool) {
        let is_later = |known: Vote| vote.term > known.term || (vote.term == known.term && won);
        if self.vote.is_none_or(is_later) {
            self.vote = Some(vote);
        }
    }

    /// The highest term in the vote or the log.
    pub fn term(&self) -> u64 {
        let voted = self.vote.map_or(0, |vote| vote.term);
        self.last().map_or(0, |last| last.term).max(voted)
    }

    /// The last entry, which may be a purged one.
    pub fn last(&self) -> Option<LogId> {
        self.entries.back().map(|entry| entry.id).or(self.purged)
    }

    /// Replaces the entries from `entry`'s index onward, and all of them if that leaves a gap: one
    /// lane may keep a group's old frames after another has released later ones.
    /// [`GroupLog::gap`] finds out whether any of the missing entries is needed.
    fn push(&mut self, entry: Entry) {
        let index = entry.id.index;
        if self.purged.is_some_and(|purged| index <= purged.index) {
            return;
        }
        while self
            .entries
            .back()
            .is_some_and(|last| last.id.index >= index)
        {
            self.entries.pop_back();
        }
        if self
            .entries
            .back()
            .is_some_and(|last| last.id.index + 1 != index)
        {
            self.entries.clear();
        }
        self.entries.push_back(entry);
    }

    fn truncate_after(&mut self, index: Option<u64>) {
        while let Some(last) = self.entries.back()
            && index.is_none_or(|index| last.id.index > index)
        {
            self.entries.pop_back();
        }
    }

    /// Drops the entries up to and including `at`, which a checkpoint covers. Later ones of an
    /// older term go too: they were truncated, by a frame that another lane has released.
    pub fn purge(&mut self, at: LogId) {
        self.purged = self.purged.max(Some(at));
        let goes = |first: &mut Entry| first.id.index <= at.index || first.id.term < at.term;
        while self.entries.pop_front_if(goes).is_some() {}
    }

    /// Reconciles the log with a checkpoint ending at `last`. A checkpoint from another member may
    /// be ahead of the log or conflict with an uncommitted entry; the log is then reset.
    /// [`GroupLog::gap`] must have found nothing missing.
    pub fn join(&mut self, last: LogId) {
        let is_purged = self.purged.is_some_and(|at| at.index >= last.index);
        let first = self.entries.front().map_or(0, |first| first.id.index);
        let at = last.index.checked_sub(first).map(|at| at as usize);
        let at = at.and_then(|at| self.entries.get(at));
        let continues = at.map_or(first == last.index + 1, |entry| entry.id == last);
        if !is_purged && !continues {
            self.entries.clear();
            self.purged = Some(last);
            self.needs_reset = true;
        } else if self.gap(None).is_some() {
            self.purge(last);
        }
    }

    /// The first entry's index, if entries before it are missing that are neither purged nor
    /// `covered` by the checkpoint.
    pub fn gap(&self, covered: Option<LogId>) -> Option<u64> {
        let first = self.entries.front()?.id.index;
        let after = self.purged.max(covered).map_or(0, |last| last.index + 1);
        (first > after).then_some(first)
    }
}

#[cfg(test)]
mod tests;
