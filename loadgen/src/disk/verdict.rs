//! Rates a disk by the cluster size it can support, under etcd's operational guidelines and under
//! Stoa's requirements. Every rating traces back to a measured metric.

use std::fmt;
use std::time::Duration;

use serde::Serialize;

use super::case::{Case, Pattern};
use super::doubt::{self, Doubt};
use super::measure::Measurement;
use super::plan::{self, GROUPED};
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
    /// The cluster of this class, with its size.
    pub fn cluster(self) -> &'static str {
        match self {
            Class::Unfit => "no cluster",
            Class::Small => "a small cluster (50 Kubernetes nodes)",
            Class::Medium => "a medium cluster (250 Kubernetes nodes)",
            Class::Large => "a large cluster (1,000 Kubernetes nodes)",
            Class::Xlarge => "an xlarge cluster (3,000 Kubernetes nodes)",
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

/// The report's name for the metric that has the key `what` in JSON.
pub fn metric_label(what: &str) -> &str {
    match what {
        "synced writes, one at a time" => "commits of one client",
        "sync of the log, p99" => "commit, p99",
        "sync beside a checkpoint, p99" => "commit beside a checkpoint, p99",
        "longest synced write but one" => "second-slowest sync",
        "writes in order" => "sequential writes",
        "synced writes in the long run" => "sustained synced writes",
        "writes in order in the long run" => "sustained sequential writes",
        other => other,
    }
}

#[derive(Clone, Debug, Serialize)]
pub struct Number {
    /// The key by which reports of all versions pair.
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
    pub fn lacks_samples(&self) -> bool {
        let are_enough = |samples| doubt::are_enough_to_pass(samples, self.is_limit);
        !self.samples.is_none_or(are_enough)
    }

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
    /// The class by speed alone, or `None` if inconclusive. One metric that is beyond doubt can
    /// fail a disk, but it takes all of them to pass it.
    pub fn proven_class(&self) -> Option<Class> {
        let is_proven = match self.class {
            Class::Unfit => self.is_below(Class::Small),
            _ => self.missing.is_empty() && !self.numbers.iter().any(Number::lacks_samples),
        };
        is_proven.then_some(self.class)
    }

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
    let number = least(what, "ms", needed, measured)?;
    Ok(Number {
        is_limit: true,
        class: class(needed.map(|need| number.measured <= need)),
        ..number
    })
}

/// Adds how firm a metric is that comes from `measured`.
fn weigh(measured: Option<&Measurement>, need: Need) -> Need {
    let number = need?;
    let (measured, missed) = (measured.ok_or(number.what)?, number.missed());
    let limit = missed.filter(|_| number.is_limit);
    let limit = limit.map(|(_, ms)| Duration::from_secs_f64(ms / 1e3));
    Ok(Number {
        samples: Some(doubt::samples(measured)),
        doubt: missed.and(Doubt::about(measured, limit)),
        ..number
    })
}

fn rate(what: &'static str, needed: [f64; 4], measured: Option<&Measurement>) -> Need {
    let rate = measured.map(Measurement::per_second);
    weigh(measured, least(what, "1/s", needed, rate))
}

fn p99(what: &'static str, needed: [f64; 4], measured: Option<&Measurement>) -> Need {
    let p99 = measured.map(|one| milliseconds(one.quantile(0.99)));
    weigh(measured, most(what, needed, p99))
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
///
/// Returns `None` if too little was measured.
pub fn by_etcd(results: &Results) -> Option<Judgement> {
    let log = Case::new(Pattern::Etcd);
    let (alone, beside) = (results.get(log), results.get(log.with_background()));
    let [queued, serial] =
        [true, false].map(|has_io_uring| results.get(plan::stream(has_io_uring)));
    let stream = queued.or(serial);
    let throughput = stream.map(megabytes);
    let throughput = least("writes in order", "MB/s", MEGABYTES_NEEDED, throughput);
    let needs = vec![
        rate("synced writes, one at a time", SYNCS_NEEDED, alone),
        p99("sync of the log, p99", [10.0; 4], alone),
        p99("sync beside a checkpoint, p99", [25.0; 4], beside),
        weigh(stream, throughput),
    ];
    judgement(results, log, SYNCS_NEEDED, needs)
}

/// Rates the disk for Stoa, by the way of writing that the server would choose. Stoa batches syncs
/// and does not wait for a database, so it needs fewer syncs per second, but clients still see the
/// tail latency.
///
/// Returns `None` if too little was measured.
pub fn by_stoa(results: &Results) -> Option<Judgement> {
    let log = Case::new(results.server_log());
    let (alone, beside) = (results.get(log), results.get(log.with_background()));
    let (syncs, beside_ms) = ([25.0, 50.0, 250.0, 500.0], [100.0, 50.0, 25.0, 10.0]);
    let needs = vec![
        rate("commits of one client", syncs, alone),
        p99("commit, p99", [50.0, 25.0, 10.0, 5.0], alone),
        p99("commit beside a checkpoint, p99", beside_ms, beside),
    ];
    judgement(results, log, syncs, needs)
}

/// Adds what both servers need: twice the class's request rate, writes faster than the default
/// election timeout, and their rates also after burst credits or a fast cache ran out.
fn judgement(
    results: &Results,
    log: Case,
    syncs: [f64; 4],
    mut needs: Vec<Need>,
) -> Option<Judgement> {
    let (alone, grouped) = (results.get(log)?, results.get(log.depth(GROUPED)));
    let (commits, longest) = ([400.0, 2e3, 2e4, 4e4], results.second_longest());
    needs.push(rate("commits of 64 clients", commits, grouped));
    let longest = longest.map(milliseconds);
    needs.push(most("longest synced write but one", [1000.0; 4], longest));
    let (synced, streamed) = (
        "synced writes in the long run",
        "writes in order in the long run",
    );
    needs.extend(results.lacks_exhaustion.then_some(Err(synced)));
    // The rate may have been low from the start, if the other patterns used up the credits.
    for phase in &results.exhaustion {
        let megabytes = phase.last_per_second * phase.block_bytes as f64 / 1e6;
        needs.push(match phase.is_synced {
            true => least(synced, "1/s", syncs, Some(phase.last_per_second)),
            false => least(streamed, "MB/s", MEGABYTES_NEEDED, Some(megabytes)),
        });
    }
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

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

fn megabytes(measured: &Measurement) -> f64 {
    measured.per_second() * measured.case.block_bytes as f64 / 1e6
}

#[cfg(test)]
mod tests;
