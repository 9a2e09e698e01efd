//! The results of each step, and the verdict that they earn.

use std::time::Duration;

use hdrhistogram::Histogram;

use super::cache::CONSISTENT_READ_LIMIT;
use super::check::Checked;
use super::cluster::Cluster;
use super::record::{Kind, Measured, Series};
use super::saturation::Saturation;
use crate::measured;
use crate::model::{LEASE_SECONDS, Model, Verb};
use crate::server_process::Usage;

/// Fewer have no p99.
const WRITES_MIN: u64 = 100;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Met,
    Missed,
    Violation,
    /// With the reason.
    Inconclusive(String),
}

impl Verdict {
    pub fn name(&self) -> &'static str {
        match self {
            Verdict::Met => "met",
            Verdict::Missed => "missed",
            Verdict::Violation => "violation",
            Verdict::Inconclusive(_) => "inconclusive",
        }
    }
}

#[derive(Debug, serde::Serialize)]
pub struct Objective {
    pub name: String,
    /// Maximum allowed value, in `unit`.
    pub limit: f64,
    pub measured: f64,
    /// `ms`, or empty for a count.
    pub unit: &'static str,
    pub held: bool,
    /// It was missed, but the generator's own delay may account for that.
    pub inconclusive: bool,
}

impl Objective {
    /// `doubt` is how much of `measured` the generator may have caused.
    fn new(name: String, unit: &'static str, [limit, measured, doubt]: [f64; 3]) -> Objective {
        let held = measured <= limit;
        Objective {
            name,
            limit,
            measured,
            unit,
            held,
            inconclusive: !held && measured - doubt <= limit,
        }
    }

    pub fn is_missed(&self) -> bool {
        !self.held && !self.inconclusive
    }
}

pub struct Found {
    /// In order, and at least one. Only a search has more.
    pub steps: Vec<Outcome>,
    pub version: String,
}

impl Found {
    /// The step that sets the upper bound, since a search goes only downwards from a step that did
    /// not meet the objectives. If all met them, the last.
    pub fn deciding(&self) -> &Outcome {
        let unmet = self.steps.iter().rfind(|it| it.verdict() != Verdict::Met);
        unmet.or(self.steps.last()).expect("a run has a step")
    }

    /// A search goes only upwards from a step that met the objectives.
    fn best(&self) -> Option<&Outcome> {
        self.steps
            .iter()
            .rfind(|step| step.verdict() == Verdict::Met)
    }

    /// The step that the report describes.
    pub fn shown(&self) -> &Outcome {
        match self.verdict() {
            Verdict::Violation => self.deciding(),
            _ => self.best().unwrap_or(&self.steps[0]),
        }
    }

    /// The largest node count that met the objectives, or 0.
    pub fn nodes_held(&self) -> usize {
        self.best().map_or(0, |step| step.model.nodes)
    }

    /// Whether the run leaves open that many more nodes than that would meet them.
    pub fn is_lower_bound(&self) -> bool {
        self.deciding().verdict() != Verdict::Missed
    }

    pub fn verdict(&self) -> Verdict {
        // Judged here and not in each step, so that a search may start small.
        let is_thin = self.best().is_some_and(|step| !step.has_enough_writes());
        match self.deciding().verdict() {
            Verdict::Met | Verdict::Missed if is_thin => {
                Verdict::Inconclusive(format!("a p99 takes {WRITES_MIN} writes; raise --duration"))
            }
            Verdict::Missed if self.best().is_some() => Verdict::Met,
            verdict => verdict,
        }
    }
}

pub struct Outcome {
    pub model: Model,
    pub measured: Measured,
    pub lateness: Histogram<u64>,
    pub saturation: Saturation,
    /// The longest saturation during the first lists.
    pub saturated_at_start: Duration,
    pub server: Option<Usage>,
    /// The generator's CPU time in microseconds.
    pub own_us: u64,
    pub own_rss_bytes: u64,
    /// The time that the CPU times cover: the load and its backlog.
    pub usage_seconds: f64,
    pub fill_seconds: f64,
    pub objectives: Vec<Objective>,
    pub caches: Vec<Checked>,
    /// Why the final check was not completed.
    pub unchecked: Option<String>,
    /// A signal or the quota ended the step early.
    pub is_cut: bool,
    /// The guard made writes wait for room below the quota.
    pub was_held_back: bool,
}

impl Outcome {
    pub fn new(model: Model) -> Outcome {
        Outcome {
            model,
            measured: Measured::default(),
            lateness: measured::histogram(),
            saturation: Saturation::default(),
            saturated_at_start: Duration::ZERO,
            server: None,
            own_us: 0,
            own_rss_bytes: 0,
            usage_seconds: 0.0,
            fill_seconds: 0.0,
            objectives: Vec::new(),
            caches: Vec::new(),
            unchecked: Some("the load never began".to_owned()),
            is_cut: false,
            was_held_back: false,
        }
    }

