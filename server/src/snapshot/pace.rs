//! When long work at a start saves its progress. A supervisor may kill a member that is not ready
//! in time, as the kubelet does, and the next start must get further.

use std::time::{Duration, Instant};

use engine::node::startup::BootError;
use engine::node::startup::restore::{Restore, RestoreRecord};

/// A save is due after this much work, or this long.
const DUE_BYTES: usize = 16 << 20;
const DUE_AFTER: Duration = Duration::from_secs(1);

/// But work goes on for N times as long as the last save took, up to a limit, or until half of
/// what this process has done is unsaved.
const REST_FACTOR: u32 = 8;
const REST_MAX: Duration = Duration::from_secs(30);

pub struct SavePace {
    bytes: usize,
    saved_bytes: usize,
    saved_at: Instant,
    rest: Duration,
}

impl SavePace {
    pub fn start() -> Self {
        Self {
            bytes: 0,
            saved_bytes: 0,
            saved_at: Instant::now(),
            rest: Duration::ZERO,
        }
    }

    /// Counts `bytes` of work. If a save is due, returns the time, for [`SavePace::saved`].
    pub fn due(&mut self, bytes: usize) -> Option<Instant> {
        self.bytes += bytes;
        let worked = self.saved_at.elapsed();
        let is_due = self.bytes >= DUE_BYTES || worked >= DUE_AFTER;
        let is_overdue = self.bytes >= self.saved_bytes.max(DUE_BYTES);
        (is_overdue || is_due && worked >= self.rest).then(Instant::now)
    }

    pub fn saved(&mut self, begun: Instant) {
        self.saved_bytes += std::mem::take(&mut self.bytes);
        self.saved_at = Instant::now();
        self.rest = (begun.elapsed() * REST_FACTOR).min(REST_MAX);
    }

    /// Adds `record` to `restore`, after a save if one is due.
    pub async fn push(
        &mut self,
        restore: &mut Restore,
        record: RestoreRecord,
    ) -> Result<(), BootError> {
        let bytes = record.key.len() + record.put.as_ref().map_or(0, |put| put.value.len());
        if let Some(begun) = self.due(bytes)
            && (1..record.revision.main).contains(&restore.revision())
        {
            restore.save().await?;
            self.saved(begun);
        }
        restore.push(record).await
    }
}
