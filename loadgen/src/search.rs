//! Finds the largest load that meets an objective: a rate, or a number of nodes.
//!
//! It doubles the size until a trial fails, and bisects. Then both bounds are confirmed by trials
//! of full length: the answer has to pass one, and the size above it has to fail again. If either
//! does not, the search goes on. The caller runs the trials that [`Search::next`] asks for.

use crate::judge::{Doubt, Verdict};

#[derive(Clone, Copy, Debug, Default)]
pub struct Plan {
    pub first: f64,
    /// No size below `least` or above `most` is tried.
    pub least: f64,
    pub most: f64,
    /// A size that is tried if it lies between the bounds, or 0.
    pub needed: f64,
    /// Relative gap between the bounds at which bisection stops.
    pub near: f64,
    /// Whether sizes are whole numbers.
    pub is_count: bool,
    /// Whether there are short trials besides those of full length.
    pub has_short: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Attempt {
    pub size: f64,
    pub is_full: bool,
}

pub struct Step<T> {
    pub attempt: Attempt,
    pub verdict: Verdict,
    pub trial: T,
}

pub struct Search<T> {
    plan: Plan,
    /// In order.
    pub steps: Vec<Step<T>>,
}

impl<T> Search<T> {
    pub fn new(plan: Plan) -> Search<T> {
        let steps = Vec::new();
        Search { plan, steps }
    }

    /// The trial to run now, or `None` if the search is complete.
    pub fn next(&self) -> Option<Attempt> {
        let (plan, met) = (self.plan, self.size());
        let attempt = |size, is_full: bool| {
            let is_full = is_full || !plan.has_short;
            Attempt { size, is_full }
        };
        let is_held = self.answer().is_none_or(|it| it.attempt.is_full);
        let hold = (!is_held).then_some(attempt(met, true));
        let Some(ceiling) = self.ceiling().map(|it| it.attempt) else {
            let size = plan.first.max(2.0 * met).min(plan.most);
            return (size > met).then_some(attempt(size, false)).or(hold);
        };
        // It would be a waste to bisect below one pause.
        if self.failures().count() == 1 {
            return Some(ceiling);
        }
        let (unmet, failed_holds) = (ceiling.size, self.failed_holds());
        let is_between = |size: &f64| met < *size && *size < unmet && *size >= plan.least;
        let size = match failed_holds {
            // The geometric mean, since sizes span orders of magnitude.
            _ if met > 0.0 => (met * unmet).sqrt(),
            0 => unmet / 2.0,
            // What passed a short trial is usually near the limit. If not, the steps grow.
            _ => {
                unmet
                    / (1.0 + plan.near)
                        .powf(f64::exp2(failed_holds as f64 - 1.0))
                        .min(2.0)
            }
        };
        let size = if plan.is_count { size.round() } else { size };
        let size = (unmet > met * (1.0 + plan.near) + 1e-6).then_some(size);
        // The needed size is not skipped, and is no reason to skip larger ones.
        let needed = Some(plan.needed).filter(|needed| met > 0.0 || Some(*needed) > size);
        let between = needed.into_iter().chain(size).find(is_between);
        let times = self
            .failures()
            .filter(|it| it.attempt.size == unmet)
            .count();
        let confirm = (times < 2 || !ceiling.is_full).then_some(attempt(unmet, true));
        between
            .map(|size| attempt(size, failed_holds > 0))
            .or(hold)
            .or(confirm)
    }

    pub fn add(&mut self, attempt: Attempt, verdict: Verdict, trial: T) {
        self.steps.push(Step {
            attempt,
            verdict,
            trial,
        });
    }

    /// The largest size that passed below the ceiling. Once the search is complete, that was in a
    /// trial of full length.
    pub fn answer(&self) -> Option<&Step<T>> {
        let unmet = self.ceiling().map_or(f64::MAX, |it| it.attempt.size);
        let trusts_short = self.failed_holds() == 0;
        let counts = |it: Attempt| it.size < unmet && (it.is_full || trusts_short);
        let passes = self.passes().filter(|it| counts(it.attempt));
        passes.max_by(|a, b| a.attempt.size.total_cmp(&b.attempt.size))
    }

    /// The answer's size, or 0.
    pub fn size(&self) -> f64 {
        self.answer().map_or(0.0, |it| it.attempt.size)
    }

    /// The last trial of the smallest size that failed.
    pub fn ceiling(&self) -> Option<&Step<T>> {
        self.failures()
            .max_by(|a, b| b.attempt.size.total_cmp(&a.attempt.size))
    }

    /// Why the server may hold more than the answer, if so.
    pub fn limit(&self) -> Option<Doubt> {
        match self.ceiling() {
            _ if self.next().is_some() => Some(Doubt::EarlyEnd),
            // Outliers that come again are none.
            Some(failed) => failed.verdict.doubt().filter(|it| *it != Doubt::Outliers),
            None => Some(Doubt::MaxRate),
        }
    }

    /// The verdict on a load of `size`.
    pub fn verdict(&self, size: f64) -> Verdict {
        match self.answer().filter(|it| it.attempt.size >= size) {
            Some(answer) if answer.attempt.is_full => answer.verdict,
            _ => self.limit().map_or(Verdict::Missed, Verdict::Inconclusive),
        }
    }

    fn passes(&self) -> impl Iterator<Item = &Step<T>> {
        self.steps.iter().filter(|it| it.verdict.is_within())
    }

    /// The failed trials that were not refuted by a later pass, as large and as long.
    fn failures(&self) -> impl Iterator<Item = &Step<T>> {
        let stands = |(at, step): &(usize, &Step<T>)| {
            let Attempt { size, is_full } = step.attempt;
            let mut later = self.steps[*at..].iter().filter(|it| it.verdict.is_within());
            !later.any(|it| it.attempt.size >= size && it.attempt.is_full >= is_full)
        };
        self.steps.iter().enumerate().filter(stands).map(|it| it.1)
    }

    /// The failures at a size that a short trial had reached. After one, short trials show nothing.
    fn failed_holds(&self) -> usize {
        let reached = self
            .passes()
            .fold(0.0, |most, it| it.attempt.size.max(most));
        self.failures()
            .filter(|it| it.attempt.size <= reached)
            .count()
    }
}

#[cfg(test)]
mod tests;
