//! The rate search: doubles the rate until the objective is missed, bisects, then confirms the
//! result for the full hold time.

use std::time::Duration;

use super::trial::{Limit, Trial};
use crate::objective::Objective;

#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Initial rate in operations per second.
    pub first: f64,
    pub most: f64,
    /// The rate that the user plans for, or 0.
    pub needed: f64,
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
    /// Set if the server may sustain more.
    pub limit: Option<Limit>,
}

/// Rates below this are not tried.
const LEAST: f64 = 1.0;
/// Factor applied to a rate that fails the confirmation run.
const LOWER: f64 = 0.9;
/// Maximum attempts per rate after errors, or when the server was not the limit.
const TRIES: u32 = 2;

impl SearchResult {
    /// The highest sustained rate in operations per second, or 0 if none.
    pub fn rate(&self) -> f64 {
        self.answer().map_or(0.0, |trial| trial.rate)
    }

    /// The trial of that rate. After an early end, it is the best that no later one contradicts.
    pub fn answer(&self) -> Option<&Trial> {
        let stands = |at: &usize| {
            let is_higher = |later: &(Trial, bool)| later.0.rate > self.steps[*at].0.rate;
            self.steps[*at].1 && self.steps[at + 1..].iter().all(is_higher)
        };
        let is_cut = self.limit == Some(Limit::EarlyEnd);
        let best = (0..self.steps.len()).rfind(stands).filter(|_| is_cut);
        self.found.or(best).map(|at| &self.steps[at].0)
    }

    /// The last trial of the lowest rate that failed above the answer.
    pub fn ceiling(&self) -> Option<&Trial> {
        let trials = self.steps.iter().rev().filter(|(_, is_met)| !is_met);
        let above = trials.map(|it| &it.0).filter(|it| it.rate > self.rate());
        above.min_by(|a, b| a.rate.total_cmp(&b.rate))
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
            let trial = load.hold(rate, span).await?;
            if is_over() {
                // Discard an interrupted trial.
                return Ok(false);
            }
            let is_met = trial.meets(objective);
            // One election or one pause of the generator must not cap the whole search.
            let had_errors = trial.errors() > 0 && !trial.fell_behind();
            let is_in_doubt = had_errors || trial.limit(objective).is_some();
            self.steps.push((trial, is_met));
            if is_met || !is_in_doubt || left == 0 {
                return Ok(is_met);
            }
        }
        Ok(false)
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
        } else if met < plan.needed && plan.needed < unmet {
            plan.needed
        } else if unmet <= met * (1.0 + plan.near) {
            break;
        } else {
            // Geometric mean, since rates span orders of magnitude.
            (met * unmet).sqrt()
        };
    }
    let (mut rate, mut failures) = (met, 0);
    while rate >= LEAST && !is_over() {
        let tried = searched.attempt(load, objective, rate, plan.hold, &is_over);
        if tried.await? {
            searched.found = Some(searched.steps.len() - 1);
            break;
        }
        // Ever larger steps end a hopeless search, but must not skip the rate in question.
        let floor = if rate > plan.needed { plan.needed } else { 0.0 };
        rate = (rate * LOWER.powi(1 + failures / 3)).max(floor);
        failures += 1;
    }
    searched.limit = match searched.ceiling() {
        _ if searched.found.is_none() && is_over() => Some(Limit::EarlyEnd),
        Some(failed) => failed.limit(objective),
        None => Some(Limit::MaxRate),
    };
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
