//! Due times of operations in an open-loop run.

use std::time::Duration;

const RAMP_PARTS: u32 = 10;

/// Bounds memory use: each step takes 256 KiB on each thread.
const STEPS_MAX: usize = 200;

/// The target rate over the course of a run.
#[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub enum Schedule {
    /// Closed loop: each client sends as soon as it has its previous response.
    #[default]
    Closed,
    /// A constant number of operations per second.
    Rate(f64),
    /// A sequence of rates, each held for an equal time.
    Steps(Vec<f64>),
    /// A linear ramp from the first rate to the second.
    Ramp(f64, f64),
}

impl Schedule {
    /// Due time of operation `number` (zero-based), as an offset from the start.
    pub fn time_of(&self, number: u64, length: Duration) -> Duration {
        let (n, all) = (number as f64, length.as_secs_f64());
        let seconds = match self {
            Schedule::Closed => 0.0,
            Schedule::Rate(rate) => n / rate,
            Schedule::Steps(rates) => {
                let step = all / rates.len() as f64;
                let (mut left, mut at) = (n, 0.0);
                for rate in rates {
                    if left < rate * step {
                        at += left / rate;
                        return Duration::from_secs_f64(at);
                    }
                    left -= rate * step;
                    at += step;
                }
                return length;
            }
            Schedule::Ramp(from, to) => {
                // from * t + (to - from) / (2 * all) * t^2 = n
                let a = (to - from) / (2.0 * all);
                if a.abs() < 1e-9 {
                    n / from
                } else {
                    (-from + (from * from + 4.0 * a * n).max(0.0).sqrt()) / (2.0 * a)
                }
            }
        };
        Duration::from_secs_f64(seconds.clamp(0.0, 1e9))
    }

    pub fn first(&self) -> Option<f64> {
        match self {
            Schedule::Closed => None,
            Schedule::Rate(rate) | Schedule::Ramp(rate, _) => Some(*rate),
            Schedule::Steps(rates) => rates.first().copied(),
        }
    }

    pub fn least(&self) -> Option<f64> {
        match self {
            Schedule::Closed => None,
            Schedule::Rate(rate) => Some(*rate),
            Schedule::Ramp(from, to) => Some(from.min(*to)),
            Schedule::Steps(rates) => rates.iter().copied().reduce(f64::min),
        }
    }

    /// Average rate of each equal-length reporting step. Empty for a constant rate.
    pub fn parts(&self) -> Vec<f64> {
        match self {
            Schedule::Closed | Schedule::Rate(_) => Vec::new(),
            Schedule::Steps(rates) => rates.clone(),
            Schedule::Ramp(from, to) => {
                let middle = |n: u32| (f64::from(n) + 0.5) / f64::from(RAMP_PARTS);
                let parts = (0..RAMP_PARTS).map(|n| from + (to - from) * middle(n));
                parts.collect()
            }
        }
    }

    /// Both loads at once. `None` if they are of different kinds.
    pub fn plus(&self, other: &Schedule) -> Option<Schedule> {
        use Schedule::{Closed, Ramp, Rate, Steps};
        Some(match (self, other) {
            (Closed, Closed) => Closed,
            (Rate(a), Rate(b)) => Rate(a + b),
            (Ramp(a, to_a), Ramp(b, to_b)) => Ramp(a + b, to_a + to_b),
            (Steps(a), Steps(b)) if a.len() == b.len() => {
                Steps(a.iter().zip(b).map(|(a, b)| a + b).collect())
            }
            _ => return None,
        })
    }

    /// Clap value parser for `1000,2000,4000`.
    pub fn steps(text: &str) -> Result<Schedule, String> {
        let item = |item| rate(crate::typed::list_item(item)?);
        let rates: Vec<f64> = text.split(',').map(item).collect::<Result<_, _>>()?;
        if rates.len() > STEPS_MAX {
            return Err(format!("at most {STEPS_MAX} steps"));
        }
        Ok(Schedule::Steps(rates))
    }

    /// Clap value parser for `1000..10000`.
    pub fn ramp(text: &str) -> Result<Schedule, String> {
        let bad = || format!("invalid ramp {text:?}; expected one such as 1000..10000");
        let (from, to) = text.split_once("..").ok_or_else(bad)?;
        Ok(Schedule::Ramp(rate(from)?, rate(to)?))
    }
}

pub fn rate(text: &str) -> Result<f64, String> {
    let rate: f64 = text.trim().parse().unwrap_or(f64::NAN);
    if (1e-3..=1e8).contains(&rate) {
        Ok(rate)
    } else {
        Err(format!(
            "invalid rate {text:?}; expected 0.001 to 100000000 operations a second"
        ))
    }
}

#[cfg(test)]
mod tests;
