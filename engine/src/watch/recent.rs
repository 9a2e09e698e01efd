//! The hub's buffer of recently delivered revisions, which lets a watcher switch from history to
//! live without a gap.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::watch::batch::EventBatch;

/// Recent revisions with all their events, oldest first, up to a number of bytes.
#[derive(Debug, Default)]
pub(super) struct Recent {
    revisions: VecDeque<(i64, Arc<EventBatch>)>,
    bytes: usize,
    bytes_max: usize,
    /// Every revision from here on is present, except those that matched no watcher.
    from: i64,
    /// The compaction revision. Events at or below it have no previous values.
    compacted: i64,
}

impl Recent {
    /// Creates an empty buffer that starts at revision `from`.
    pub(super) fn new(bytes_max: usize, from: i64) -> Self {
        Self {
            revisions: VecDeque::new(),
            bytes: 0,
            bytes_max,
            from,
            compacted: 0,
        }
    }

    /// Records a compaction: drops the revisions below `revision` and, as in etcd, strips the
    /// previous values from the events at `revision`.
    pub(super) fn compacted(&mut self, revision: i64) {
        self.compacted = self.compacted.max(revision);
        while self
            .revisions
            .front()
            .is_some_and(|(at, _)| *at < self.compacted)
        {
            self.pop();
        }
        self.from = self.from.max(self.compacted);
        let front = self.revisions.front_mut();
        if let Some((_, batch)) = front.filter(|(at, _)| *at == self.compacted) {
            self.bytes -= batch.held_bytes();
            *batch = Arc::new(batch.without_prev());
            self.bytes += batch.held_bytes();
        }
    }

    /// Drops all revisions, and goes on at `from`.
    pub(super) fn restart(&mut self, from: i64) {
        (self.revisions, self.bytes) = (VecDeque::new(), 0);
        self.from = self.from.max(from);
    }

    fn pop(&mut self) {
        if let Some((oldest, batch)) = self.revisions.pop_front() {
            self.bytes -= batch.held_bytes();
            self.from = oldest + 1;
        }
    }

    /// Appends the newest revision and evicts the oldest ones to stay within the limit. A revision
    /// larger than the whole buffer is not kept.
    pub(super) fn push(&mut self, revision: i64, batch: Arc<EventBatch>) {
        debug_assert!(
            self.revisions
                .back()
                .is_none_or(|(last, _)| *last < revision)
        );
        let batch = match revision <= self.compacted {
            true => Arc::new(batch.without_prev()),
            false => batch,
        };
        self.bytes += batch.held_bytes();
        self.revisions.push_back((revision, batch));
        while self.bytes > self.bytes_max && !self.revisions.is_empty() {
            self.pop();
        }
    }

    /// The lowest revision from which the buffer is complete.
    pub(super) fn from(&self) -> i64 {
        self.from
    }

    pub(super) fn since(&self, revision: i64) -> impl Iterator<Item = &(i64, Arc<EventBatch>)> {
        let begin = self.revisions.partition_point(|(at, _)| *at < revision);
        self.revisions.range(begin..)
    }
}
