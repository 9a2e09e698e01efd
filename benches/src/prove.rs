//! Shows on any machine how Stoa's speed grows with its executors, that it stays correct when all
//! cores race, and that it returns to calm after each disturbance of a day.

use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use loadgen::progress::Stop;
use rustix::process::Signal;
use rustix::thread::sched_setaffinity;
use testkit::target::{Kind, Launch, Target};
use tests::clients::Clients;

use crate::cpus::Cpus;
use crate::side_by_side::run::{Plan, all};
use crate::side_by_side::tables::{self, Form};
use crate::{Command, Failure, performance, soak, wait};

/// The loads have enough clients for so many executors, and get more beyond.
const EXECUTORS_PER_LOAD: usize = 4;

/// After this a client turns to another member.
const PATIENCE: Duration = Duration::from_secs(1);

/// The next fault comes after so many writes for each writer, or on a slow machine after this time.
const WRITES_BETWEEN_FAULTS: usize = 100;
const TIME_BETWEEN_FAULTS: Duration = Duration::from_secs(10);

/// Times 1 to N executors beside etcd, checks histories with faults on all cores, plays the day of
/// soak, and writes one report.
#[derive(clap::Args)]
pub struct Args {
    /// Where the report goes, as Markdown
    #[arg(long, value_name = "FILE", default_value = "proof.md")]
    report: PathBuf,
    /// Numbers of executors, separated by commas [default: 1, 2, 4 and on, to half of the CPUs]
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u16).range(1..))]
    executors: Vec<u16>,
    /// Loads of side_by_side, separated by commas
    #[arg(long, default_value = "put-512,get-2k,swap-2k,page-500")]
    only: String,
    /// Rounds of each comparison
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// Measured time of each load in each round
    #[arg(long, default_value = "5s", value_parser = crate::measured_time)]
    duration: Duration,
    /// For how long new histories with faults are begun
    #[arg(long, default_value = "10m", value_parser = crate::measured_time)]
    faults_for: Duration,
    /// Flags of soak for the day, separated by spaces. Its charts go beside the report, as HTML
    #[arg(
        long,
        value_name = "FLAGS",
        default_value = "",
        allow_hyphen_values = true
    )]
    day: String,
    /// Leaves out the day, as a host without root or cgroup v1 does
    #[arg(long, conflicts_with = "day")]
    no_day: bool,
}

pub fn run(args: &Args) -> Result<(), Failure> {
    let (cpus, stop) = (Cpus::available()?, Stop::listen()?);
    let mut counts = Vec::from_iter(args.executors.iter().map(|it| usize::from(*it)));
    if counts.is_empty() {
        let half = cpus.count().div_ceil(2);
        counts.extend(
            (0..)
                .map(|power| 1 << power)
                .take_while(|it| *it < half)
                .chain([half]),
        );
    }
    let plans = Result::<Vec<_>, _>::from_iter(counts.iter().map(|it| plan(args, &cpus, *it)))?;
    let day = day(args)?;
    let mut report =
        File::create(&args.report).map_err(|e| format!("{}: {e}", args.report.display()))?;
    write!(
        report,
        "# Stoa on {} CPUs\n\n{}{LEGEND}",
        cpus.count(),
        tables::about(&plans[0])
    )?;
    let mut prove = || {
        for (count, plan) in counts.iter().zip(&plans) {
            let ended = all(plan, stop);
            if let Some(early) = ended.early {
                return Err(early.into());
            }
            writeln!(
                report,
                "\n## Each server on {count} of the CPUs\n\n{}",
                tables::render(plan, &ended, Form::Table).trim()
            )?;
        }
        sched_setaffinity(None, &cpus.divide(None)[0])?;
        writeln!(
            report,
            "\n## Faults\n\n{}",
            check_histories(cpus.count(), args.faults_for, stop)?
        )?;
        writeln!(report, "\n## The day\n")?;
        match soak::obstacle().or(args.no_day.then_some("--no-day was given")) {
            Some(why) => writeln!(report, "The day was left out: {why}.")?,
            None => soak::run_into(&day, &mut report)?,
        }
        Ok::<_, Failure>(())
    };
    let outcome = prove();
    match &outcome {
        Ok(()) => writeln!(report, "\n**Passed.**")?,
        Err(why) => writeln!(
            report,
            "\n**Failed:**\n\n    {}",
            why.to_string().replace('\n', "\n    ")
        )?,
    }
    println!("the report is in {}", args.report.display());
    outcome
}

