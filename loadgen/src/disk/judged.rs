//! One disk's measurements and the conclusions drawn from them, as input to the report.

use super::advice::{self, Advice};
use super::case::{Pattern, Server};
use super::findings::{self, Finding, Severity};
use super::results::Results;
use super::stalls::{self, Stalls};
use super::timeouts::{self, Timeouts};
use super::verdict::{self, Class, Judgement, metric_label};
use crate::report::number::plain;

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
        let stalls = stalls::find(&results.rounds);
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

    /// The measured servers, by name.
    pub fn servers(&self) -> impl Iterator<Item = (&'static str, &Judgement)> {
        let etcd = self.etcd.iter().map(|one| ("etcd", one));
        etcd.chain(self.stoa.iter().map(|one| ("Stoa", one)))
    }

    /// The lowest class among the chosen servers, or unfit if acknowledged writes may be lost.
    /// `None` if inconclusive.
    pub fn class(&self) -> Option<Class> {
        if self.is_below(Class::Small) {
            return Some(Class::Unfit);
        }
        let [etcd, stoa] = [&self.etcd, &self.stoa].map(|one| one.as_ref()?.proven_class());
        match self.results.server {
            _ if self.durability_finding().is_some() => None,
            Server::Both => etcd.min(stoa),
            Server::Etcd => etcd,
            Server::Stoa => stoa,
        }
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
        self.findings.iter().any(is_unfit) || self.servers().any(|(_, one)| one.is_below(class))
    }

    /// Whether only metrics that are in doubt keep the disk from a higher class.
    pub fn may_be_better(&self) -> bool {
        let numbers = self.servers().flat_map(|(_, one)| &one.numbers);
        let next = numbers.filter_map(|number| Some(number.missed()?.0)).min();
        next.is_some_and(|next| !self.is_below(next))
    }

    /// The gravest finding that keeps the disk from passing at any speed.
    pub fn durability_finding(&self) -> Option<&Finding> {
        let is_open = !self.results.has_passed_power_cut && !self.is_below(Class::Small);
        let mut findings = self.findings.iter();
        findings.find(|one| one.gravity == Severity::Unfit || is_open && one.needs_power_cut())
    }

    /// Describes what limits the class, or why there is none.
    pub fn reason(&self) -> String {
        if let Some(finding) = self.durability_finding() {
            return finding.text.clone();
        }
        let servers = self.servers();
        let numbers = servers.flat_map(|(name, one)| one.numbers.iter().map(move |n| (name, n)));
        let weakest = numbers.min_by_key(|(_, number)| (number.class, number.doubt.is_some()));
        let weakest = weakest.filter(|(_, n)| n.class == Class::Unfit || self.class().is_some());
        let Some((server, number)) = weakest else {
            return format!("too little was measured for a verdict; {}", self.gap());
        };
        let Some((next, needed)) = number.missed() else {
            return "every metric meets its threshold".to_owned();
        };
        let unit = format!(" {}", number.unit).replace(" 1/s", "/s");
        let doubt = number.doubt.map(|one| format!(", but {}", one.remedy()));
        format!(
            "{} ({server}) is {}{unit}, and {next} needs at {} {}{unit}{}",
            metric_label(number.what),
            plain(number.measured),
            if number.is_limit { "most" } else { "least" },
            plain(needed),
            doubt.unwrap_or_default()
        )
    }

    fn gap(&self) -> String {
        let mut numbers = self.servers().flat_map(|(_, one)| &one.numbers);
        let is_short = self.results.is_late || numbers.any(|number| number.lacks_samples());
        match self.results.failures.last() {
            _ if self.results.is_partial => "the run was stopped".to_owned(),
            Some(failure) if !is_short => format!("{}: {}", failure.case, failure.why),
            _ => "give a longer --duration".to_owned(),
        }
    }
}
