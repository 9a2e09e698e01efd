//! Aggregates the samples of all rounds into medians and ratios.

use std::collections::BTreeMap;

use loadgen::report::Latency;
use loadgen::session::Outcome;
use serde::Serialize;

use super::kernel::Counts;
use super::workload::{ALL, Disk, Figure, Workload};

/// The median, minimum and maximum of a metric over the rounds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Spread {
    /// For an even count, the mean of the two middle values.
    pub median: f64,
    pub lowest: f64,
    pub highest: f64,
}

impl Spread {
    /// Ignores non-finite values. Returns `None` if no value is left.
    pub fn of(numbers: impl IntoIterator<Item = f64>) -> Option<Spread> {
        let mut all: Vec<f64> = numbers.into_iter().filter(|n| n.is_finite()).collect();
        all.sort_by(f64::total_cmp);
        let (lowest, highest) = (*all.first()?, *all.last()?);
        let middle = all.len() / 2;
        let median = if all.len() % 2 == 1 {
            all[middle]
        } else {
            f64::midpoint(all[middle - 1], all[middle])
        };
        Some(Spread {
            median,
            lowest,
            highest,
        })
    }
}

/// Index of the Stoa under test among the sides.
pub const STOA: usize = 0;
/// Index of etcd, if it runs.
pub const ETCD: usize = 1;

/// The sample of each side that was measured in this round.
pub type Round = BTreeMap<usize, Sample>;

/// The disk, the workload's place in [`ALL`], and its offered rate.
type Key = (Disk, usize, Option<u32>);

#[derive(Debug, Default)]
pub struct Results {
    rounds: BTreeMap<Key, (Workload, Vec<Round>)>,
}

#[derive(Clone, Copy, Debug)]
pub struct Measured<'a> {
    pub disk: Disk,
    pub workload: &'a Workload,
    pub rounds: &'a [Round],
}

impl Results {
    /// Records one side's sample for a load. `round` is zero-based.
    ///
    /// # Panics
    /// If the workload is not in [`ALL`].
    pub fn add(&mut self, at: (Disk, &Workload), round: usize, side: usize, sample: Sample) {
        let (disk, workload) = at;
        let number = ALL.iter().position(|w| w.name == workload.name);
        let number = number.expect("only workloads of the list are measured");
        let entry = self.rounds.entry((disk, number, workload.rate()));
        let (_, rounds) = entry.or_insert((*workload, Vec::new()));
        rounds.resize(rounds.len().max(round + 1), Round::new());
        rounds[round].insert(side, sample);
    }

    /// All that was measured on `disk`, in the order of the workloads.
    pub fn on(&self, disk: Disk) -> impl Iterator<Item = Measured<'_>> {
        let of_disk = self.rounds.iter().filter(move |((d, ..), _)| *d == disk);
        of_disk.map(move |(_, (workload, rounds))| Measured {
            disk,
            workload,
            rounds,
        })
    }

    pub fn is_empty(&self) -> bool {
        self.rounds.is_empty()
    }
}

impl Measured<'_> {
    pub fn side(&self, side: usize, figure: Figure) -> Option<Spread> {
        let samples = self.rounds.iter().filter_map(|round| round.get(&side));
        Spread::of(samples.filter_map(|sample| figure.of(sample)))
    }

    /// The value of side `of` divided by that of side `to`, computed per round so that machine
    /// noise cancels out.
    pub fn ratio(&self, figure: Figure, (of, to): (usize, usize)) -> Option<Spread> {
        let ratio = |round: &Round| Some(figure.of(round.get(&of)?)? / figure.of(round.get(&to)?)?);
        Spread::of(self.rounds.iter().filter_map(ratio))
    }
}

#[derive(Clone, Copy, Debug, Serialize)]
pub struct Sample {
    /// Successful operations that started in the measured interval.
    pub operations: u64,
    pub seconds: f64,
    pub operations_per_second: f64,
    pub latency_us: Latency,
    pub server_cpu_us_per_operation: Option<f64>,
    pub client_cpu_us_per_operation: f64,
    pub server_rss_bytes: Option<u64>,
    pub server_cache_bytes: Option<u64>,
    pub wake_ups_per_operation: Option<f64>,
    pub system_calls_per_operation: Option<f64>,
    pub page_faults_per_operation: Option<f64>,
}

impl Sample {
    pub fn of(outcome: &Outcome, counts: Option<Counts>) -> Sample {
        let (server, results) = (outcome.server, &outcome.results);
        // A server that falls behind an offered rate does the rest after the measured time.
        let done = match outcome.is_behind() {
            true => results.completed(),
            false => results.operations(),
        };
        let each = |cost: u64| cost as f64 / done as f64;
        Sample {
            operations: results.operations(),
            seconds: results.measured.as_secs_f64(),
            operations_per_second: results.rate_of(done),
            latency_us: Latency::from(&results.latencies()),
            server_cpu_us_per_operation: server.map(|s| each(s.cpu_us)),
            client_cpu_us_per_operation: each(outcome.client_cpu_us),
            server_rss_bytes: server.map(|s| s.rss_bytes),
            server_cache_bytes: server.and_then(|s| s.cache_bytes),
            wake_ups_per_operation: counts.map(|it| each(it.wake_ups)),
            system_calls_per_operation: counts.and_then(|it| it.system_calls).map(each),
            page_faults_per_operation: counts.map(|it| each(it.page_faults)),
        }
    }
}

impl Figure {
    pub fn of(self, sample: &Sample) -> Option<f64> {
        match self {
            Figure::Throughput => Some(sample.operations_per_second),
            Figure::P50 => Some(sample.latency_us.p50),
            Figure::P99 => Some(sample.latency_us.p99),
            Figure::ServerCpu => sample.server_cpu_us_per_operation,
            Figure::ClientCpu => Some(sample.client_cpu_us_per_operation),
            Figure::WakeUps => sample.wake_ups_per_operation,
            Figure::SystemCalls => sample.system_calls_per_operation,
            Figure::PageFaults => sample.page_faults_per_operation,
            Figure::Memory => sample.server_rss_bytes.map(|bytes| bytes as f64 / 1e6),
            Figure::Cache => sample.server_cache_bytes.map(|bytes| bytes as f64 / 1e6),
        }
    }
}

#[cfg(test)]
mod tests;
