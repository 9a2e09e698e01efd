//! Counts write stalls and detects periodic ones, which suggest a housekeeping task or a throttle.

use std::time::Duration;

use serde::Serialize;

use super::measure::Measurement;
use super::recorder::Slow;

/// The report marks at most this many stalls, preferring the longest.
const MARKED_MAX: usize = 100;
/// Minimum number of stalls for detecting a period.
const PERIOD_STALLS_MIN: usize = 5;
/// Maximum standard deviation of periodic intervals, relative to their mean.
const PERIOD_SPREAD: f64 = 0.2;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Counts {
    pub over_10ms: usize,
    pub over_100ms: usize,
    pub over_1000ms: usize,
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct Stalls {
    /// Overlapping slow writes count as one stall.
    pub counts: Counts,
    /// The period, if the stalls are periodic.
    pub every_seconds: Option<f64>,
    /// The longest stalls, in chronological order.
    pub marked: Vec<Mark>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Mark {
    /// Seconds since the start.
    pub at: f64,
    /// Duration in seconds.
    pub took: f64,
}

pub fn count(slow: &[Slow]) -> Counts {
    let over = |bound_ms: u64| {
        let bound = Duration::from_millis(bound_ms);
        slow.iter().filter(|slow| slow.took > bound).count()
    };
    Counts {
        over_10ms: over(10),
        over_100ms: over(100),
        over_1000ms: over(1000),
    }
}

/// A write slower than this is a stall in any pattern.
const LONG: Duration = Duration::from_secs(1);

/// Finds stalls among durable writes. Large or concurrent writes and those competing with a
/// checkpoint are expected to be slower, so they count only above `LONG`.
pub fn find<'a>(measurements: impl IntoIterator<Item = &'a Measurement>) -> Stalls {
    let mut slow: Vec<Slow> = Vec::new();
    let durable = measurements
        .into_iter()
        .filter(|one| one.case.pattern.is_durable());
    for measured in durable {
        let least = if is_relevant(measured) {
            Duration::ZERO
        } else {
            LONG
        };
        let all = measured.recorder.slow.iter();
        slow.extend(all.filter(|slow| slow.took > least));
    }
    slow.sort_unstable();
    let stalls = joined(&slow);
    let mut longest = stalls.clone();
    longest.sort_unstable_by_key(|slow| std::cmp::Reverse(slow.took));
    longest.truncate(MARKED_MAX);
    longest.sort_unstable();
    let mark = |slow: Slow| Mark {
        at: slow.at.as_secs_f64(),
        took: slow.took.as_secs_f64(),
    };
    Stalls {
        counts: count(&stalls),
        every_seconds: period(&stalls),
        marked: longest.into_iter().map(mark).collect(),
    }
}

fn is_relevant(measurement: &Measurement) -> bool {
    let case = &measurement.case;
    let is_small = case.block_bytes <= 4096 && case.logs == 1 && case.depth == 1;
    is_small && !case.background
}

/// Merges overlapping operations. `slow` must be sorted by start time.
pub fn joined(slow: &[Slow]) -> Vec<Slow> {
    let mut out: Vec<Slow> = Vec::new();
    for one in slow {
        match out.last_mut() {
            Some(last) if one.at < last.at + last.took => {
                let end = (last.at + last.took).max(one.at + one.took);
                last.took = end - last.at;
            }
            _ => out.push(*one),
        }
    }
    out
}

/// Returns the mean interval in seconds if the stalls are periodic. Back-to-back stalls do not
/// qualify: they just indicate a slow disk.
fn period(stalls: &[Slow]) -> Option<f64> {
    if stalls.len() < PERIOD_STALLS_MIN {
        return None;
    }
    let gaps = stalls
        .windows(2)
        .map(|pair| (pair[1].at - pair[0].at).as_secs_f64());
    let gaps: Vec<f64> = gaps.collect();
    let mean = gaps.iter().sum::<f64>() / gaps.len() as f64;
    let variance = gaps.iter().map(|gap| (gap - mean).powi(2)).sum::<f64>() / gaps.len() as f64;
    let stalled: f64 = stalls.iter().map(|slow| slow.took.as_secs_f64()).sum();
    let share = stalled / (mean * stalls.len() as f64);
    (variance.sqrt() < PERIOD_SPREAD * mean && share < 0.5).then_some(mean)
}

#[cfg(test)]
mod tests;
