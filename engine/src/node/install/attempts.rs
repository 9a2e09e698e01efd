//! What this member remembers between its attempts to copy a checkpoint.

use std::cell::Cell;

#[derive(Default)]
pub(crate) struct Fetch {
    pub(crate) is_running: Cell<bool>,
    /// The last peer that sent `NeedsCheckpoint`.
    pub(crate) next_source: Cell<Option<u64>>,
    /// Consecutive attempts that failed for lack of disk space.
    pub(crate) full_tries: Cell<u32>,
    /// Replies to any request for a part. While they come, the peer is alive and the link moves.
    pub(crate) replies: Cell<u64>,
}

impl Fetch {
    pub fn note_reply(&self) {
        self.replies.update(|count| count + 1);
    }
}
