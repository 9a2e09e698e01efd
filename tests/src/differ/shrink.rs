//! Runs a seeded script, and shrinks a failing one by removing steps and replaying on fresh servers
//! while it still fails.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use super::contest::Contest;
use super::peers::Entrant;
use super::script::Script;
use super::step::{Call, Step};

/// Maximum active watches; each one slows down every comparison.
const WATCHES_MAX: usize = 24;

#[derive(Clone, Debug)]
pub struct Plan {
    /// The servers; responses are compared with the first's.
    pub entrants: Vec<Entrant>,
    pub seed: u64,
    pub steps: usize,
    /// Steps between restarts, on average; 0: none.
    pub restart_every: u64,
    /// Whether to enable auth and send requests as users with different roles.
    pub has_users: bool,
}

#[derive(Debug)]
pub struct Report {
    /// The executed steps.
    pub steps: Vec<Step>,
    /// The revision before each step.
    pub revisions: Vec<i64>,
    /// Unexplained differences.
    pub differences: Vec<String>,
    /// How often each row of the table explained a difference.
    pub explained: BTreeMap<&'static str, usize>,
    pub refused: usize,
    pub seen: BTreeMap<String, usize>,
    pub revision: i64,
}

fn report(contest: Contest, taken: Vec<(Step, i64)>) -> Report {
    let (steps, revisions) = taken.into_iter().unzip();
    Report {
        steps,
        revisions,
        differences: contest.differences,
        explained: contest.explained,
        refused: contest.refused,
        seen: contest.seen,
        revision: contest.known.revision,
    }
}

/// Runs a plan.
pub async fn run(plan: &Plan) -> io::Result<Report> {
    let mut contest = Contest::start(&plan.entrants).await?;
    let mut script = Script::new(plan.seed, plan.restart_every);
    script.any_etcd = plan.entrants.iter().any(Entrant::is_etcd);
    script.has_clusters = plan.entrants.iter().any(Entrant::is_cluster);
    script.has_users = plan.has_users;
    let mut taken = Vec::new();
    for step in script.first_steps() {
        let before = contest.known.revision;
        contest.step(&step).await;
        taken.push((step, before));
    }
    while taken.len() < plan.steps && !contest.is_over() {
        let mut next = vec![script.next(contest.known)];
        if contest.watched.len() > WATCHES_MAX {
            let all = contest.watched.keys().step_by(2);
            next.extend(all.map(|(stream, id)| Step::Cancel(*stream, *id)));
        }
        for step in next {
            let before = contest.known.revision;
            contest.step(&step).await;
            taken.push((step, before));
        }
    }
    let mut last = script.last_steps(contest.known);
    last.reverse();
    while let Some(step) = last.pop().filter(|_| !contest.is_over()) {
        let before = contest.known.revision;
        contest.step(&step).await;
        taken.push((step, before));
    }
    Ok(report(contest, taken))
}

/// Runs given steps until the first difference.
pub async fn replay(entrants: &[Entrant], steps: &[Step]) -> io::Result<Report> {
    let mut contest = Contest::start(entrants).await?;
    let mut taken = Vec::new();
    for step in steps {
        let before = contest.known.revision;
        contest.step(step).await;
        taken.push((step.clone(), before));
        if !contest.differences.is_empty() {
            break;
        }
    }
    if contest.differences.is_empty() && !contest.lost {
        contest.step(&Step::Settle).await;
    }
    Ok(report(contest, taken))
}

/// Removes steps while the rest still fails, within `tries` runs and about `limit`. Returns the
/// last failing run.
pub async fn shrink(entrants: &[Entrant], failed: Report, tries: usize, limit: Duration) -> Report {
    let end = Instant::now() + limit;
    let mut best = failed;
    let mut tries_left = tries;
    let mut part = best.steps.len().div_ceil(2);
    while part > 0 && tries_left > 0 && Instant::now() < end {
        let mut from = 0;
        let mut smaller = false;
        while from < best.steps.len() && tries_left > 0 && Instant::now() < end {
            let to = (from + part).min(best.steps.len());
            let Some(rest) = without(&best, from, to) else {
                from = to;
                continue;
            };
            tries_left -= 1;
            match replay(entrants, &rest).await {
                // A replay stops at the difference, which drops the later steps too.
                Ok(report) if !report.differences.is_empty() => {
                    best = report;
                    smaller = true;
                }
                // A failed server start also counts as not reproduced.
                _ => from = to,
            }
        }
        if part == 1 && !smaller {
            break;
        }
        part = if part > 1 { part / 2 } else { 1 };
    }
    best
}

/// Removes the steps `from..to`, padding so that later steps see the same revisions. Returns `None`
/// if the range is only padding.
fn without(report: &Report, from: usize, to: usize) -> Option<Vec<Step>> {
    let is_pad = |step: &Step| matches!(step, Step::Pad(_));
    if report.steps[from..to].iter().all(is_pad) {
        return None;
    }
    let mut rest: Vec<Step> = report.steps[..from].to_vec();
    if let Some(&revision) = report.revisions.get(to)
        && report.revisions[from] < revision
    {
        while rest.last().is_some_and(is_pad) {
            rest.pop();
        }
        rest.push(Step::Pad(revision));
    }
    rest.extend_from_slice(&report.steps[to..]);
    Some(rest)
}

/// Formats a report: the differences and the script that reproduces them.
pub fn text(report: &Report) -> String {
    let mut out = String::new();
    for difference in report.differences.iter().take(3) {
        out.push_str(&format!("{difference}\n"));
    }
    out.push_str("the script (cargo run -p stoa-tests -- differ --script FILE):\n");
    for step in &report.steps {
        // Reads have no effect, so print only a final one, which may be the step that differs.
        let is_read = matches!(step, Step::Call(Call::Range(_)));
        if !is_read || report.steps.last() == Some(step) {
            out.push_str(&format!("{step}\n"));
        }
    }
    out
}
