//! One disk's measurements and the conclusions drawn from them, as input to the report.

use super::advice::{self, Advice};
use super::case::Pattern;
use super::findings::{self, Finding, Severity};
use super::results::Results;
use super::stalls::{self, Stalls};
use super::timeouts::{self, Timeouts};
use super::verdict::{self, Class, Judgement};

#[derive(Debug)]
pub struct Judged {
    pub results: Results,
    pub etcd: Option<Judgement>,
    pub stoa: Option<Judgement>,
    pub findings: Vec<Finding>,
    pub stalls: Stalls,
    pub timeouts: Option<Timeouts>,
    pub advice: Option<Advice>,
}

impl Judged {
    pub fn new(results: Results) -> Judged {
        let stalls = stalls::find(results.measurements.iter().chain(&results.again));
        let tail = results.tail(&[Pattern::Etcd, Pattern::Wal]);
        let timeouts = tail.map(|(p999, longest)| timeouts::derive(p999, longest));
        Judged {
            etcd: verdict::by_etcd(&results),
            stoa: verdict::by_stoa(&results),
            findings: findings::find(&results, &stalls),
            timeouts,
            advice: advice::advise(&results, timeouts),
            stalls,
            results,
        }
    }

    /// The lower of the etcd and Stoa classes, or unfit if acknowledged writes may be lost. `None`
    /// if inconclusive: one bad metric is enough to fail a disk, but an interrupted run cannot pass
    /// it with metrics missing.
    pub fn class(&self) -> Option<Class> {
        let is_unfit = |finding: &Finding| finding.gravity == Severity::Unfit;
        if self.findings.iter().any(is_unfit) {
            return Some(Class::Unfit);
        }
        let judged = self.etcd.iter().chain(&self.stoa);
        let class = judged.map(|judgement| judgement.class).min()?;
        let is_known = class == Class::Unfit || !self.results.is_partial || self.has_all();
        is_known.then_some(class)
    }

    fn has_all(&self) -> bool {
        let has_all = |judgement: &Judgement| judgement.missing.is_empty();
        self.etcd.as_ref().is_some_and(has_all) && self.stoa.as_ref().is_some_and(has_all)
    }

    /// Describes what limits the class and which metrics are missing.
    pub fn reason(&self) -> String {
        let weakest = self.weakest();
        match self.class() {
            Some(_) if !self.has_all() => {
                let judged = self.etcd.iter().chain(&self.stoa);
                let missing: Vec<&str> = judged.flat_map(|one| one.missing.clone()).collect();
                let missing = missing.join(", ");
                format!("{weakest}; judged without what could not be measured here ({missing})")
            }
            _ => weakest,
        }
    }

    fn weakest(&self) -> String {
        let loss = self
            .findings
            .iter()
            .find(|finding| finding.gravity == Severity::Unfit);
        if let Some(finding) = loss {
            return finding.text.clone();
        }
        if self.class().is_none() {
            return "too little was measured for a verdict".to_owned();
        }
        let judged = self.etcd.iter().map(|one| ("etcd", one));
        let judged = judged.chain(self.stoa.iter().map(|one| ("Stoa", one)));
        let numbers = judged.flat_map(|(server, one)| one.numbers.iter().map(move |n| (server, n)));
        let Some((server, number)) = numbers.min_by_key(|(_, number)| number.class) else {
            return "too little was measured for a verdict".to_owned();
        };
        let (what, measured, unit) = (number.what, number.measured, number.unit);
        let better = [Class::Small, Class::Medium, Class::Large, Class::Xlarge];
        let next = better
            .iter()
            .zip(number.needed)
            .find(|(class, _)| **class > number.class);
        let Some((next, needed)) = next else {
            return format!(
                "every number is good enough for one, such as {what} ({server}) with \
                 {measured:.0} {unit}"
            );
        };
        let bound = if number.is_limit {
            "at most"
        } else {
            "at least"
        };
        format!(
            "{what} ({server}) is {measured:.1} {unit}, and {} cluster needs {bound} \
             {needed:.0}",
            next.with_article()
        )
    }
}
