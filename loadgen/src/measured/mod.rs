//! Latency histograms and error counters shared by `bench`, `capacity` and `kubernetes`.

mod latencies;

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

pub use latencies::{LONGEST_NS, Latencies, histogram};

use crate::client::Status;

/// Converts to nanoseconds, clamped to the histogram's range.
pub fn nanos(span: Duration) -> u64 {
    let nanos = u64::try_from(span.as_nanos()).unwrap_or(LONGEST_NS);
    nanos.clamp(1, LONGEST_NS)
}

pub fn note(histogram: &mut Histogram<u64>, latency: Duration) {
    histogram.saturating_record(nanos(latency));
}

/// The fewest samples that have a percentile: 100 for a p99, and 1 for the maximum.
pub fn samples_min(quantile: f64) -> u64 {
    match quantile {
        ..1.0 => (1.0 / (1.0 - quantile)).round() as u64,
        _ => 1,
    }
}

pub fn sum<'a>(all: impl IntoIterator<Item = &'a Histogram<u64>>) -> Histogram<u64> {
    let mut sum = histogram();
    for one in all {
        // Their bounds are the same, so this cannot fail.
        let _ = sum.add(one);
    }
    sum
}

/// Count and last message of failed calls, by status code name.
pub type Errors = BTreeMap<&'static str, (u64, String)>;

pub fn failed(errors: &mut Errors, status: &Status) {
    let (count, last) = errors.entry(status.name()).or_default();
    *count += 1;
    last.clone_from(&status.message);
}

pub fn add_errors(errors: &mut Errors, more: &Errors) {
    for (name, (count, last)) in more {
        let sum = errors.entry(name).or_default();
        *sum = (sum.0 + count, last.clone());
    }
}

/// Deserializes [`Errors`].
pub fn read_errors<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Errors, D::Error> {
    let known = |(name, error): (String, _)| {
        // gRPC has 17 codes, and all others share one name.
        let mut names = (0..=17).map(|code| Status::new(code, "").name());
        let unknown = || serde::de::Error::custom(format!("unknown status code {name:?}"));
        Ok((
            names.find(|known| *known == name).ok_or_else(unknown)?,
            error,
        ))
    };
    BTreeMap::deserialize(deserializer)?
        .into_iter()
        .map(known)
        .collect()
}

pub fn errors_total(errors: &Errors) -> u64 {
    errors.values().map(|(count, _)| count).sum()
}

/// The calls that failed for being too slow.
pub fn timeouts(errors: &Errors) -> u64 {
    errors.get("DEADLINE_EXCEEDED").map_or(0, |of| of.0)
}

pub fn errors_json(errors: &Errors) -> Value {
    let error = |(name, (count, last)): (&&str, &(u64, String))| {
        let error = json!({ "count": count, "last_message": last });
        ((*name).to_owned(), error)
    };
    Value::Object(errors.iter().map(error).collect())
}

#[cfg(test)]
mod tests;
