//! The steps of a run, and the verdict that they earn together.

use super::objectives;
use super::outcome::Outcome;
use crate::judge::Verdict;
use crate::report::Part;
use crate::search::Search;

pub struct Found {
    /// It has at least one step.
    pub search: Search<Outcome>,
    pub version: String,
}

impl Found {
    pub fn steps(&self) -> impl Iterator<Item = &Outcome> {
        self.search.steps.iter().map(|step| &step.trial)
    }

    /// The step that sets the upper bound. If all met the objectives, the last.
    pub fn deciding(&self) -> &Outcome {
        let step = self.search.ceiling().or(self.search.steps.last());
        &step.expect("a run has a step").trial
    }

    /// The step that the report describes.
    pub fn shown(&self) -> &Outcome {
        match self.search.answer() {
            Some(best) if self.verdict() != Verdict::Violation => &best.trial,
            _ => self.deciding(),
        }
    }

    fn bound(&self) -> Verdict {
        match self.deciding().verdict() {
            Verdict::Inconclusive(_) if self.search.limit().is_none() => Verdict::Missed,
            verdict => verdict,
        }
    }

    /// Whether the run leaves open that many more nodes would meet the objectives.
    pub fn is_lower_bound(&self) -> bool {
        self.bound() != Verdict::Missed
    }

    pub fn verdict(&self) -> Verdict {
        match (self.bound(), self.search.answer()) {
            (Verdict::Missed, Some(best)) => best.verdict,
            (verdict, _) => verdict,
        }
    }

    /// The figures that decided, at the answer and above it.
    pub fn tables(&self) -> impl Iterator<Item = Part> {
        let mut steps = vec![self.shown(), self.deciding()];
        steps.dedup_by_key(|step| step.model.nodes);
        steps.retain(|step| !step.measured.latencies.is_empty());
        steps.into_iter().map(|step| {
            let title = format!("The worst figure of each kind, for {}", step.nodes());
            Part::Table(objectives::table(title, &step.objectives))
        })
    }
}
