//! One disk's measurements and the conclusions drawn from them, as input to the report.

use super::advice::{self, Advice};
use super::case::{Pattern, Server};
use super::findings::{self, Finding, Severity};
use super::results::Results;
use super::stalls::{self, Stalls};
use super::timeouts::{self, Timeouts};
use super::verdict::{self, Class, Judgement, Number, metric_label};
use crate::judge::{Doubt, Verdict};
use crate::report::number::count;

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

    /// Every metric with its server, those first that allow the fewest nodes.
    pub fn numbers(&self) -> Vec<(&'static str, &Number)> {
        let all = self.servers();
        let all = all.flat_map(|(name, one)| one.numbers.iter().map(move |it| (name, it)));
        let mut all = Vec::from_iter(all);
        all.sort_by_key(|(_, number)| (number.nodes, number.doubt.is_some()));
        all
    }

    /// The fewest nodes among the chosen servers, or 0 if acknowledged writes may be lost. `None`
    /// if inconclusive.
    pub fn nodes(&self) -> Option<u32> {
        let [etcd, stoa] = [&self.etcd, &self.stoa].map(|one| one.as_ref()?.proven_nodes());
        match self.results.server {
            _ if self.is_below(1) => Some(0),
            _ if self.durability_finding().is_some() => None,
            Server::Both => etcd.min(stoa),
            Server::Etcd => etcd,
            Server::Stoa => stoa,
        }
    }

    pub fn class(&self) -> Option<Class> {
        self.nodes().map(Class::of)
    }

    /// Whether the disk is fit for `least` nodes, which is one of the sizes that it was rated for.
    pub fn verdict(&self, least: u32) -> Verdict {
        match self.nodes() {
            Some(nodes) if nodes >= least => Verdict::Met,
            _ if self.is_below(least) => Verdict::Missed,
            _ => Verdict::Inconclusive(Doubt::Incomplete),
        }
    }

    fn is_below(&self, nodes: u32) -> bool {
        let is_unfit = |finding: &Finding| finding.gravity == Severity::Unfit;
        self.findings.iter().any(is_unfit) || self.servers().any(|(_, one)| one.is_below(nodes))
    }

    /// Whether only metrics that are in doubt keep the disk from a larger cluster.
    pub fn may_be_better(&self) -> bool {
        matches!(self.numbers()[..], [(_, weakest), ..] if weakest.doubt.is_some())
    }

    /// The gravest finding that keeps the disk from passing at any speed.
    pub fn durability_finding(&self) -> Option<&Finding> {
        let is_open = !self.results.has_passed_power_cut && !self.is_below(1);
        let mut findings = self.findings.iter();
        findings.find(|one| one.gravity == Severity::Unfit || is_open && one.needs_power_cut())
    }

    /// Describes what limits the class, or why there is none.
    pub fn reason(&self) -> String {
        if let Some(finding) = self.durability_finding() {
            return finding.text.clone();
        }
        let weakest = self.numbers().first().copied();
        let weakest = weakest.filter(|(_, n)| n.class == Class::Unfit || self.class().is_some());
        let Some((server, number)) = weakest else {
            return format!("too little was measured for a verdict; {}", self.gap());
        };
        let Some((next, needed)) = number.missed else {
            return "every metric meets its threshold".to_owned();
        };
        let doubt = number.doubt.map(|one| format!(", but {}", one.remedy()));
        format!(
            "{} ({server}) is {}, and {} nodes need at {} {}{}",
            metric_label(number.what),
            number.show_measured(),
            count(next.into()),
            if number.is_limit { "most" } else { "least" },
            number.show(needed),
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
