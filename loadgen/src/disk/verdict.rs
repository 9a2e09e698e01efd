//! Rates a disk by the largest cluster whose demand it meets, for etcd also by etcd's operational
//! guidelines. Every rating traces back to a measured metric.

use std::fmt;
use std::time::Duration;

use serde::Serialize;

use super::case::{Case, Pattern};
use super::doubt::{self, Doubt};
use super::measure::Measurement;
use super::plan::{self, GROUPED};
use super::results::Results;
use crate::model::{DiskDemand as Demand, Model, NODES_MAX};

/// The numbers of nodes that a disk is rated for, beside that of `--require`. The estimate is too
/// rough for finer steps.
const SIZES: [u32; 13] = [
    50, 100, 250, 500, 1000, 2000, 3000, 5000, 10_000, 20_000, 30_000, 50_000, NODES_MAX,
];
const CLASSES: [Class; 4] = [Class::Small, Class::Medium, Class::Large, Class::Xlarge];

/// The cluster sizes of etcd's hardware guide, with their nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Class {
    /// Not suitable for a write-ahead log.
    Unfit = 0,
    /// 50 Kubernetes nodes.
    Small = 50,
    /// 250 nodes.
    Medium = 250,
    /// 1,000 nodes.
    Large = 1000,
    /// 3,000 nodes or more.
    Xlarge = 3000,
}

impl Class {
    pub fn of(nodes: u32) -> Class {
        let reached = CLASSES.into_iter().rfind(|class| *class as u32 <= nodes);
        reached.unwrap_or(Class::Unfit)
    }
}

/// Clap value parser for `--require`: the nodes of a class, or any number of them. Fewer than a
/// small cluster has need as much.
pub fn required_nodes(text: &str) -> Result<u32, String> {
    let text = text.to_lowercase();
    let nodes = match <Class as clap::ValueEnum>::from_str(&text, false) {
        Ok(class) => class as u32,
        Err(_) => {
            crate::typed::number(text.trim_end_matches("nodes").trim(), true).map_err(|why| {
                format!("it {why}; give a number of nodes, or small, medium, large or xlarge")
            })? as u32
        }
    };
    Ok(nodes.max(Class::Small as u32))
}

impl fmt::Display for Class {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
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
    /// The largest cluster whose threshold is met, and its class.
    pub nodes: u32,
    pub class: Class,
    /// The next larger cluster and its threshold.
    #[serde(skip)]
    pub missed: Option<(u32, f64)>,
    /// The case that the metric comes from, if one, and its rounds of I/O.
    #[serde(skip)]
    pub case: Option<Case>,
    pub samples: Option<u64>,
    /// Why the disk may deserve a larger cluster than this metric gives it.
    pub doubt: Option<Doubt>,
}

impl Number {
    pub fn lacks_samples(&self) -> bool {
        let are_enough = |samples| doubt::are_enough_to_pass(samples, self.is_limit);
        !self.samples.is_none_or(are_enough)
    }

    /// A value of this metric, with its unit.
    pub fn show(&self, value: f64) -> String {
        format!("{} {}", crate::report::number::plain(value), self.unit).replace(" 1/s", "/s")
    }

    /// The measured value, in words that set it apart from a threshold that it has barely missed.
    pub fn show_measured(&self) -> String {
        let shown = self.show(self.measured);
        let looks_met = self.missed.is_some_and(|(_, it)| self.show(it) == shown);
        match (looks_met, self.is_limit) {
            (false, _) => shown,
            (true, true) => format!("over {shown}"),
            (true, false) => format!("under {shown}"),
        }
    }
}

#[derive(Clone, Debug, Serialize)]
pub struct Judgement {
    pub nodes: u32,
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
    /// The nodes by speed alone, or `None` if inconclusive. One metric that is beyond doubt can
    /// fail a disk, but it takes all of them to pass it.
    pub fn proven_nodes(&self) -> Option<u32> {
        let is_proven = match self.nodes {
            0 => self.is_below(1),
            _ => self.missing.is_empty() && !self.numbers.iter().any(Number::lacks_samples),
        };
        is_proven.then_some(self.nodes)
    }

    /// Whether a metric that is beyond doubt keeps the disk below `nodes`.
    pub fn is_below(&self, nodes: u32) -> bool {
        let is_below = |number: &Number| number.nodes < nodes && number.doubt.is_none();
        self.numbers.iter().any(is_below)
    }
}

/// A measured metric, or the name of a missing one.
type Need = Result<Number, &'static str>;
/// What a cluster needs of a metric.
type Threshold = fn(Demand) -> f64;

/// A time in `ms` has to stay below its threshold, and a rate above.
fn number(
    results: &Results,
    what: &'static str,
    unit: &'static str,
    need: Threshold,
    measured: Option<f64>,
) -> Need {
    let (measured, is_limit) = (measured.ok_or(what)?, unit == "ms");
    let model = |nodes| results.inputs.apply(Model::of_nodes(nodes as usize));
    let need = |nodes| need(Demand::of(&model(nodes)));
    let mut sizes = Vec::from_iter(SIZES.into_iter().chain(results.required_nodes));
    sizes.sort_unstable();
    let met = sizes.partition_point(|nodes| (measured < need(*nodes)) == is_limit);
    let nodes = sizes[..met].last().map_or(0, |nodes| *nodes);
    Ok(Number {
        what,
        unit,
        measured,
        needed: CLASSES.map(|class| need(class as u32)),
        is_limit,
        nodes,
        class: Class::of(nodes),
        missed: sizes.get(met).map(|nodes| (*nodes, need(*nodes))),
        case: None,
        samples: None,
        doubt: None,
    })
}