    /// The pooled latencies. Those of idle resources would hide the others, and are left out.
    pub fn all_of(&self, wanted: impl Fn(Kind) -> bool) -> Histogram<u64> {
        let all = self.measured.latencies.iter();
        let all = all.filter(|(series, _)| wanted(series.0) && series.1.is_some());
        measured::sum(all.map(|(_, latencies)| latencies))
    }

    pub fn has_enough_writes(&self) -> bool {
        self.all_of(Kind::is_write).len() >= WRITES_MIN
    }

    pub fn per_second(&self, count: u64) -> f64 {
        count as f64 / self.measured.seconds.max(1e-3)
    }

    /// The planned and the completed writes per second, of one series or of all.
    pub fn write_rates(&self, only: Option<Series>) -> (f64, f64) {
        let wanted = |series: Series| series.0.is_write() && only.is_none_or(|only| only == series);
        let planned = self.model.writes().into_iter();
        let planned = planned.filter(|(of, verb, _)| wanted(Series(Kind::Write(*verb), Some(*of))));
        let done = self
            .measured
            .in_time
            .iter()
            .filter(|(series, _)| wanted(**series));
        (
            planned.fold(0.0, |sum, of| sum + of.2),
            self.per_second(done.map(|(_, count)| count).sum()),
        )
    }

    pub fn per_operation(&self, cpu_us: u64) -> f64 {
        cpu_us as f64 / self.measured.operations.max(1) as f64
    }

    pub fn errors_total(&self) -> u64 {
        measured::errors_total(&self.measured.errors)
    }

    pub fn gaps(&self) -> u64 {
        self.measured
            .apiservers
            .iter()
            .map(|counts| counts.gaps)
            .sum()
    }

    /// How often each of the hard parts of a cluster's life occurred under load.
    pub fn hard_parts(&self) -> [(&'static str, u64); 3] {
        let compactions = self.measured.apiservers.iter().map(|of| of.compactions);
        [
            ("compactions", compactions.sum()),
            ("expired events", self.measured.expired_events),
            ("relists", self.measured.restarts),
        ]
    }

    pub fn left_out(&self) -> Vec<&'static str> {
        let parts = self.hard_parts().into_iter();
        parts
            .filter(|part| part.1 == 0)
            .map(|part| part.0)
            .collect()
    }

    pub fn is_generator_limit(&self) -> bool {
        let any = |is_so: fn(&Objective) -> bool| self.objectives.iter().any(is_so);
        self.saturation.effort.is_limit() || any(|it| it.inconclusive) && !any(Objective::is_missed)
    }

    pub fn verdict(&self) -> Verdict {
        let differs = self.caches.iter().any(|cache| !cache.equal);
        let is_missed = self.objectives.iter().any(Objective::is_missed);
        let why = if self.measured.lost > 0 || self.gaps() > 0 || differs {
            return Verdict::Violation;
        } else if self.is_cut {
            "the run was stopped early"
        } else if is_missed && self.was_held_back && self.errors_total() == 0 {
            "writes had to wait for room below the quota"
        } else if is_missed {
            return Verdict::Missed;
        } else if self.objectives.iter().any(|one| one.inconclusive) {
            "the load generator's own delay may have caused the missed objectives"
        } else if let Some(why) = &self.unchecked {
            why
        } else if self.measured.skipped > 0 {
            "there are too few pods for this many --changes"
        } else if self.all_of(Kind::is_write).is_empty() {
            "no write was due within --duration"
        } else {
            return Verdict::Met;
        };
        Verdict::Inconclusive(why.to_owned())
    }

    /// How much the generator may have added to a p99 latency.
    fn own_delay(&self, kind: Kind) -> Duration {
        let late = Duration::from_nanos(self.lateness.value_at_quantile(0.99));
        let delay = late.max(self.saturation.longest);
        match kind {
            _ if self.saturation.effort.is_limit() => Duration::MAX,
            Kind::Write(_) | Kind::Get | Kind::Lag => delay,
            _ => delay.max(self.saturated_at_start),
        }
    }

