//! The results of each measured phase, evaluated against the objectives.

use hdrhistogram::Histogram;

use super::Args;
use super::cache::Counts;
use super::check::Checked;
use super::model::{Model, Resource, Verb};
use super::record::{Kind, Measured, Record};
use crate::measured;
use crate::server_process::{Usage, Watcher};

#[derive(Clone, Debug, serde::Serialize)]
pub struct Objective {
    pub name: String,
    /// Maximum allowed value, in `unit`.
    pub limit: f64,
    pub measured: f64,
    /// `ms`, or empty for a count.
    pub unit: &'static str,
    pub held: bool,
}

#[derive(Clone, Debug)]
pub struct Outcome {
    pub model: Model,
    pub seconds: f64,
    pub measured: Measured,
    pub server: Option<Usage>,
    /// The generator's CPU time in microseconds.
    pub own_us: u64,
    pub objectives: Vec<Objective>,
    /// The phase was interrupted and is inconclusive.
    pub is_cut: bool,
}

#[derive(Clone, Debug)]
pub struct Found {
    /// The phases in order. Only a search has more than one.
    pub phases: Vec<Outcome>,
    pub shown: usize,
    pub caches: Vec<Checked>,
    /// The error that prevented verifying the caches, if any.
    pub unchecked: Option<String>,
    pub apiservers: Vec<Counts>,
    pub version: String,
    pub has_progress: bool,
    pub fill_seconds: f64,
    pub is_cut: bool,
}

impl Found {
    pub fn phase(&self) -> Option<&Outcome> {
        self.phases.get(self.shown)
    }

    /// The largest node count that met the objectives, or 0.
    pub fn nodes_held(&self) -> usize {
        let held = self.phases.iter().filter(|phase| phase.is_held());
        held.map(|phase| phase.model.nodes).max().unwrap_or(0)
    }

    /// Whether some phase met the objectives and the final cache check ran.
    pub fn is_held(&self) -> bool {
        self.nodes_held() > 0 && self.unchecked.is_none()
    }

    /// Total watch events that were inconsistent with their cache's state.
    pub fn gaps(&self) -> u64 {
        self.apiservers.iter().map(|counts| counts.gaps).sum()
    }

    pub fn has_violation(&self) -> bool {
        let lost: u64 = self.phases.iter().map(|phase| phase.measured.lost).sum();
        lost > 0 || self.gaps() > 0 || self.caches.iter().any(|cache| !cache.equal)
    }
}

impl Outcome {
    pub fn of(
        record: &Record,
        watcher: &Watcher,
        model: Model,
        seconds: f64,
        args: &Args,
    ) -> Outcome {
        let mut outcome = Outcome {
            model,
            seconds: seconds.max(1e-3),
            measured: record.take(),
            server: watcher.servers(),
            own_us: watcher.own_us(),
            objectives: Vec::new(),
            is_cut: false,
        };
        outcome.objectives = outcome.judge(args);
        outcome
    }

    pub fn all_of(&self, wanted: impl Fn(Kind) -> bool) -> Histogram<u64> {
        let all = self.measured.latencies.iter();
        measured::sum(all.filter(|((kind, _), _)| wanted(*kind)).map(|(_, h)| h))
    }

    pub fn writes(&self) -> u64 {
        self.all_of(|kind| matches!(kind, Kind::Write(_))).len()
    }

    /// Measured writes per second for a resource and verb.
    pub fn rate(&self, resource: Resource, verb: Verb) -> f64 {
        let of_kind = self.measured.latencies.get(&(Kind::Write(verb), resource));
        of_kind.map_or(0, Histogram::len) as f64 / self.seconds
    }

    pub fn errors_total(&self) -> u64 {
        measured::errors_total(&self.measured.errors)
    }

    /// Whether the phase ran to completion, wrote something and met all objectives.
    pub fn is_held(&self) -> bool {
        !self.is_cut && self.writes() > 0 && self.objectives.iter().all(|objective| objective.held)
    }

    fn judge(&self, args: &Args) -> Vec<Objective> {
        let mut objectives = Vec::new();
        for ((kind, resource), latencies) in &self.measured.latencies {
            let limit = match kind {
                Kind::Write(_) | Kind::Get => args.write_objective,
                Kind::List | Kind::Count | Kind::Fresh => args.list_objective,
                Kind::Lag => args.lag_objective,
            };
            let ms = |nanos: f64| nanos / 1e6;
            let measured = ms(latencies.value_at_quantile(0.99) as f64);
            let limit = ms(limit.as_nanos() as f64);
            objectives.push(Objective {
                name: format!("{} of {resource}, p99", kind.name()),
                limit,
                measured,
                unit: "ms",
                held: measured <= limit,
            });
        }
        for (name, count) in [
            ("failed calls", self.errors_total()),
            ("writes that were not done in time", self.measured.missed),
            ("acknowledged writes that were lost", self.measured.lost),
        ] {
            objectives.push(Objective {
                name: name.to_owned(),
                limit: 0.0,
                measured: count as f64,
                unit: "",
                held: count == 0,
            });
        }
        objectives
    }
}