/// The p99, throughput or rate of one case, as `unit` says, and how firm that is.
fn metric(
    results: &Results,
    what: &'static str,
    unit: &'static str,
    need: Threshold,
    of: Option<&Measurement>,
) -> Need {
    let of = of.ok_or(what)?;
    let measured = match unit {
        "ms" => of.quantile(0.99).as_secs_f64() * 1e3,
        "MB/s" => of.per_second() * of.case.block_bytes as f64 / 1e6,
        _ => of.per_second(),
    };
    let mut one = number(results, what, unit, need, Some(measured))?;
    one.doubt = one.missed.and_then(|(_, need)| match one.is_limit {
        true => Doubt::about_p99(of, Duration::from_secs_f64(need / 1e3)),
        false => Doubt::about_rate(of, measured / need),
    });
    (one.case, one.samples) = (Some(of.case), Some(doubt::samples(of)));
    Ok(one)
}

/// Rates the disk for etcd, whose database takes a write of its own for each changed key. Returns
/// `None` if too little was measured.
pub fn by_etcd(results: &Results) -> Option<Judgement> {
    let log = Case::new(Pattern::Etcd);
    let (alone, beside) = (results.get(log), results.get(log.with_background()));
    let syncs = |it: Demand| it.for_etcd().writes;
    let written = |it: Demand| it.for_etcd().written;
    let needs = vec![
        metric(results, "synced writes, one at a time", "1/s", syncs, alone),
        metric(
            results,
            "sync of the log, p99",
            "ms",
            |it| it.for_etcd().commit,
            alone,
        ),
        metric(
            results,
            "sync beside a checkpoint, p99",
            "ms",
            |it| it.for_etcd().busy_commit,
            beside,
        ),
    ];
    judgement(results, log, [syncs, written], needs)
}

/// Rates the disk for Stoa, by the way of writing that the server would choose. Stoa batches syncs
/// and does not wait for a database, so it needs no more syncs for a larger cluster.
///
/// Returns `None` if too little was measured.
pub fn by_stoa(results: &Results) -> Option<Judgement> {
    let log = Case::new(results.server_log());
    let (alone, beside) = (results.get(log), results.get(log.with_background()));
    let busy = |it: Demand| it.busy_commit;
    // Once the burst credits are gone, the reads share what is left.
    let sustained = |it: Demand| it.reads.max(25.0);
    let needs = vec![
        metric(results, "commits of one client", "1/s", |_| 25.0, alone),
        metric(results, "commit, p99", "ms", |it: Demand| it.commit, alone),
        metric(
            results,
            "commit beside a checkpoint, p99",
            "ms",
            busy,
            beside,
        ),
    ];
    judgement(results, log, [sustained, |it: Demand| it.written], needs)
}

/// Adds what both servers need: the cluster's writes and reads, syncs faster than the default
/// election timeout, and the rates of writes also after burst credits or a fast cache ran out.
fn judgement(
    results: &Results,
    log: Case,
    [syncs, written]: [Threshold; 2],
    mut needs: Vec<Need>,
) -> Option<Judgement> {
    let (alone, grouped) = (results.get(log)?, results.get(log.depth(GROUPED)));
    let queued = |case: Case| results.get(case).or(results.get(case.depth(1)));
    let [stream, scan, reads] = plan::queued().map(queued);
    let longest = results.second_longest().map(|it| it.as_secs_f64() * 1e3);
    let entries = |it: Demand| it.entries;
    needs.extend([
        metric(results, "writes in order", "MB/s", written, stream),
        metric(results, "commits of 64 clients", "1/s", entries, grouped),
        number(
            results,
            "longest synced write but one",
            "ms",
            |_| 1e3,
            longest,
        ),
        metric(
            results,
            "sequential reads",
            "MB/s",
            |it: Demand| it.listed,
            scan,
        ),
        metric(results, "random reads", "1/s", |it: Demand| it.reads, reads),
    ]);
    let synced = "synced writes in the long run";
    let streamed = "writes in order in the long run";
    needs.extend(results.lacks_exhaustion.then_some(Err(synced)));
    // The rate may have been low from the start, if the other patterns used up the credits.
    for phase in &results.exhaustion {
        let megabytes = phase.last_per_second * phase.block_bytes as f64 / 1e6;
        needs.push(match phase.is_synced {
            true => number(results, synced, "1/s", syncs, Some(phase.last_per_second)),
            false => number(results, streamed, "MB/s", written, Some(megabytes)),
        });
    }
    let missing = needs.iter().filter_map(|need| need.as_ref().err().copied());
    let missing = missing.collect();
    let mut numbers: Vec<Number> = needs.into_iter().flatten().collect();
    if results.cpu_contention().warning().is_some() {
        let short = numbers.iter_mut().filter(|one| one.missed.is_some());
        short.for_each(|number| number.doubt = Some(Doubt::BusyHost));
    }
    let nodes = numbers.iter().map(|number| number.nodes).min()?;
    Some(Judgement {
        nodes,
        class: Class::of(nodes),
        numbers,
        missing,
        commits_alone: alone.per_second(),
        commits_grouped: grouped.map_or(0.0, Measurement::per_second),
    })
}

#[cfg(test)]
mod tests;
