//! The results of one step, and the verdict that they earn.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use super::check::Checked;
use super::cluster::Cluster;
use super::objectives::{self, Objective};
use super::record::{Kind, Measured, Series};
use super::saturation::Saturation;
use crate::guard::Shortage;
use crate::judge::{Doubt, Judge, Verdict};
use crate::measured::{self, Latencies};
use crate::model::{Model, Storm};
use crate::report::number;
use crate::server_process::Usage;

#[derive(Default)]
pub struct Outcome {
    pub model: Model,
    /// Those that were asked for.
    pub storms: Vec<Storm>,
    /// Set if the quota kept the step from being played.
    pub shortage: Option<Shortage>,
    /// When the measured time began.
    pub began: Option<Instant>,
    pub measured: Measured,
    pub lateness: Latencies,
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
    /// The worst first.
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
    pub fn nodes(&self) -> String {
        match self.model.nodes {
            1 => "1 node".to_owned(),
            nodes => format!("{} nodes", number::count(nodes as u64)),
        }
    }

    /// The pooled latencies. Those of idle resources would hide the others, and are left out.
    pub fn all_of(&self, wanted: impl Fn(Kind) -> bool) -> Histogram<u64> {
        let all = self.measured.latencies.iter();
        let all = all.filter(|(series, _)| wanted(series.0) && series.1.is_some());
        measured::sum(all.map(|(_, latencies)| latencies))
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
        let parts = self.hard_parts().into_iter().filter(|part| part.1 == 0);
        let storms = self.storms.iter().skip(self.measured.storms.len());
        let storms = storms.map(|storm| storm.name());
        parts.map(|part| part.0).chain(storms).collect()
    }

    pub fn is_generator_limit(&self) -> bool {
        self.saturation.effort.is_limit() || self.worst().doubt() == Some(Doubt::Generator)
    }

    fn worst(&self) -> Verdict {
        self.objectives
            .first()
            .map_or(Verdict::Met, |it| it.verdict)
    }

    pub fn verdict(&self) -> Verdict {
        let differs = self.caches.iter().any(|cache| !cache.equal);
        let doubt = if let Some(shortage) = &self.shortage {
            return shortage.verdict;
        } else if self.measured.lost > 0 || self.gaps() > 0 || differs {
            return Verdict::Violation;
        } else if self.is_cut {
            return Verdict::Inconclusive(Doubt::EarlyEnd);
        } else if self.unchecked.is_some() || self.measured.skipped > 0 {
            Doubt::Incomplete
        } else if self.all_of(Kind::is_write).len() < measured::samples_min(0.99) {
            Doubt::FewSamples
        } else {
            return self.worst();
        };
        self.worst().max(Verdict::Inconclusive(doubt))
    }

    /// What the verdict rests on.
    pub fn reason(&self) -> String {
        let worst = self.objectives.first().map_or(String::new(), |one| {
            let [limit, measured] = one.shown();
            let figure = match one.name.rsplit_once(", ") {
                Some((what, statistic)) => format!("the {statistic} for {what}"),
                None => format!("the figure for {}", one.name),
            };
            format!("{figure} is {measured}, against a limit of {limit}")
        });
        let too_few = "there are too few pods for this many changes";
        match (&self.shortage, self.verdict().doubt()) {
            (Some(shortage), _) => &shortage.text,
            _ if self.verdict() == Verdict::Violation => {
                "an acknowledged write is missing, or a watch does not match the store"
            }
            (_, None) => &worst,
            (_, Some(Doubt::FewSamples)) => "a p99 takes 100 writes; play for longer",
            (_, Some(Doubt::Incomplete)) => self.unchecked.as_deref().unwrap_or(too_few),
            (_, Some(Doubt::EarlyEnd)) => Doubt::EarlyEnd.text(),
            (_, Some(doubt)) => return format!("{worst}, but {}", doubt.text()),
        }
        .to_owned()
    }

    /// Takes over the cluster's measurements, and holds them against the objectives.
    pub fn judge(&mut self, cluster: &Cluster) {
        let record = cluster.record();
        (self.measured, self.lateness) = (record.measured.clone(), record.lateness.clone());
        let judges = [Duration::ZERO, self.saturated_at_start].map(|before| Judge {
            lateness: Some(&self.lateness),
            stalled: self.saturation.longest.max(before),
            is_saturated: self.saturation.effort.is_limit(),
            was_held_back: self.was_held_back,
        });
        self.objectives = objectives::judge(cluster, &self.measured, judges);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::Args;
    use crate::kubernetes::record::{Record, Window};
    use crate::model::{Resource, Verb};

    /// A checked step with a thousand quick writes, and then `change`.
    fn step(change: impl FnOnce(&mut Record, &mut Outcome)) -> Outcome {
        let cluster = Cluster::new(&Args::of(""), Model::of_nodes(1), true);
        let mut step = Outcome::default();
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
                (0..3).for_each(|_| took(record, Kind::ConsistentRead, seconds));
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
    fn a_storm_is_judged_by_its_own_writes_and_by_its_length() {
        for (seconds, length, is_met) in [(0, 21.0, true), (2, 21.0, false), (0, 40.0, false)] {
            let step = step(|record, _| {
                record.storm = Some(Window::new());
                (0..3).for_each(|_| took(record, Kind::Write(Verb::Update), seconds));
                let storm = (Storm::Zone, length, record.storm.take().unwrap());
                record.measured.storms.push(storm);
            });
            assert_eq!(step.verdict().is_met(), Some(is_met));
        }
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
}
