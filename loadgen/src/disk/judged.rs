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
        let tail = results.tail(&[Pattern::Etcd, results.server_log()]);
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
    /// if inconclusive: one bad metric that is beyond doubt is enough to fail a disk, but a run
    /// that was cut short cannot pass it with metrics missing.
    pub fn class(&self) -> Option<Class> {
        if self.is_below(Class::Small) {
            return Some(Class::Unfit);
        }
        let judged = self.etcd.iter().chain(&self.stoa);
        let class = judged.map(|judgement| judgement.class).min()?;
        let is_cut = self.results.is_partial || self.results.is_late;
        (class > Class::Unfit && (!is_cut || self.has_all())).then_some(class)
    }

    /// Whether the disk is of class `least` or better. `None` if inconclusive.
    pub fn meets(&self, least: Class) -> Option<bool> {
        match self.class() {
            Some(class) if class >= least => Some(true),
            _ => self.is_below(least).then_some(false),
        }
    }

    fn is_below(&self, class: Class) -> bool {
        let is_unfit = |finding: &Finding| finding.gravity == Severity::Unfit;
        let mut judged = self.etcd.iter().chain(&self.stoa);
        self.findings.iter().any(is_unfit) || judged.any(|one| one.is_below(class))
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
                format!(
                    "{weakest}; judged without the metrics that could not be measured ({missing})"
                )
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
        let judged = self.etcd.iter().map(|one| ("etcd", one));
        let judged = judged.chain(self.stoa.iter().map(|one| ("Stoa", one)));
        let numbers = judged.flat_map(|(server, one)| one.numbers.iter().map(move |n| (server, n)));
        let weakest = numbers.min_by_key(|(_, number)| (number.class, number.doubt.is_some()));
        let weakest = weakest.filter(|(_, n)| n.class == Class::Unfit || self.class().is_some());
        let Some((server, number)) = weakest else {
            return "too little was measured for a verdict; give a longer --duration".to_owned();
        };
        let (what, measured, unit) = (number.what, number.measured, number.unit);
        let Some((next, needed)) = number.missed() else {
            return format!(
                "every metric meets its threshold, such as {what} ({server}) with {measured:.0} \
                 {unit}"
            );
        };
        let bound = if number.is_limit {
            "at most"
        } else {
            "at least"
        };
        let doubt = number
            .doubt
            .map(|doubt| format!(", but {}", doubt.remedy()));
        format!(
            "{what} ({server}) is {measured:.1} {unit}, and {} cluster needs {bound} \
             {needed:.0}{}",
            next.with_article(),
            doubt.unwrap_or_default()
        )
    }
}