const LEGEND: &str = "\
One member serves clients that run on the other CPUs, with mutual TLS. The first three figures are
Stoa's. The next four are Stoa's divided by etcd's, as the median (lowest–highest) of the rounds.
";

fn day(args: &Args) -> Result<soak::Args, Failure> {
    let words = Vec::from_iter(["soak"].into_iter().chain(args.day.split_whitespace()));
    let Command::Soak(mut day) = performance::parse(&words.join(" "))? else {
        unreachable!("the line names its command")
    };
    day.report = args.report.with_extension("day.html");
    Ok(day)
}

fn plan(args: &Args, cpus: &Cpus, executors: usize) -> Result<Plan, Failure> {
    if executors >= cpus.count() {
        return Err(format!(
            "{executors} executors leave none of {} CPUs to the clients",
            cpus.count()
        )
        .into());
    }
    let line = format!(
        "side_by_side --tls --executors={executors} --rounds={} --duration={}ms --only={}",
        args.rounds,
        args.duration.as_millis(),
        args.only
    );
    let Command::SideBySide(compared) = performance::parse(&line)? else {
        unreachable!("the line names its command")
    };
    let mut plan = compared.plan()?;
    plan.settings.own_cpus = Some(cpus.divide(Some(executors)));
    for load in plan
        .disks
        .iter_mut()
        .flat_map(|it| &mut it.1)
        .filter(|it| it.clients > 1)
    {
        load.conns *= executors.div_ceil(EXECUTORS_PER_LOAD);
        load.clients *= executors.div_ceil(EXECUTORS_PER_LOAD);
    }
    Ok(plan)
}

/// Each history has a cluster of its own, which bounds the checker's work.
fn check_histories(cpus: usize, time: Duration, stop: Stop) -> Result<String, Failure> {
    let (began, mut histories, mut writes) = (Instant::now(), 0, 0);
    while histories == 0 || began.elapsed() < time {
        if stop.is_set() {
            return Err("interrupted".into());
        }
        writes += check_history(cpus)?;
        histories += 1;
        eprintln!(
            "history {histories} is correct, after {} s",
            began.elapsed().as_secs()
        );
    }
    Ok(format!(
        "Three members had {cpus} executors, shards and WALs each. In each history, the leader\n\
         was killed, paused and moved, and then all members were killed. Each was linearizable,\n\
         and lost no acknowledged write and no event.\n\n\
         | seconds | histories | acknowledged writes |\n|---|---|---|\n\
         | {} | {histories} | {writes} |",
        began.elapsed().as_secs()
    ))
}

/// Returns the number of acknowledged writes.
fn check_history(cpus: usize) -> Result<usize, Failure> {
    let (cores, shards) = (format!("--cores={cpus}"), format!("--shards={cpus}"));
    let flags = [
        &cores,
        &shards,
        "--tuning-profile=nvme-plp",
        "--pin-cores=never",
    ];
    let mut members = Target::cluster_as(&Kind::StoaByDefault, 3, &flags, &Launch::bound())?;
    let writers = (3 * cpus).max(12);
    let clients = Clients::start(&members, writers as u64, PATIENCE).at_full_speed();
    let go_on = |members: &[Target]| {
        let began = Instant::now();
        (0..WRITES_BETWEEN_FAULTS)
            .take_while(|done| *done == 0 || began.elapsed() < TIME_BETWEEN_FAULTS)
            .try_for_each(|_| clients.more(writers))
            .map(|()| wait(Target::leader(members)))
    };

    let killed = go_on(&members)?;
    members[killed].kill();
    clients.more(10 * writers)?;
    members[killed].restart()?;

    let paused = members[go_on(&members)?].process();
    paused.signal(Signal::STOP.as_raw())?;
    clients.more(10 * writers)?;
    paused.signal(Signal::CONT.as_raw())?;

    go_on(&members)?;
    wait(Target::move_leader(&members))?;

    go_on(&members)?;
    members.iter_mut().for_each(Target::kill);
    Target::restart_all(&mut members)?;

    go_on(&members)?;
    let history = clients.end()?;
    wait(history.check(&members))?;
    Ok(history.times.len())
}
