//! Which revisions the sound entries hold in full, and up to where they follow each other without a
//! gap (protocol.md, rule 7).

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::checkpoint::Checkpoint;
use super::log::{Log, LoggedRecord};
use crate::format::effects::{Meta, Record};
use crate::node::startup::BootError;

pub(super) struct Revisions {
    /// The lowest revision that was found of each epoch. A checkpoint counts with its next one.
    firsts: BTreeMap<u64, i64>,
    /// Ascending runs of the revisions that have all their parts and are not void.
    complete: Vec<RangeInclusive<i64>>,
    /// The last revision that a checkpoint or the store's creation leads to without a gap.
    unbroken: Option<i64>,
    /// No change without a revision is lost that was acknowledged before this revision began.
    metas_known: i64,
    /// The checkpoint's revision, which a whole result must reach.
    least: i64,
    /// The highest revision in the log that may have been acknowledged.
    pub last_logged: i64,
}

/// One of the `parts` parts of a revision.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Part {
    revision: i64,
    /// The first revision that it stands for. Only a jump stands for more than its own.
    first: i64,
    epoch: u64,
    parts: u32,
}

impl Revisions {
    pub async fn of(log: &Log, checkpoint: &Checkpoint) -> Result<Self, BootError> {
        let manifest = checkpoint.manifest.as_ref();
        let mut found = Self {
            firsts: BTreeMap::new(),
            complete: Vec::new(),
            unbroken: None,
            metas_known: manifest.map_or(0, |it| it.settled),
            least: checkpoint.revision(),
            last_logged: 0,
        };
        let mut parts = found.read_parts(log).await?;
        if let Some(manifest) = manifest {
            found.note_first(manifest.epoch, manifest.settled.saturating_add(1));
        }
        parts.retain(|it| !found.is_void(it.epoch, it.revision));
        parts.sort_unstable();
        for same in parts.chunk_by(|a, b| a == b) {
            found.last_logged = same[0].revision;
            if same.len() == same[0].parts as usize {
                found.note_complete(same[0].first, same[0].revision);
            }
        }
        let has_birth = log.groups[0]
            .entries
            .first()
            .is_some_and(|it| it.id.index == 0);
        let bases = [
            checkpoint.whole_manifest().map(|it| it.settled),
            (has_birth || manifest.is_some()).then_some(1),
        ];
        found.unbroken = bases
            .into_iter()
            .flatten()
            .map(|it| found.end_of_run(it))
            .max();
        found.unbroken = found.unbroken.filter(|it| *it >= found.least);
        if let (Some(last), false) = (found.unbroken, log.has_loss()) {
            // What follows a gap in a sound log was never acknowledged.
            found.last_logged = last;
        }
        Ok(found)
    }

    /// Returns all parts in the log, and finds out how far log 0 is known.
    async fn read_parts(&mut self, log: &Log) -> Result<Vec<Part>, BootError> {
        let (gap, log_0) = (log.gap_after_unbroken(0), &log.groups[0]);
        let has_hole = log_0.unbroken.end < log_0.entries.len();
        let mut parts = Vec::new();
        for (group, remains) in log.groups.iter().enumerate() {
            let note = |LoggedRecord { at, epoch, record }| {
                let Some(part) = part_of(&record, epoch) else {
                    return;
                };
                self.note_first(epoch, part.first);
                // An entry that was lost from log 0 became durable after these.
                let entry = &remains.entries[at];
                let is_earlier = group == 0 && at < log_0.unbroken.end
                    || gap.is_some_and(|it| it.lane == entry.place.lane && entry.lsn <= it.after)
                        && !(has_hole && entry.lsn >= log_0.entries[log_0.unbroken.end].lsn);
                if is_earlier {
                    self.metas_known = self.metas_known.max(part.revision);
                }
                parts.push(part);
            };
            log.for_each(group, log.all(group), note).await?;
        }
        if !log.is_cut_short(0) {
            self.metas_known = i64::MAX;
        }
        Ok(parts)
    }

    /// The newest revision for which no change is missing, if there is one.
    pub fn proven(&self) -> Option<i64> {
        let proven = self.unbroken?.min(self.metas_known.max(1));
        (proven >= self.least).then_some(proven)
    }

    /// The newest revision for which no change of a key is missing, if there is one.
    pub fn unbroken(&self) -> Option<i64> {
        self.unbroken
    }

    /// Whether a later epoch has taken the place of `revision` of `epoch`.
    pub fn is_void(&self, epoch: u64, revision: i64) -> bool {
        let mut later = self.firsts.range(epoch..).skip_while(|it| *it.0 == epoch);
        later.any(|(_, first)| *first <= revision)
    }

    /// The runs within `range` that the log does not hold in full.
    pub fn incomplete(&self, range: RangeInclusive<i64>) -> Vec<RangeInclusive<i64>> {
        let (mut from, mut runs) = (*range.start(), Vec::new());
        for run in &self.complete {
            runs.push(from..=(run.start() - 1).min(*range.end()));
            from = from.max(run.end().saturating_add(1));
        }
        runs.push(from..=*range.end());
        runs.retain(|it| !it.is_empty());
        runs
    }

    fn note_first(&mut self, epoch: u64, revision: i64) {
        let first = self.firsts.entry(epoch).or_insert(revision);
        *first = revision.min(*first);
    }

    fn note_complete(&mut self, first: i64, last: i64) {
        match self.complete.last_mut() {
            Some(run) if *run.end() == first - 1 => *run = *run.start()..=last,
            _ => self.complete.push(first..=last),
        }
    }

    /// The last of the complete revisions that directly follow `base`, or else `base`.
    fn end_of_run(&self, base: i64) -> i64 {
        let run = (self.complete.iter()).find(|it| it.contains(&base.saturating_add(1)));
        run.map_or(base, |it| *it.end())
    }
}

fn part_of(record: &Record, epoch: u64) -> Option<Part> {
    match *record {
        Record::Changes {
            revision, parts, ..
        }
        | Record::Large {
            revision, parts, ..
        }
        | Record::Value {
            revision, parts, ..
        } => (revision > 1).then_some(Part {
            revision,
            first: revision,
            epoch,
            parts,
        }),
        Record::Meta {
            after,
            meta: Meta::Jump { revision },
        } => Some(Part {
            revision,
            first: after + 1,
            epoch,
            parts: 1,
        }),
        Record::Meta { .. } | Record::Fence { .. } => None,
    }
}
