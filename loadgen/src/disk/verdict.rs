//! Rates a disk by the cluster size it can support, under etcd's operational guidelines and under
//! Stoa's requirements. Every rating traces back to a measured metric.

use std::fmt;
use std::time::Duration;

use serde::Serialize;

use super::case::{Case, Pattern};
use super::doubt::{self, Doubt};
use super::measure::Measurement;
use super::plan::GROUPED;
use super::results::Results;

/// The largest cluster a disk supports, using the sizes in etcd's hardware guide.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Class {
    /// Not suitable for a write-ahead log.
    Unfit,
    /// Up to 100 clients and 200 requests per second; 50 Kubernetes nodes.
    Small,
    /// Up to 500 clients and 1,000 requests per second; 250 nodes.
    Medium,
    /// Up to 1,500 clients and 10,000 requests per second; 1,000 nodes.
    Large,
    /// Anything larger; 3,000 nodes.
    Xlarge,
}

impl Class {
    pub fn with_article(self) -> String {
        match self {
            Class::Unfit | Class::Xlarge => format!("an {self}"),
            _ => format!("a {self}"),
        }
    }
}

impl fmt::Display for Class {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Class::Unfit => "unfit",
            Class::Small => "small",
            Class::Medium => "medium",
            Class::Large => "large",
            Class::Xlarge => "xlarge",
        })
    }
}

#[derive(Clone, Debug, Serialize)]
pub struct Number {
    pub what: &'static str,
    pub unit: &'static str,
    pub measured: f64,
    /// Thresholds for small, medium, large and xlarge.
    pub needed: [f64; 4],
    /// True if the thresholds are upper bounds, false if they are lower bounds.
    pub is_limit: bool,
    pub class: Class,
    /// The rounds of I/O behind the metric, if it comes from particular cases.
    pub samples: Option<u64>,
    /// Why the disk may deserve a higher class than this metric gives it.
    pub doubt: Option<Doubt>,
}

impl Number {
    /// The next higher class and its threshold.
    pub fn missed(&self) -> Option<(Class, f64)> {
        let mut all = CLASSES.into_iter().zip(self.needed);
        all.find(|(class, _)| *class > self.class)
    }
}

#[derive(Clone, Debug, Serialize)]
pub struct Judgement {
    pub class: Class,
    pub numbers: Vec<Number>,
    /// Names of the metrics that were not measured.
    pub missing: Vec<&'static str>,
    /// Commits per second of one synchronous client.
    pub commits_alone: f64,
    /// Commits per second of many clients with group commit.
    pub commits_grouped: f64,
}

impl Judgement {
    /// Whether a metric that is beyond doubt keeps the disk below `class`.
    pub fn is_below(&self, class: Class) -> bool {
        let is_below = |number: &Number| number.class < class && number.doubt.is_none();
        self.numbers.iter().any(is_below)
    }
}

const CLASSES: [Class; 4] = [Class::Small, Class::Medium, Class::Large, Class::Xlarge];

/// Required synced writes per second and sequential MB/s, per class.
const SYNCS_NEEDED: [f64; 4] = [50.0, 50.0, 500.0, 500.0];
const MEGABYTES_NEEDED: [f64; 4] = [10.0, 10.0, 100.0, 100.0];

/// A measured metric, or the name of a missing one.
type Need = Result<Number, &'static str>;

fn least(what: &'static str, unit: &'static str, needed: [f64; 4], measured: Option<f64>) -> Need {
    let measured = measured.ok_or(what)?;
    Ok(Number {
        what,
        unit,
        measured,
        needed,
        is_limit: false,
        class: class(needed.map(|need| measured >= need)),
        samples: None,
        doubt: None,
    })
}

fn most(what: &'static str, needed: [f64; 4], measured: Option<f64>) -> Need {
    let measured = measured.ok_or(what)?;
    Ok(Number {
        what,
        unit: "ms",
        measured,
        needed,
        is_limit: true,
        class: class(needed.map(|need| measured <= need)),
        samples: None,
        doubt: None,
    })
}

/// Adds how firm a metric is that comes from the measurements of `cases`.
fn weigh(results: &Results, cases: &[Case], need: Need) -> Need {
    let number = need?;
    let mut measured: Vec<_> = cases.iter().flat_map(|case| results.each(*case)).collect();
    let missed = number.missed();
    if let Some((_, needed)) = missed.filter(|_| number.unit == "1/s") {
        // The lowest rate counts, so only the measurements that fall short are evidence.
        measured.retain(|one| one.per_second() < needed);
    }
    let limit = missed.filter(|_| number.is_limit);
    let limit = limit.map(|(_, ms)| Duration::from_secs_f64(ms / 1e3));
    Ok(Number {
        samples: Some(doubt::samples(&measured)),
        doubt: missed.and(Doubt::about(&measured, limit)),
        ..number
    })
}

/// The lowest rate of `cases`.
fn rate(results: &Results, what: &'static str, needed: [f64; 4], cases: &[Case]) -> Need {
    let measured = cases.iter().flat_map(|case| results.each(*case));
    let slowest = measured.map(Measurement::per_second).min_by(f64::total_cmp);
    weigh(results, cases, least(what, "1/s", needed, slowest))
}

fn tail(results: &Results, what: &'static str, needed: [f64; 4], case: Case) -> Need {
    weigh(results, &[case], most(what, needed, p99(results, case)))
}

