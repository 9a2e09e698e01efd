//! Sorts pairs that are already encoded, in steps, for the orders that no index can give.

use crate::limits::{READ_TURN_BYTES, READ_TURN_KEYS};
use crate::mvcc::read::{Joining, Ordered, Run, Sort};
use crate::node::resources::heavy_steps::Steps;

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
    pub async fn add(&mut self, steps: &Steps, more: Vec<Run>) {
        for (turn, run) in more.into_iter().enumerate() {
            if turn > 0 {
                steps.next().await;
            }
            run.entries().for_each(|entry| self.run.push_entry(entry));
        }
        if self.limit > 0 && self.run.len() / 2 >= self.limit {
            self.run = self.sorted(steps, false).await;
        }
    }

    /// The pairs within the limit, without their values if `is_bare`.
    pub async fn sorted(&self, steps: &Steps, is_bare: bool) -> Run {
        let (run, mut parts) = (&self.run, Vec::new());
        for from in (0..run.len()).step_by(READ_TURN_KEYS) {
            if from > 0 {
                steps.next().await;
            }
            parts.push(
                self.sort
                    .places(run, from..run.len().min(from + READ_TURN_KEYS)),
            );
        }
        let ordered = parts.iter().map(|places| Ordered { run, places });
        let mut joining = Joining::new(ordered.collect(), self.sort, self.limit, is_bare);
        while joining.step(READ_TURN_KEYS, READ_TURN_BYTES) {
            steps.next().await;
        }
        joining.finish()
    }
}
