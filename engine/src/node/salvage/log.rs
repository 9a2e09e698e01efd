//! The sound entries of each group's log, with the holes that damage has left among them. Only
//! their places are kept in memory, and their batches are read again for each pass.

use std::cmp::Reverse;
use std::ops::Range;

use super::checkpoint::Checkpoint;
use crate::env::Disk;
use crate::format::effects::{BatchReader, Record};
use crate::format::manifest::Manifest;
use crate::group::codec;
use crate::group::types::LogId;
use crate::ids::LaneId;
use crate::limits::{SHARDS_MAX, WAL_FILL_BYTES};
use crate::node::options::WAL_DIR;
use crate::node::startup::{BootError, covered};
use crate::wal::{FrameLocation, FrameReader, Gap, Lsn, Recovered, Remains};

pub(super) struct Log {
    reader: FrameReader,
    pub groups: Vec<GroupRemains>,
    pub gaps: Vec<Gap>,
    /// No lane is left.
    pub is_missing: bool,
}

#[derive(Default)]
pub(super) struct GroupRemains {
    /// Ascending by index, also those that a checkpoint covers.
    pub entries: Vec<Logged>,
    /// Those of `entries` that follow the checkpoint, or the store's creation, without a hole.
    pub unbroken: Range<usize>,
    /// The lane of its last frame.
    lane: Option<LaneId>,
    has_vote: bool,
    /// It records a completed checkpoint.
    pub was_purged: bool,
}

#[derive(Clone, Copy)]
pub(super) struct Logged {
    pub id: LogId,
    pub lsn: Lsn,
    pub place: FrameLocation,
    is_batch: bool,
}

/// A record of a batch, and where that is.
pub(super) struct LoggedRecord {
    /// The place among the group's entries.
    pub at: usize,
    pub epoch: u64,
    pub record: Record,
}

impl Log {
    pub async fn read(disk: &Disk, checkpoint: &Checkpoint) -> Result<Self, BootError> {
        let mut remains = Remains::read(disk, WAL_DIR, checkpoint.identity, &mut |_, _| 0).await?;
        let lanes = remains.images.iter_mut();
        let mut frames = Vec::from_iter(lanes.flat_map(|it| std::mem::take(&mut it.frames)));
        frames.sort_unstable_by_key(|frame| (frame.era, frame.place.lane, frame.lsn));
        let mut groups = Vec::new();
        groups.resize_with(checkpoint.indexes.len(), GroupRemains::default);
        for frame in frames.into_iter().filter(|it| it.head.group.0 < SHARDS_MAX) {
            let group = usize::from(frame.head.group.0);
            groups.resize_with(groups.len().max(group + 1), GroupRemains::default);
            groups[group].take(&frame);
        }
        let manifest = checkpoint.manifest.as_ref();
        for (group, log) in groups.iter_mut().enumerate() {
            log.join(manifest, group);
        }
        let is_missing = remains.images.is_empty();
        let is_foreign = |it: &&Gap| it.cause.is_foreign();
        if let (true, Some(foreign)) = (is_missing, remains.gaps.iter().find(is_foreign)) {
            // The wrong directory was named, and the right one may have the whole log.
            return Err(foreign.cause.clone().into());
        }
        let ends = manifest.map(|it| &it.lanes[..]);
        if !is_missing {
            // The witness's end of a lane is the later one, unless a checkpoint has just ended.
            let mut recorded = ends.unwrap_or_default().to_vec();
            recorded.extend(checkpoint.witness.iter().flat_map(|it| &it.lanes));
            recorded.sort_unstable_by_key(|end| (end.lane, Reverse(end.lsn)));
            recorded.dedup_by_key(|end| end.lane);
            remains.check_ends(WAL_DIR, &recorded);
        }
        // As at a start: a group logs its vote again before earlier segments are released.
        if groups.iter().any(|it| !it.has_vote) {
            remains.check_begins(WAL_DIR, ends);
        }
        Ok(Self {
            reader: FrameReader::new(disk.clone(), WAL_DIR),
            groups,
            gaps: remains.gaps,
            is_missing,
        })
    }

