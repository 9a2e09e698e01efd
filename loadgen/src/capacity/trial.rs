//! What one load gave.

use hdrhistogram::Histogram;

use crate::session::Outcome;

#[derive(Clone, Debug, Default)]
pub struct Trial {
    /// Operations per second: the target of an open loop, or what a closed loop completed.
    pub rate: f64,
    pub outcome: Outcome,
    /// Why its writes were not compacted, if so.
    pub unsteady: Option<String>,
}

impl Trial {
    /// Nanoseconds from due time to response.
    pub fn latencies(&self) -> Histogram<u64> {
        self.outcome.results.latencies()
    }

    pub fn errors(&self) -> u64 {
        self.outcome.results.errors_total()
    }

    pub fn operations(&self) -> u64 {
        self.outcome.results.operations() + self.errors()
    }
}
