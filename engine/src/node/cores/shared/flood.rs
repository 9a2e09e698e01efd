//! Tells the `rounds` whether a flood of writes has the leader to itself. Such a
//! flood runs as bulk work, which gives way to each round, so its batches would stay small.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

/// One per node, shared by all cores. Every write reads it, and without a flood nothing writes to
/// its cache line.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(crate) struct Flood {
    /// The running writes that had to wait for their turn.
    queued: AtomicU32,
    /// The other writes that have begun beside them.
    prompt: AtomicU32,
}

/// Counts a write until it is dropped.
#[must_use]
pub struct RunningWrite<'a>(Option<&'a AtomicU32>);

impl Flood {
    #[inline]
    pub fn enter(&self, was_queued: bool) -> RunningWrite<'_> {
        let count = if was_queued {
            &self.queued
        } else if self.queued.load(Relaxed) > 0 {
            &self.prompt
        } else {
            return RunningWrite(None);
        };
        count.fetch_add(1, Relaxed);
        RunningWrite(Some(count))
    }

    /// The revisions for which a round may wait, or `None` without a flood. The other half of the
    /// writes keeps the core busy while that round is synced.
    pub fn revisions_to_gather(&self) -> Option<i64> {
        match (self.queued.load(Relaxed), self.prompt.load(Relaxed)) {
            (0, _) => None,
            (queued, 0) => Some(i64::from(queued / 2)),
            _ => Some(0),
        }
    }
}

impl Drop for RunningWrite<'_> {
    #[inline]
    fn drop(&mut self) {
        if let Some(count) = self.0 {
            count.fetch_sub(1, Relaxed);
        }
    }
}
