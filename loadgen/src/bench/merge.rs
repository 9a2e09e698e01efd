//! `stoa-loadgen merge`: adds up the reports of generators that ran `bench` together.

use std::path::PathBuf;
use std::process::ExitCode;

use serde::Deserialize;
use serde_json::{Value, json};

use super::run::Run;
use super::show;
use super::verdict::Conclusion;
use crate::command;
use crate::guard::{LeaderChange, Notes, add_leader_changes};
use crate::judge::{Doubt, Verdict};
use crate::objective::Objective;
use crate::report::number::{self, Unit};
use crate::report::saved::Saved;
use crate::report::{self, Outputs, Part, Report, Table};
use crate::shape::Shape;
use crate::threads::Share;

/// The part of their duration by which generators may begin apart.
const APART_MAX: f64 = 0.05;

/// The fields of a load in which generators may differ.
const MAY_DIFFER: &str = "share threads clients conns schedule seed watchers objective";

/// Options of `stoa-loadgen merge`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// One report for each share, as bench wrote it with --share, --start-at and --json
    #[arg(value_name = "REPORT.json", required = true)]
    reports: Vec<PathBuf>,
    /// Limits for the sum, such as p99<10ms,errors=0 [default: the --objective of the reports]
    #[arg(long, value_parser = Objective::parse)]
    objective: Option<Objective>,
    #[command(flatten)]
    outputs: Outputs,
}

/// The keys of one generator's report that a merge needs.
#[derive(Deserialize)]
struct Generator {
    #[serde(skip)]
    file: String,
    #[serde(rename = "mergeable")]
    run: Run,
    server: Shape,
    target: Notes,
    leader_changes: Vec<LeaderChange>,
    arguments: Value,
    machine: Value,
}

/// Runs the command. Exits as `bench` does, and with 5 if a share is missing or was interrupted.
pub fn main(args: &Args) -> ExitCode {
    match merge(args) {
        Ok(code) => ExitCode::from(code),
        Err(why) => command::refuse("merge", &report::clean(&why)),
    }
}

fn merge(args: &Args) -> Result<u8, String> {
    let all = args
        .reports
        .iter()
        .map(|path| Generator::of(Saved::read(path)?));
    let mut all: Vec<Generator> = all.collect::<Result<_, _>>()?;
    args.outputs.check_beside(&args.reports)?;
    all.sort_by_key(|one| one.run.load.share.index());
    for one in all.iter_mut().filter(|_| args.objective.is_some()) {
        one.run.load.objective.clone_from(&args.objective);
    }
    let mut sum = all[0].run.clone();
    for (number, one) in all.iter().enumerate().skip(1) {
        let both = |other: &Generator, why| format!("{} and {} {why}", other.file, one.file);
        for other in &all[..number] {
            other.check_beside(one).map_err(|why| both(other, why))?;
        }
        add(&mut sum, &one.run).map_err(|why| both(&all[0], why))?;
    }
    let shares = std::mem::replace(&mut sum.load.share, Share::WHOLE).count();
    let gap = |share: Share| match all.iter().find(|one| one.run.load.share == share) {
        Some(one) if one.run.gaps.is_empty() => None,
        Some(_) => Some(format!("share {share} was interrupted")),
        None => Some(format!("the report of share {share} is missing")),
    };
    sum.gaps = (0..shares)
        .filter_map(|index| gap(Share::new(index, shares)))
        .collect();
    report(&sum, &all)
        .publish(&args.outputs)
        .map_err(|e| e.to_string())?;
    Ok(match Conclusion::of(&sum).exit_code {
        0 if !sum.gaps.is_empty() => Verdict::Inconclusive(Doubt::Incomplete).exit_code(),
        code => code,
    })
}

impl Generator {
    fn of(saved: Saved) -> Result<Generator, String> {
        let (name, command, mut json) = (saved.name, saved.command, saved.json);
        if command != "bench" {
            return Err(format!(
                "{name} is a report of {command}; only those of bench add up"
            ));
        }
        if json["generators"].is_array() {
            return Err(format!(
                "{name} is merged already; give each generator's own report"
            ));
        }
        if json["mergeable"].is_null() {
            return Err(format!(
                "{name} is from a run without --share and --start-at"
            ));
        }
        make_whole(&mut json);
        let read =
            Generator::deserialize(json).map_err(|why| format!("{name} is damaged: {why}"))?;
        Ok(Generator { file: name, ..read })
    }

