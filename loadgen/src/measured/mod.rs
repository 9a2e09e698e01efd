//! Latency histograms and error counters shared by `bench`, `capacity` and `kubernetes`.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use serde_json::{Value, json};

use crate::client::Status;

/// One hour. Longer latencies are clamped to this.
pub const LONGEST_NS: u64 = 3600 * 1_000_000_000;

/// Creates a histogram from 1 ns to one hour with three significant digits.
pub fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LONGEST_NS, 3).expect("valid bounds")
}

/// Converts to nanoseconds, clamped to the histogram's range.
pub fn nanos(span: Duration) -> u64 {
    let nanos = u64::try_from(span.as_nanos()).unwrap_or(LONGEST_NS);
    nanos.clamp(1, LONGEST_NS)
}

pub fn note(histogram: &mut Histogram<u64>, latency: Duration) {
    histogram.saturating_record(nanos(latency));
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

pub fn errors_total(errors: &Errors) -> u64 {
    errors.values().map(|(count, _)| count).sum()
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
