//! Which of a shard's applied entries a checkpoint covers, and so how far its log may be purged
//! (protocol.md, rule 10).

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use crate::group::types::LogId;
use crate::ids::Epoch;

#[derive(Default)]
pub(crate) struct Coverage {
    /// Entries applied since the last checkpoint, the epoch then, and the last revision in each.
    logged: RefCell<VecDeque<(LogId, Epoch, Option<i64>)>>,
    /// The newest entry that a checkpoint may cover.
    covered: Cell<Option<LogId>>,
    /// The highest level ([`crate::level`]) of any applied batch, and the last entry with that
    /// level.
    highest: Cell<Option<(u16, LogId)>>,
}

impl Coverage {
    /// Begins after the last entry of the checkpoint that the start has loaded.
    pub fn new(covered: Option<LogId>) -> Self {
        Self {
            covered: Cell::new(covered),
            ..Self::default()
        }
    }

    pub fn covered(&self) -> Option<LogId> {
        self.covered.get()
    }

    /// Records an entry that was applied in `epoch`, and its highest revision `last`.
    pub fn logged(&self, log_id: LogId, epoch: Epoch, last: Option<i64>) {
        let mut logged = self.logged.borrow_mut();
        let before = logged.back().map(|it| it.0).or(self.covered());
        assert!(
            LogId::len(before) <= log_id.index,
            "entries are applied once, in order"
        );
        logged.push_back((log_id, epoch, last));
    }

    /// Records the level of an applied batch.
    pub fn note_level(&self, at: LogId, level: u16) {
        let highest = self.highest.get().map_or(0, |(highest, _)| highest);
        if level > 0 && level >= highest {
            self.highest.set(Some((level, at)));
        }
    }

    /// The level required to read applied entries that no checkpoint covers, or 0 for any.
    pub fn level_needed(&self) -> u16 {
        let highest = self.highest.get();
        let highest = highest.filter(|(_, last)| self.covered.get() < Some(*last));
        self.highest.set(highest);
        highest.map_or(0, |(level, _)| level)
    }

    /// Caps the recorded revisions at `settled`, since those above it are void.
    pub fn clamp(&self, settled: i64) {
        for (_, _, last) in self.logged.borrow_mut().iter_mut() {
            *last = last.map(|last| last.min(settled));
        }
    }

    /// Returns the end of the longest log prefix with no revision above `settled` and no entry
    /// after `epoch`. A new epoch may start while a checkpoint is written. Its fence has to stay in
    /// every log, or the other shards would wait for this one forever after a restart.
    pub fn advance(&self, settled: i64, epoch: Epoch) -> Option<LogId> {
        let mut logged = self.logged.borrow_mut();
        while let Some((log_id, applied_in, last)) = logged.front().copied()
            && last.is_none_or(|last| last <= settled)
            && applied_in <= epoch
        {
            self.covered.set(Some(log_id));
            logged.pop_front();
        }
        self.covered.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64) -> LogId {
        LogId { term: 1, index }
    }

    #[test]
    fn checkpoint_covers_no_later_revision_and_no_later_fence() {
        let coverage = Coverage::new(Some(entry(0)));
        coverage.logged(entry(1), Epoch(1), Some(5));
        coverage.logged(entry(2), Epoch(1), None);
        coverage.logged(entry(3), Epoch(2), None);
        assert_eq!(coverage.advance(4, Epoch(1)), Some(entry(0)));
        assert_eq!(coverage.advance(5, Epoch(1)), Some(entry(2)));
        assert_eq!(coverage.advance(5, Epoch(2)), Some(entry(3)));
    }

    #[test]
    fn void_revision_holds_no_entry_back() {
        let coverage = Coverage::new(None);
        coverage.logged(entry(0), Epoch(1), Some(9));
        coverage.clamp(5);
        assert_eq!(coverage.advance(5, Epoch(1)), Some(entry(0)));
    }
}
