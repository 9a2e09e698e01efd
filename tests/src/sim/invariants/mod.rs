//! What the simulator checks, one invariant per file. Each file ends with examples that violate it.

pub mod calm;
pub mod compactions;
pub mod durability;
pub mod healing;
pub mod leases;
pub mod linearizability;
pub mod locks;
pub mod log_matching;
pub mod one_leader;
pub mod refusals;
pub mod renewals;
pub mod same_state;
pub mod shown;
pub mod voters;
pub mod votes;
pub mod watches;

#[cfg(test)]
mod examples;

use crate::sim::model::Model;

impl Model {
    /// Verifies every revision through `settled`, the settled revision of a quiescent node, which
    /// the observer must have reached. Requests still pending after this must never take effect.
    pub fn close(&mut self, settled: i64) -> Result<(), String> {
        self.check_durable(settled)?;
        self.check_observed(settled)?;
        self.linearize(settled)?;
        self.check_refusals()?;
        self.check_holds()?;
        let watchers = std::mem::take(&mut self.watched);
        watchers.iter().try_for_each(|it| self.check_watched(it))
    }
}
