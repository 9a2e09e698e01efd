//! Compacts under load, so that the store keeps its size.

use std::cell::Cell;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use super::workload::Workload;
use crate::guard::Guard;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const COMPACTION_TIMEOUT: Duration = Duration::from_secs(300);

/// Its sizes count the bytes of keys and values that the workload has written.
pub struct Compactor {
    pub interval: Duration,
    /// The history that stays.
    pub kept_bytes: u64,
    /// A round begins early after this much, for the sake of the quota.
    pub round_bytes: u64,
    /// The bytes written and the store's revision at earlier rounds, oldest first. Never empty.
    pub marks: VecDeque<(u64, i64)>,
    /// When the last round began, and the bytes written by then. `None` makes the next one due.
    pub last: Option<(Instant, u64)>,
}

impl Compactor {
    /// Compacts in rounds until `is_over`. The error is that of any round.
    pub async fn run(
        &mut self,
        guard: &Guard,
        workload: &Workload,
        is_over: &Cell<bool>,
    ) -> Result<(), String> {
        let mut all = Ok(());
        while !is_over.get() {
            let written = workload.written_bytes();
            if let Some((began, before)) = self.last
                && began.elapsed() < self.interval
                && written - before <= self.round_bytes
            {
                sleep(POLL_INTERVAL).await;
                continue;
            }
            self.last = Some((Instant::now(), written));
            let compact = guard.compact(self.revision(written), workload.keys());
            match timeout(COMPACTION_TIMEOUT, compact).await {
                Ok(Ok(revision)) => self.marks.push_back((written, revision)),
                Ok(Err(why)) => all = Err(why),
                Err(_) => all = Err(format!("a compaction took over {COMPACTION_TIMEOUT:?}")),
            }
        }
        all
    }

    /// Where the history to keep begins. As with kube-apiserver that is no later than the previous
    /// round, which leaves the watches time.
    fn revision(&mut self, written: u64) -> i64 {
        let dropped = written.saturating_sub(self.kept_bytes);
        while self.marks.get(1).is_some_and(|next| next.0 <= dropped) {
            self.marks.pop_front();
        }
        let (bytes, revision) = self.marks[0];
        self.marks.get(1).map_or(revision, |next| {
            let part = dropped.saturating_sub(bytes) as f64 / (next.0 - bytes).max(1) as f64;
            revision + ((next.1 - revision) as f64 * part) as i64
        })
    }
}