/// The highest class whose threshold is met along with all lower ones.
fn class(is_met: [bool; 4]) -> Class {
    let met = CLASSES.into_iter().zip(is_met).take_while(|(_, met)| *met);
    met.last().map_or(Class::Unfit, |(class, _)| class)
}

/// Rates the disk by etcd's guidelines:
///
/// - 50 synced writes per second, or 500 for a busy cluster.
/// - WAL sync p99 within 10 ms, or 25 ms (its backend commit limit) during database writes.
/// - 10 or 100 MB/s for a member that is catching up.
/// - Twice the class's request rate, for headroom.
/// - Writes faster than the default 1 s election timeout, or the leader would be deposed.
///
/// Repeated measurements count at their worst, as do rates after burst credits or a fast cache ran
/// out. Returns `None` if too little was measured.
pub fn by_etcd(results: &Results) -> Option<Judgement> {
    let alone = results.alone(Pattern::Etcd)?;
    let log = Case::new(Pattern::Etcd);
    let grouped = log.depth(GROUPED);
    let plain = Case::new(Pattern::OverwriteFdatasync);
    let stream = Case::new(Pattern::SequentialWrite)
        .block(128 << 10)
        .depth(8);
    let streamed = results.get(stream).map(megabytes);
    let streamed = least("writes in order", "MB/s", MEGABYTES_NEEDED, streamed);
    let longest = results.second_longest().map(milliseconds);
    let beside = log.with_background();
    let mut needs = vec![
        rate(
            results,
            "synced writes, one at a time",
            SYNCS_NEEDED,
            &[plain, log],
        ),
        tail(results, "sync of the log, p99", [10.0; 4], log),
        most("longest synced write but one", [1000.0; 4], longest),
        tail(results, "sync beside a checkpoint, p99", [25.0; 4], beside),
        grouped_commits(results, grouped),
        weigh(results, &[stream], streamed),
    ];
    let fell = results
        .exhaustion
        .iter()
        .filter(|one| one.fell_at.is_some());
    needs.extend(fell.map(|one| match one.is_synced {
        true => least(
            "synced writes in the long run",
            "1/s",
            SYNCS_NEEDED,
            Some(one.last_per_second),
        ),
        false => least(
            "writes in order in the long run",
            "MB/s",
            MEGABYTES_NEEDED,
            Some(one.last_per_second * one.block_bytes as f64 / 1e6),
        ),
    }));
    judgement(results, needs, alone, results.get(grouped))
}

/// Rates the disk for Stoa, by the way of writing that the server would choose. Stoa batches syncs
/// and does not wait for a database, so it needs fewer syncs per second, but clients still see the
/// tail latency.
///
/// Returns `None` if too little was measured.
pub fn by_stoa(results: &Results) -> Option<Judgement> {
    let log = Case::new(results.server_log());
    let alone = results.get(log)?;
    let (grouped, beside) = (log.depth(GROUPED), log.with_background());
    let needs = vec![
        rate(
            results,
            "commits of one client",
            [25.0, 50.0, 250.0, 500.0],
            &[log],
        ),
        tail(results, "commit, p99", [50.0, 25.0, 10.0, 5.0], log),
        tail(
            results,
            "commit beside a checkpoint, p99",
            [100.0, 50.0, 25.0, 10.0],
            beside,
        ),
        grouped_commits(results, grouped),
    ];
    judgement(results, needs, alone, results.get(grouped))
}

fn grouped_commits(results: &Results, grouped: Case) -> Need {
    let needed = [400.0, 2e3, 2e4, 4e4];
    rate(results, "commits of 64 clients", needed, &[grouped])
}

fn judgement(
    results: &Results,
    needs: Vec<Need>,
    alone: &Measurement,
    grouped: Option<&Measurement>,
) -> Option<Judgement> {
    let missing = needs.iter().filter_map(|need| need.as_ref().err().copied());
    let missing = missing.collect();
    let mut numbers: Vec<Number> = needs.into_iter().flatten().collect();
    if results.cpu_contention().warning().is_some() {
        let short = numbers.iter_mut().filter(|one| one.missed().is_some());
        short.for_each(|number| number.doubt = Some(Doubt::BusyHost));
    }
    Some(Judgement {
        class: numbers.iter().map(|number| number.class).min()?,
        numbers,
        missing,
        commits_alone: alone.per_second(),
        commits_grouped: grouped.map_or(0.0, Measurement::per_second),
    })
}

/// Minimum number of samples above a single measurement's tail quantile. In a small sample p99 is
/// the maximum, which is mostly noise.
const SLOWER: f64 = 5.0;

/// The p99 in milliseconds over all measurements of `case`, or the tail of a single one if that is
/// worse, since the disk may have slowed down.
fn p99(results: &Results, case: Case) -> Option<f64> {
    let tail = |measured: &Measurement| {
        let part = 1.0 - SLOWER / measured.recorder.count as f64;
        measured.quantile(part.clamp(0.5, 0.99))
    };
    let worst = results.each(case).map(tail).max()?;
    let all = results.each(case).map(|measured| measured.recorder.clone());
    let together = all.reduce(|mut all, one| {
        all.merge(&one);
        all
    });
    let together = together.map(|recorder| Measurement { case, recorder }.quantile(0.99));
    together.map(|p99| milliseconds(p99.max(worst)))
}

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

fn megabytes(measured: &Measurement) -> f64 {
    measured.per_second() * measured.case.block_bytes as f64 / 1e6
}

#[cfg(test)]
mod tests;