    /// The first gap that may hold entries of `group` which follow its unbroken ones.
    pub fn gap_after_unbroken(&self, group: usize) -> Option<&Gap> {
        let log = &self.groups[group];
        let last = log.unbroken.end.checked_sub(1).map(|at| log.entries[at]);
        // Shard 0 never moves to another lane.
        let lane = log.lane.or((group == 0).then_some(LaneId(0)));
        let gaps = self.gaps.iter().filter(|gap| {
            lane.is_none_or(|lane| lane == gap.lane)
                && last.is_none_or(|it| it.place.lane != gap.lane || it.lsn <= gap.after)
        });
        gaps.min_by_key(|gap| gap.after)
    }

    /// Whether `group` may have had entries that are neither covered nor among its unbroken ones.
    pub fn is_cut_short(&self, group: usize) -> bool {
        let log = &self.groups[group];
        self.is_missing
            || log.unbroken.end < log.entries.len()
            || self.gap_after_unbroken(group).is_some()
    }

    /// Whether an entry that no checkpoint covers may be lost.
    pub fn has_loss(&self) -> bool {
        (0..self.groups.len()).any(|group| self.is_cut_short(group))
    }

    /// Visits the records of `group` in the entries at the places `range`.
    pub async fn for_each(
        &self,
        group: usize,
        range: Range<usize>,
        mut visit: impl FnMut(LoggedRecord),
    ) -> Result<(), BootError> {
        let entries = &self.groups[group].entries;
        let mut batches = range.filter(|at| entries[*at].is_batch).peekable();
        while batches.peek().is_some() {
            let (mut run, mut places, mut bytes) = (Vec::new(), Vec::new(), 0);
            while let Some(at) = batches.next_if(|_| bytes < WAL_FILL_BYTES) {
                run.push(at);
                places.push(entries[at].place);
                bytes += entries[at].place.len as usize;
            }
            for (at, batch) in run.into_iter().zip(self.reader.read(places).await?) {
                let broken = |error| {
                    BootError::Broken(format!("group {group} entry {}: {error}", entries[at].id))
                };
                let mut reader = BatchReader::new(batch).map_err(broken)?;
                let epoch = reader.epoch();
                while let Some(record) = reader.next_record().map_err(broken)? {
                    visit(LoggedRecord { at, epoch, record });
                }
            }
        }
        Ok(())
    }

    /// The places of all entries of `group`.
    pub fn all(&self, group: usize) -> Range<usize> {
        0..self.groups[group].entries.len()
    }
}

impl GroupRemains {
    /// Replays a frame as a start does, but keeps what is purged or precedes a hole.
    fn take(&mut self, frame: &Recovered) {
        let (term, index) = (frame.head.term, frame.head.index);
        self.lane = Some(frame.place.lane);
        match frame.head.kind {
            codec::VOTE => self.has_vote = true,
            codec::PURGED => self.was_purged = true,
            codec::TRUNCATED => self.truncate_to(index.saturating_add(1)),
            codec::EMPTIED => self.entries.clear(),
            kind if codec::is_entry(kind) => {
                self.truncate_to(index);
                self.entries.push(Logged {
                    id: LogId { term, index },
                    lsn: frame.lsn,
                    place: frame.place,
                    is_batch: kind == codec::NORMAL,
                });
            }
            _ => {}
        }
    }

    fn truncate_to(&mut self, len: u64) {
        let kept = self.entries.partition_point(|it| it.id.index < len);
        self.entries.truncate(kept);
    }

    fn join(&mut self, manifest: Option<&Manifest>, group: usize) {
        let covered = covered(manifest, group);
        let first = LogId::len(covered);
        // Entries of a term before that of a copied checkpoint have never committed.
        let term = covered.map_or(0, |it| it.term);
        (self.entries).retain(|it| it.id.index < first || it.id.term >= term);
        let start = self.entries.partition_point(|it| it.id.index < first);
        let following = self.entries[start..].iter().zip(first..);
        let count = following
            .take_while(|(it, index)| it.id.index == *index)
            .count();
        self.unbroken = start..start + count;
    }
}
