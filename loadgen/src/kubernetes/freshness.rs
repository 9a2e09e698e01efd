//! How far a cache has come, for the reads that wait for it on any thread.

use std::time::{Duration, Instant};

use tokio::sync::{Notify, watch};
use tokio::time::timeout;

/// Interval between progress requests while a read waits.
const PROGRESS_EVERY: Duration = Duration::from_millis(100);

/// How long a cache is waited for.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct Freshness {
    /// `None` unless it is watching.
    revision: watch::Sender<Option<i64>>,
    wants_progress: Notify,
}

impl Freshness {
    pub fn set(&self, revision: Option<i64>) {
        self.revision.send_replace(revision);
    }

    pub async fn progress_wanted(&self) {
        self.wants_progress.notified().await;
    }

    /// Requests progress until the cache is at `revision`. False if it is too slow or stops.
    pub async fn reaches(&self, revision: i64) -> bool {
        let (began, mut now) = (Instant::now(), self.revision.subscribe());
        let is_over = |now: &Option<i64>| now.is_none_or(|it| it >= revision);
        while !is_over(&now.borrow()) && began.elapsed() < CATCH_UP_LIMIT {
            self.wants_progress.notify_one();
            let _ = timeout(PROGRESS_EVERY, now.wait_for(is_over)).await;
        }
        *now.borrow() >= Some(revision)
    }
}
