//! The level ([`crate::level`]) that a release needs to read this node's data.

use std::sync::atomic::AtomicU16;
use std::sync::atomic::Ordering::SeqCst;

/// Rises with what is logged, and falls only when a checkpoint replaces that log.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct DataLevel {
    level: AtomicU16,
    /// The highest level seen since the last checkpoint started.
    later: AtomicU16,
}

impl DataLevel {
    pub fn get(&self) -> u16 {
        self.level.load(SeqCst)
    }

    /// Raises the level to at least `level`.
    pub(crate) fn raise(&self, level: u16) {
        // The order matters; see `end_checkpoint`.
        self.later.fetch_max(level, SeqCst);
        self.level.fetch_max(level, SeqCst);
    }

    /// Marks the start of a checkpoint, which may not cover entries logged from now on.
    pub(crate) fn begin_checkpoint(&self) {
        self.later.store(0, SeqCst);
    }

    /// Resets the level once the checkpoint is committed. `level` is what the entries it does not
    /// cover need; raises since `begin_checkpoint` are preserved. Returns whether the level fell.
    pub(crate) fn end_checkpoint(&self, level: u16) -> bool {
        let later = || self.later.load(SeqCst);
        let before = self.level.swap(later().max(level), SeqCst);
        // Restore a concurrent raise that the store above may have overwritten.
        self.level.fetch_max(later(), SeqCst);
        self.get() < before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The level must never suggest a release that could not read the log.
    #[test]
    fn entries_logged_during_a_checkpoint_keep_the_level_up() {
        let level = DataLevel::default();
        level.raise(9);
        level.begin_checkpoint();
        level.end_checkpoint(8);
        assert_eq!(level.get(), 8);
        level.begin_checkpoint();
        level.raise(9);
        level.end_checkpoint(8);
        assert_eq!(level.get(), 9);
    }
}