    /// Checks that both ran different parts of one load, on one cluster at one time.
    fn check_beside(&self, other: &Generator) -> Result<(), String> {
        let [a, b] = [self, other].map(|one| &one.run.load);
        let (ours, theirs) = (json!(a), json!(b));
        for (name, value) in ours.as_object().into_iter().flatten() {
            if theirs[name] != *value && !MAY_DIFFER.split(' ').any(|it| it == name) {
                let flag = name.replace('_', "-").replace("mix", "workload or --mix");
                return Err(format!("are not of one run: they differ in --{flag}"));
            }
        }
        let clusters = [self, other].map(|one| one.server.cluster_id.as_ref());
        let apart = super::start::apart(&self.run.began, &other.run.began);
        if a.share == b.share {
            Err(format!(
                "are both share {}, which would count twice",
                a.share
            ))
        } else if a.share.count() != b.share.count() {
            Err(format!(
                "are not of one run: they are shares {} and {}",
                a.share, b.share
            ))
        } else if matches!(clusters, [Some(ours), Some(theirs)] if ours != theirs) {
            Err("are of different clusters".to_owned())
        } else if apart > a.duration.as_secs_f64() * APART_MAX {
            Err(format!(
                "did not run at the same time: by the server's clock they began {apart:.1} s \
                 apart; set the machines' clocks, and run again"
            ))
        } else if a.objective != b.objective {
            Err("differ in --objective; give one for their sum".to_owned())
        } else {
            Ok(())
        }
    }

    fn row(&self) -> [String; 7] {
        let (outcome, results) = (&self.run.outcome, &self.run.outcome.results);
        [
            self.run.load.share.to_string(),
            self.file.clone(),
            number::rate(results.per_second()),
            number::percentile(&results.latencies(), 0.99),
            number::count(results.errors_total()),
            outcome.threads.to_string(),
            Unit::Fraction.show(outcome.effort.running),
        ]
    }
}

/// Other programs may save 64 as 64.0.
fn make_whole(value: &mut Value) {
    match value {
        Value::Array(all) => all.iter_mut().for_each(make_whole),
        Value::Object(all) => all.values_mut().for_each(make_whole),
        _ => {
            let whole = value.as_f64().filter(|it| it.fract() == 0.0 && *it >= 0.0);
            if let Some(whole) = whole {
                *value = (whole as u64).into();
            }
        }
    }
}

fn add(sum: &mut Run, other: &Run) -> Result<(), String> {
    let schedule = sum.load.schedule.plus(&other.load.schedule);
    sum.load.schedule = schedule.ok_or("differ in their use of --rate, --steps or --ramp")?;
    sum.load.conns += other.load.conns;
    sum.outcome.add(&other.outcome);
    sum.endpoints.extend_from_slice(&other.endpoints);
    sum.endpoints.sort_unstable();
    sum.endpoints.dedup();
    if let (Some(ours), Some(theirs)) = (&mut sum.check, &other.check) {
        ours.add(theirs);
    }
    Ok(())
}

/// A report of `bench`, so that it compares with any other.
fn report(sum: &Run, all: &[Generator]) -> Report {
    let mut server = all[0].server.clone();
    server.skips_syncs = all.iter().filter_map(|one| one.server.skips_syncs).max();
    let mut report = add_leader_changes(&all[0].leader_changes, server.add_to(show::report(sum)));
    let columns = [
        "share",
        "report",
        "rate",
        "p99",
        "errors",
        "threads",
        "CPU of busiest thread",
    ];
    let table = Table::new(
        "Results by generator",
        columns,
        all.iter().map(Generator::row),
    );
    report
        .parts
        .extend([Part::Heading("Generators".to_owned()), Part::Table(table)]);
    let describe = |one: &Generator| {
        json!({
            "share": one.run.load.share,
            "arguments": one.arguments,
            "machine": one.machine,
            "operations": one.run.outcome.results.operations(),
            "generator": one.run.outcome.generator_json(),
        })
    };
    report.json["generators"] = all.iter().map(describe).collect();
    let mut notes = all[0].target.clone();
    all.iter().for_each(|one| notes.add(&one.target));
    if all.iter().any(|one| one.run.began.is_empty()) {
        notes.warn("A report lacks the server's time, so the runs may not have overlapped.");
    }
    notes.add_to(report)
}
