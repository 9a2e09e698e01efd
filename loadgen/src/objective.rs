//! Service level objectives such as `p99<10ms,errors=0`.

use std::time::Duration;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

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

    /// The limits that these successes and `errors` miss, as they were typed. Unless errors have a
    /// limit of their own, a failed operation counts as too slow.
    pub fn missed(&self, latencies: &Histogram<u64>, errors: u64) -> Vec<&str> {
        let (good, all) = (latencies.len() as f64, (latencies.len() + errors) as f64);
        let limits_errors = self.limits.iter().any(|it| matches!(it, Limit::Errors(_)));
        let is_met = |limit: Limit| match limit {
            _ if latencies.is_empty() => false,
            Limit::Latency(quantile, most) => {
                let quantile = quantile * if limits_errors { 1.0 } else { all / good };
                quantile <= 1.0
                    && Duration::from_nanos(latencies.value_at_quantile(quantile)) < most
            }
            Limit::Errors(most) => errors as f64 / all <= most,
        };
        let limits = self.text.split(',').zip(&self.limits);
        limits
            .filter(|(_, limit)| !is_met(**limit))
            .map(|(text, _)| text.trim())
            .collect()
    }

    /// The fewest operations that test every percentile: 100 for a p99.
    pub fn samples_min(&self) -> u64 {
        let needs = |limit: &Limit| match limit {
            Limit::Latency(quantile @ ..1.0, _) => (1.0 / (1.0 - quantile)).round() as u64,
            _ => 1,
        };
        self.limits.iter().map(needs).max().unwrap_or(1)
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
