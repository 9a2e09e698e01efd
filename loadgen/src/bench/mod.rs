//! `stoa-loadgen bench`: generates load on any etcd v3 server.
//!
//! A `load` describes the workload, and `run` executes it in a session. `client` implements the
//! operations, `watchers` consumes events and `check` verifies acknowledged writes. `verdict` and
//! `show` make the report. Several generators `start` together, and `merge` adds up their reports.

mod check;
mod client;
pub mod keys;
pub mod load;
pub mod merge;
pub mod run;
mod show;
mod start;
mod verdict;
mod watchers;

use std::process::ExitCode;
use std::time::Duration;

use clap::ArgGroup;

use crate::client::Options;
use crate::command;
use crate::guard::{Guard, Safety};
use crate::progress::Progress;
use crate::report::Outputs;
use crate::session::schedule::{self, Schedule};
use crate::shape::Written;
use crate::threads::ThreadCount;
use load::{Load, Mix, Operation, at_least_one};
use verdict::Conclusion;

/// Options of `stoa-loadgen bench`.
#[derive(Debug, clap::Args)]
#[command(group = ArgGroup::new("what").args(["workload", "mix"]).required(true))]
#[command(group = ArgGroup::new("when").args(["rate", "steps", "ramp"]))]
pub struct Args {
    #[command(flatten)]
    server: Options,
    /// Workload to run
    #[arg(long)]
    workload: Option<Operation>,
    /// Weighted mix of workloads, such as put=1,get=9
    #[arg(long, value_parser = Mix::parse)]
    mix: Option<Mix>,
    /// Number of clients, each with one operation in flight; a rate adds clients as needed
    #[arg(long, default_value_t = 64, value_parser = at_least_one)]
    clients: u64,
    /// Number of connections shared by the clients [default: 4 for each of the server's cores, at
    /// least 8]
    #[arg(long, visible_alias = "connections", value_parser = at_least_one)]
    conns: Option<u64>,
    #[command(flatten)]
    threads: ThreadCount,
    /// Operations per second, sent without waiting for responses; latency is measured from the
    /// scheduled time [default: closed loop]
    #[arg(long, value_parser = schedule::rate)]
    rate: Option<f64>,
    /// Sequence of rates, each held for an equal time, such as 1000,2000,4000
    #[arg(long, value_parser = Schedule::steps)]
    steps: Option<Schedule>,
    /// Linear ramp between two rates, such as 1000..10000
    #[arg(long, value_parser = Schedule::ramp)]
    ramp: Option<Schedule>,
    #[command(flatten)]
    load: Load,
    #[command(flatten)]
    safety: Safety,
    #[command(flatten)]
    outputs: Outputs,
}

impl Args {
    fn load(&self) -> Result<Load, String> {
        let mix = match (&self.workload, &self.mix) {
            (Some(operation), _) => Mix(vec![(*operation, 1)]),
            (None, Some(mix)) => mix.clone(),
            (None, None) => return Err("--workload or --mix is required".to_owned()),
        };
        let schedule = match (self.rate, &self.steps, &self.ramp) {
            (Some(rate), _, _) => Schedule::Rate(rate),
            (_, Some(schedule), _) | (_, _, Some(schedule)) => schedule.clone(),
            _ => Schedule::Closed,
        };
        // An open loop has any number of clients.
        let is_closed = schedule == Schedule::Closed;
        let conns_max = if is_closed { self.clients } else { u64::MAX };
        let load = Load {
            mix,
            schedule,
            clients: self.clients as usize,
            conns: self.conns.unwrap_or(1).min(conns_max) as usize,
            threads: self.threads.threads.into(),
            ..self.load.clone()
        };
        if load.is_fanout() && load.value_size < 8 {
            return Err("watch-fanout needs a --value-size of at least 8".to_owned());
        }
        if load.check && load.value_size < 8 {
            return Err("--check needs a --value-size of at least 8".to_owned());
        }
        if load.duration < Duration::from_millis(100) {
            return Err("--duration must be at least 100ms".to_owned());
        }
        if load.clients > 100_000 || load.conns > 10_000 {
            return Err("at most 100000 --clients and 10000 --conns".to_owned());
        }
        if load.keys < load.share.count() as u64 {
            return Err(format!("--keys is too few for --share {}", load.share));
        }
        Ok(load)
    }
}

/// Runs the command. Exits with 1 if it could not run, 2 if the check found a fault, 3 if no
/// operation succeeded or the objective was missed, and 5 if there is no verdict on that.
pub fn main(args: &Args) -> ExitCode {
    let mut load = match args.load() {
        Ok(load) => load,
        Err(why) => return command::refuse("bench", &why),
    };
    command::run(
        "bench",
        &args.outputs,
        (&args.server, &args.safety, load.scope()),
        async |guard, stop| {
            check_room(&load, guard)?;
            let total = u64::try_from(load.duration.as_millis()).unwrap_or(u64::MAX);
            let progress = Progress::new("connecting", total);
            if args.conns.is_none() {
                load.conns = guard.shape.connections(8, load.threads).min(load.clients);
            }
            let mut run = run::run(&load, &guard.options, stop, &progress).await?;
            run.outcome.was_held_back = guard.take_held_back();
            Ok(run)
        },
        |run| run.outcome.began,
        |run| {
            let mut report = show::report(run);
            if run.load.start_at.is_some() {
                report.json["mergeable"] = serde_json::json!(run);
            }
            report
        },
        |run| Conclusion::of(run).exit_code,
    )
}

/// Refuses keys that the quota has no room for, and warns if it will end a schedule of puts early.
fn check_room(load: &Load, guard: &Guard) -> Result<(), String> {
    let puts = |count| Written::of(count, load.key_size + load.value_size);
    let keys = puts(load.keys as f64 * f64::from(load.needs_keys()));
    if let Some(shortage) = guard.shortage("the keys", keys) {
        return Err(shortage.text);
    }
    let rate = load.schedule.least().unwrap_or(0.0) * load.mix.share(Operation::Put);
    let all = keys + puts(rate * (load.warmup + load.duration).as_secs_f64());
    if let Some(shortage) = guard.shortage("the whole run, unless the server compacts", all) {
        crate::command::announce(&format!("The run may end early: {}.", shortage.text));
    }
    Ok(())
}