    /// Takes over the cluster's measurements, and holds them against the objectives.
    pub fn judge(&mut self, cluster: &Cluster) {
        let (args, record) = (&cluster.args, cluster.record());
        (self.measured, self.lateness) = (record.measured.clone(), record.lateness.clone());
        let p99 = |name: String, kind, latencies: &Histogram<u64>| {
            let limit = match kind {
                Kind::Write(_) | Kind::Get => args.write_objective,
                Kind::ConsistentRead if cluster.has_progress => {
                    args.list_objective.min(CONSISTENT_READ_LIMIT)
                }
                Kind::List | Kind::Count | Kind::ConsistentRead => args.list_objective,
                Kind::Lag => args.lag_objective,
            };
            let measured = Duration::from_nanos(latencies.value_at_quantile(0.99));
            let ms =
                [limit, measured, self.own_delay(kind)].map(|span| span.as_nanos() as f64 / 1e6);
            Objective::new(format!("{name}, p99"), "ms", ms)
        };
        let all = self.measured.latencies.iter();
        let mut objectives: Vec<_> = all
            .map(|(series, of)| p99(series.name(), series.0, of))
            .collect();
        // In a long run the steady load would hide a storm.
        for (storm, _, window) in &self.measured.storms {
            let (name, write) = (storm.name(), Kind::Write(Verb::Update));
            objectives.push(p99(format!("writes in the {name}"), write, &window.writes));
            objectives.push(p99(
                format!("watch lag in the {name}"),
                Kind::Lag,
                &window.lag,
            ));
        }
        // No time limit is shorter than the interval of lease renewals. The generator may be why
        // one ran out if its delay took the greater part of that.
        let own_seconds = self.own_delay(Kind::List).as_secs_f64();
        let may_time_out = u64::from(own_seconds >= LEASE_SECONDS / 2.0);
        let timeouts = self
            .measured
            .errors
            .get("DEADLINE_EXCEEDED")
            .map_or(0, |of| of.0);
        let Measured { missed, lost, .. } = self.measured;
        for (name, count, late) in [
            ("failed calls", self.errors_total(), timeouts),
            ("work that was not done in time", missed, missed),
            ("acknowledged writes that were lost", lost, 0),
        ] {
            let counts = [0, count, late * may_time_out].map(|count| count as f64);
            objectives.push(Objective::new(name.to_owned(), "", counts));
        }
        self.objectives = objectives;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::Args;
    use crate::kubernetes::record::{Record, Window};
    use crate::model::{Resource, Storm};

    /// A checked step with a thousand quick writes, and then `change`.
    fn step(change: impl FnOnce(&mut Record, &mut Outcome)) -> Outcome {
        let cluster = Cluster::new(&Args::of(""), 1, true);
        let mut step = Outcome::new(cluster.model);
        step.unchecked = None;
        (0..1000).for_each(|_| took(&mut cluster.record(), Kind::Write(Verb::Update), 0));
        change(&mut cluster.record(), &mut step);
        step.judge(&cluster);
        step
    }

    fn took(record: &mut Record, kind: Kind, seconds: u64) {
        record.latency(kind, Some(Resource::Pods), Duration::from_secs(seconds));
    }

    #[test]
    fn a_miss_counts_unless_the_generator_explains_it() {
        for (seconds, saturated, verdict) in [
            (2, 9, "met"),
            (4, 0, "missed"),
            (4, 2, "inconclusive"),
            (9, 2, "missed"),
        ] {
            let step = step(|record, step| {
                took(record, Kind::ConsistentRead, seconds);
                step.saturation.longest = Duration::from_secs(saturated);
            });
            assert_eq!(step.verdict().name(), verdict, "{seconds} s, {saturated} s");
        }
    }

    #[test]
    fn an_overdue_renewal_counts_unless_the_generator_took_most_of_its_time() {
        for (stalled, verdict) in [(2, "missed"), (9, "inconclusive")] {
            let step = step(|record, step| {
                record.measured.missed = 1;
                step.saturation.longest = Duration::from_secs(stalled);
            });
            assert_eq!(step.verdict().name(), verdict, "{stalled} s");
        }
    }

    #[test]
    fn a_long_run_does_not_hide_a_storm() {
        let step = step(|record, _| {
            record.storm = Some(Window::new());
            took(record, Kind::Write(Verb::Update), 2);
            record
                .measured
                .storms
                .push((Storm::Zone, 1.0, record.storm.take().unwrap()));
        });
        assert_eq!(step.verdict(), Verdict::Missed);
    }

    #[test]
    fn a_wait_for_quota_is_not_held_against_the_server() {
        let step = step(|record, step| (record.measured.missed, step.was_held_back) = (1, true));
        assert_eq!(step.verdict().name(), "inconclusive");
    }

    #[test]
    fn a_backlog_adds_nothing_to_the_rate() {
        let step = step(|record, _| {
            record.end_load(10.0);
            took(record, Kind::Write(Verb::Update), 20);
        });
        assert_eq!(step.write_rates(None).1, 100.0);
    }

    #[test]
    fn only_a_completed_search_finds_a_limit() {
        let mut found = Found {
            steps: Vec::new(),
            version: String::new(),
        };
        for (step, expected) in [
            (step(|_, _| {}), ("met", true)),
            (step(|record, _| record.measured.missed = 1), ("met", false)),
            (
                step(|_, step| step.unchecked = Some("down".into())),
                ("inconclusive", true),
            ),
            (step(|_, _| {}), ("inconclusive", true)),
        ] {
            found.steps.push(step);
            assert_eq!((found.verdict().name(), found.is_lower_bound()), expected);
        }
    }
}
