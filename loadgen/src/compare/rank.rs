//! Decides which of two figures is ahead, as far as their runs support that.

use crate::report::number::Unit;

pub struct Figure {
    /// The table that it belongs to.
    pub group: String,
    pub name: String,
    pub unit: Unit,
    pub value: f64,
    pub higher_is_better: bool,
    pub is_estimate: bool,
    /// Its row and column, if it is part of a heat map.
    pub cell: Option<[String; 2]>,
    pub evidence: Evidence,
}

#[derive(Clone, Default)]
pub struct Evidence {
    /// Describes the work behind the figure. Only equal work is ranked.
    pub load: String,
    /// Why the truth may be worse than the figure.
    pub cannot_win: Option<&'static str>,
    /// Why it may be better.
    pub cannot_lose: Option<&'static str>,
    /// Doubts of a known reach: why the truth may be better, and the best that it may be.
    pub may_reach: Vec<(&'static str, f64)>,
    /// The results of repeated rounds, or the ends of the range that a search has left.
    pub rounds: Vec<f64>,
}

impl Evidence {
    pub fn flattered(&mut self, is_so: bool, why: &'static str) {
        self.cannot_win = self.cannot_win.or(is_so.then_some(why));
    }

    pub fn held_back(&mut self, is_so: bool, why: &'static str) {
        self.cannot_lose = self.cannot_lose.or(is_so.then_some(why));
    }

    pub fn void(&mut self, is_so: bool, why: &'static str) {
        self.flattered(is_so, why);
        self.held_back(is_so, why);
    }
}

impl Figure {
    /// Notes that, for the reason `why`, the truth may be better by up to a `factor`.
    pub fn held_back_by(&mut self, factor: f64, why: &'static str) {
        let best = match self.higher_is_better {
            true => self.value * factor,
            false => self.value / factor,
        };
        self.evidence.may_reach.push((why, best));
    }
}

/// `A`, `B` or `same`, or why the figures are not ranked.
pub fn winner(a: &Figure, b: &Figure, within: u32) -> Result<&'static str, &'static str> {
    // A faster server is planned a larger store.
    if a.is_estimate || b.is_estimate {
        return Err("estimate");
    }
    if a.evidence.load != b.evidence.load {
        return Err("different loads");
    }
    let (name, ahead, behind) = match (b.value > a.value) == a.higher_is_better {
        true => ("B", &b.evidence, &a.evidence),
        false => ("A", &a.evidence, &b.evidence),
    };
    if let Some(why) = ahead.cannot_win.or(behind.cannot_lose) {
        return Err(why);
    }
    let is_near =
        |x: f64, y: f64| (x - y).abs() <= x.abs().min(y.abs()) * f64::from(within) / 100.0;
    let leading = if name == "A" { a.value } else { b.value };
    let catches_up = |best: f64| (best > leading) == a.higher_is_better || is_near(best, leading);
    if let Some((why, _)) = behind.may_reach.iter().find(|it| catches_up(it.1)) {
        return Err(why);
    }
    if is_near(a.value, b.value) {
        let doubt = ahead.cannot_lose.or(behind.cannot_win);
        let doubt = doubt.or(ahead.may_reach.first().map(|it| it.0));
        return doubt.map_or(Ok("same"), Err);
    }
    let beats_all = |x: &f64| behind.rounds.iter().all(|y| (x > y) == a.higher_is_better);
    let is_clear = ahead.rounds.iter().all(beats_all);
    is_clear.then_some(name).ok_or("ranges overlap")
}
