//! Decides when a shortage of space counts as a full disk.

use std::cell::Cell;

use crate::node::core::context::CoreContext;

/// One component's shortage of disk space. A checkpoint frees log and page files, so the disk
/// counts as full only if the shortage outlasts a complete checkpoint. There is no timeout because
/// that duration depends on the disk.
#[derive(Default)]
pub(crate) struct SpaceShortage {
    /// The value of [`Order::checkpoint_turns`](crate::node::order::Order::checkpoint_turns) when
    /// the shortage began.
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
}

impl CoreContext {
    /// Records the result of a space check for `what`. A new shortage first requests a checkpoint.
    /// Returns the new `is_full` state if it changed.
    pub(crate) fn record_space_check(
        &self,
        lack: &SpaceShortage,
        has_room: bool,
        what: &str,
    ) -> Option<bool> {
        let turns = self.order.checkpoint_turns();
        let is_full = match lack.noticed.get() {
            _ if has_room => false,
            // No checkpoint runs until replay finishes, so replay must not wait for one.
            _ if !self.order.is_ready() => true,
            None => {
                self.ask_checkpoint();
                false
            }
            // A checkpoint that was already in progress does not count.
            Some(noticed) => turns >= noticed.next_multiple_of(2) + 2,
        };
        let noticed = lack.noticed.get().unwrap_or(turns);
        lack.noticed.set((!has_room).then_some(noticed));
        let is_news = lack.is_full.replace(is_full) != is_full;
        is_news.then(|| {
            self.note_full(is_full, what);
            is_full
        })
    }
}
