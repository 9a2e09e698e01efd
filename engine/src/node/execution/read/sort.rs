//! Sorts pairs that are already encoded, in steps, for the orders that no index can give.

use crate::env::turn::pace;
use crate::limits::{STEP_BYTES, STEP_KEYS};
use crate::mvcc::read::{Joining, Ordered, Run, Sort};

pub(super) struct Sorter {
    sort: Sort,
    /// 0 for none.
    limit: usize,
    run: Run,
}

impl Sorter {
    pub fn new(sort: Sort, limit: usize) -> Self {
        let run = Run::default();
        Self { sort, limit, run }
    }

    pub fn bytes(&self) -> u64 {
        self.run.bytes.len() as u64
    }

    /// Adds pairs, and now and then drops those that cannot be within the limit.
    pub async fn add(&mut self, more: Vec<Run>) {
        for run in more {
            pace().await;
            run.entries().for_each(|entry| self.run.push_entry(entry));
        }
        if self.limit > 0 && self.run.len() / 2 >= self.limit {
            self.run = self.sorted(false).await;
        }
    }

    /// The pairs within the limit, without their values if `is_bare`.
    pub async fn sorted(&self, is_bare: bool) -> Run {
        let (run, mut parts) = (&self.run, Vec::new());
        for from in (0..run.len()).step_by(STEP_KEYS) {
            pace().await;
            parts.push(self.sort.places(run, from..run.len().min(from + STEP_KEYS)));
        }
        let ordered = parts.iter().map(|places| Ordered { run, places });
        let mut joining = Joining::new(ordered.collect(), self.sort, self.limit, is_bare);
        while joining.step(STEP_KEYS, STEP_BYTES) {
            pace().await;
        }
        joining.finish()
    }
}
