//! Service level objectives such as `p99<10ms,errors=0`.

use std::time::Duration;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use crate::judge::{Judge, Verdict};
use crate::measured::{self, Errors};
use crate::span;

const HELP: &str = "expected an objective such as \"p99<10ms,errors=0\": p50, p90, p99, p999 or \
                    max below a duration, errors=0 or errors<1%";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Limit {
    Latency(f64, Duration),
    /// Maximum fraction of failed operations.
    Errors(f64),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Objective {
    text: String,
    /// One for each part of the text.
    limits: Vec<Limit>,
}

impl Objective {
    pub fn parse(text: &str) -> Result<Objective, String> {
        let plain = text.to_lowercase().replace(char::is_whitespace, "");
        let limits: Option<Vec<Limit>> = plain.split(',').map(limit).collect();
        Ok(Objective {
            text: text.to_owned(),
            limits: limits.ok_or(HELP)?,
        })
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    /// The verdict on each limit, with its text as it was typed. Unless errors have a limit of
    /// their own, a failed operation counts as too slow.
    pub fn verdicts(
        &self,
        judge: Judge<'_>,
        latencies: &Histogram<u64>,
        errors: &Errors,
    ) -> Vec<(Verdict, &str)> {
        let (failed, timeouts) = (measured::errors_total(errors), measured::timeouts(errors));
        let limits_errors = self.limits.iter().any(|it| matches!(it, Limit::Errors(_)));
        let samples = (latencies, if limits_errors { 0 } else { failed });
        let all = (latencies.len() + failed) as f64;
        let verdicts = self.limits.iter().map(|limit| match *limit {
            Limit::Latency(quantile, most) => judge.percentile(samples, quantile, most),
            Limit::Errors(most) => judge.failures(failed, timeouts, (all * most) as u64),
        });
        verdicts.zip(self.text.split(',').map(str::trim)).collect()
    }

    /// The fewest operations that test every percentile: 100 for a p99.
    pub fn samples_min(&self) -> u64 {
        let needs = self.latencies().map(|it| measured::samples_min(it.0));
        needs.max().unwrap_or(1)
    }

    /// The quantile and the duration of each limit on latency.
    pub fn latencies(&self) -> impl Iterator<Item = (f64, Duration)> {
        self.limits.iter().filter_map(|limit| match *limit {
            Limit::Latency(quantile, most) => Some((quantile, most)),
            Limit::Errors(_) => None,
        })
    }
}

impl TryFrom<String> for Objective {
    type Error = String;

    fn try_from(text: String) -> Result<Objective, String> {
        Objective::parse(&text)
    }
}

impl From<Objective> for String {
    fn from(objective: Objective) -> String {
        objective.text
    }
}

fn limit(part: &str) -> Option<Limit> {
    if let Some(errors) = part.strip_prefix("errors") {
        let number = errors.trim_start_matches(['=', '<']);
        if number.len() == errors.len() {
            return None;
        }
        let part: f64 = match number.strip_suffix('%') {
            Some(percent) => percent.parse::<f64>().ok()? / 100.0,
            None => number.parse().ok().filter(|n: &f64| *n == 0.0)?,
        };
        return (0.0..1.0).contains(&part).then_some(Limit::Errors(part));
    }
    let (name, most) = part.split_once('<')?;
    let quantile = match name {
        "p50" => 0.5,
        "p90" => 0.9,
        "p99" => 0.99,
        "p999" | "p99.9" => 0.999,
        "max" => 1.0,
        _ => return None,
    };
    Some(Limit::Latency(quantile, span::parse(most).ok()?))
}

#[cfg(test)]
mod tests;
