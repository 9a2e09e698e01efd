//! Decides when a shortage of space counts as a full disk.

use std::cell::Cell;
use std::sync::atomic::Ordering::SeqCst;

use super::DiskSpace;

/// One component's shortage of disk space. A checkpoint frees log and page files, so the disk
/// counts as full only if the shortage outlasts a complete checkpoint. There is no timeout because
/// that duration depends on the disk.
#[derive(Default)]
pub(crate) struct SpaceShortage {
    /// The count of checkpoint starts and ends when the shortage began.
    noticed: Cell<Option<u64>>,
    is_full: Cell<bool>,
}

impl SpaceShortage {
    /// Whether the last check found no space.
    pub fn is_noticed(&self) -> bool {
        self.noticed.get().is_some()
    }

    /// Whether this shortage has marked the disk as full.
    pub fn is_full(&self) -> bool {
        self.is_full.get()
    }

    /// Whether it is not yet known if a checkpoint ends this shortage.
    pub fn is_undecided(&self) -> bool {
        self.is_noticed() && !self.is_full()
    }

    /// Records the result of a space check. `is_ready` is whether the node has caught up.
    pub fn record(&self, space: &DiskSpace, has_room: bool, is_ready: bool) -> Verdict {
        let turns = space.checkpoint_turns.load(SeqCst);
        let noticed = self.noticed.get();
        self.noticed
            .set((!has_room).then_some(noticed.unwrap_or(turns)));
        if noticed.is_none() && !has_room {
            space.noticed_shortages.fetch_add(1, SeqCst);
        } else if noticed.is_some() && has_room {
            space.noticed_shortages.fetch_sub(1, SeqCst);
        }
        let is_full = match noticed {
            _ if has_room => false,
            // No checkpoint runs until replay finishes, so replay must not wait for one.
            _ if !is_ready => true,
            None => return Verdict::NeedsCheckpoint,
            // A checkpoint that was already in progress does not count.
            Some(noticed) => turns >= noticed.next_multiple_of(2) + 2,
        };
        match (self.is_full.replace(is_full), is_full) {
            (false, true) => Verdict::Full {
                is_first: space.shortages.fetch_add(1, SeqCst) == 0,
            },
            (true, false) => Verdict::Recovered {
                is_last: space.shortages.fetch_sub(1, SeqCst) == 1,
            },
            _ => Verdict::Unchanged,
        }
    }
}

/// What follows from a space check.
pub(crate) enum Verdict {
    Unchanged,
    /// The shortage is new, and a checkpoint may end it.
    NeedsCheckpoint,
    /// The shortage now counts as a full disk. `is_first` if no other does.
    Full {
        is_first: bool,
    },
    /// The shortage has ended. `is_last` if no other counts as a full disk.
    Recovered {
        is_last: bool,
    },
}
