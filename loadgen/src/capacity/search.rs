//! The rate search: doubles the rate until the objective is missed, bisects, then confirms the
//! result for the full hold time.

use std::time::Duration;

use super::trial::Trial;
use crate::objective::Objective;

#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Initial rate in operations per second.
    pub first: f64,
    pub most: f64,
    /// Relative gap between the passing and failing rates at which bisection stops.
    pub near: f64,
    pub trial: Duration,
    pub hold: Duration,
}

#[derive(Clone, Debug, Default)]
pub struct SearchResult {
    /// Every trial in order, and whether it met the objective.
    pub steps: Vec<(Trial, bool)>,
    /// Index into `steps` of the highest rate sustained for the full hold time.
    pub found: Option<usize>,
}

/// Rates below this are not tried.
const LEAST: f64 = 1.0;
/// Factor applied to a rate that fails the confirmation run.
const LOWER: f64 = 0.9;
/// Maximum attempts per rate when the generator itself lags.
const TRIES: u32 = 2;

impl SearchResult {
    /// The highest sustained rate in operations per second, or 0 if none.
    pub fn rate(&self) -> f64 {
        self.answer().map_or(0.0, |held| held.rate)
    }

    pub fn answer(&self) -> Option<&Trial> {
        self.found.map(|at| &self.steps[at].0)
    }

    async fn attempt(
        &mut self,
        load: &mut impl Load,
        objective: &Objective,
        rate: f64,
        span: Duration,
        is_over: &impl Fn() -> bool,
    ) -> Result<bool, String> {
        for left in (0..TRIES).rev() {
            let held = load.hold(rate, span).await?;
            if is_over() {
                // Discard an interrupted trial.
                return Ok(false);
            }
            let is_met = held.meets(objective);
            let was_late = held.is_late();
            self.steps.push((held, is_met));
            // Retry only if the generator's own lag may have caused the failure.
            if is_met || !was_late || left == 0 {
                return Ok(is_met);
            }
        }
        Ok(false)
    }

    /// Whether the generator may have capped the result: it was saturated at the final rate or at
    /// the lowest failing rate above it.
    pub fn is_client_bound(&self) -> bool {
        let unmet = self.steps.iter().filter(|(_, is_met)| !is_met);
        let above = unmet.map(|(held, _)| held).filter(|h| h.rate > self.rate());
        // For a retried rate, use the last attempt.
        let lowest = above.reduce(|low, held| if held.rate <= low.rate { held } else { low });
        self.answer()
            .into_iter()
            .chain(lowest)
            .any(Trial::is_client_bound)
    }
}

pub async fn search(
    load: &mut impl Load,
    objective: &Objective,
    plan: Plan,
    is_over: impl Fn() -> bool,
) -> Result<SearchResult, String> {
    let mut searched = SearchResult::default();
    let (mut met, mut unmet) = (0.0_f64, f64::INFINITY);
    let mut rate = plan.first.min(plan.most);
    while rate >= LEAST && !is_over() {
        let tried = searched.attempt(load, objective, rate, plan.trial, &is_over);
        if tried.await? {
            met = rate;
        } else {
            unmet = rate;
        }
        rate = if met == 0.0 {
            rate / 2.0
        } else if unmet.is_infinite() {
            if met >= plan.most {
                break;
            }
            (met * 2.0).min(plan.most)
        } else if unmet <= met * (1.0 + plan.near) {
            break;
        } else {
            // Geometric mean, since rates span orders of magnitude.
            (met * unmet).sqrt()
        };
    }
    let mut rate = met;
    while rate >= LEAST && !is_over() {
        let tried = searched.attempt(load, objective, rate, plan.hold, &is_over);
        if tried.await? {
            searched.found = Some(searched.steps.len() - 1);
            break;
        }
        rate *= LOWER;
    }
    Ok(searched)
}

pub trait Load {
    /// Runs at `rate` operations per second for `span`, or until interrupted.
    ///
    /// # Errors
    /// The load cannot run at all. Failed operations are reported in the result instead.
    fn hold(&mut self, rate: f64, span: Duration) -> impl Future<Output = Result<Trial, String>>;
}

#[cfg(test)]
mod tests;
