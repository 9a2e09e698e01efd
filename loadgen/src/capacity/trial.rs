//! What one load gave, and what other than the server may have limited it.

use hdrhistogram::Histogram;

use crate::objective::Objective;
use crate::session::Outcome;

/// So many outstanding operations are no backlog yet.
pub const BACKLOG_SLACK: usize = 500;

/// Why a rate is only a lower bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Limit {
    MaxRate,
    Generator,
    Quota,
    EarlyEnd,
}

impl Limit {
    pub fn text(self) -> &'static str {
        match self {
            Limit::MaxRate => "--max-rate ended the search",
            Limit::Generator => "the load generator was the limit",
            Limit::Quota => "writes waited for room below the quota",
            Limit::EarlyEnd => "the run was ended early",
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Trial {
    /// Operations per second: the target of an open loop, or what a closed loop completed.
    pub rate: f64,
    pub outcome: Outcome,
    /// Watch events that arrived, and those that its writes give on average.
    pub events: usize,
    pub events_due: f64,
    /// Whether writes waited for room below the quota.
    pub was_held_back: bool,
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

    /// A rate that left a backlog was not sustained, however lax the objective.
    pub fn fell_behind(&self) -> bool {
        let (outcome, results) = (&self.outcome, &self.outcome.results);
        let has_backlog = results.operations() > results.completed() + BACKLOG_SLACK as u64;
        let lacks_events = ((self.events + BACKLOG_SLACK) as f64) < self.events_due * 0.9;
        outcome.is_overrun || lacks_events || (outcome.is_behind() && has_backlog)
    }

    pub fn meets(&self, objective: &Objective) -> bool {
        let missed = objective.missed(&self.latencies(), self.errors());
        !self.fell_behind() && missed.is_empty()
    }

    /// What other than the server may be why this trial missed `objective`, or was no faster.
    pub fn limit(&self, objective: &Objective) -> Option<Limit> {
        let explains_miss = |late: u64| {
            let mut prompt = crate::measured::histogram();
            for one in self.latencies().iter_recorded() {
                let nanos = one.value_iterated_to().saturating_sub(late);
                prompt.saturating_record_n(nanos, one.count_at_value());
            }
            !self.fell_behind() && objective.missed(&prompt, self.errors()).is_empty()
        };
        if self.was_held_back {
            return Some(Limit::Quota);
        }
        let was_late = self.outcome.late_ns().is_some_and(explains_miss);
        (was_late || self.outcome.is_generator_limit()).then_some(Limit::Generator)
    }
}
