//! `stoa-loadgen compare`: puts two JSON reports of one command side by side.
//!
//! - `figures`: the results of each command that can be compared.
//! - `context`: the settings, machine and server of a run.
//! - `rank`: which of two figures is ahead, if that is known.
//! - `summary`: pairs them and builds the report.

mod context;
mod figures;
mod rank;
mod summary;

use std::path::PathBuf;
use std::process::ExitCode;

use crate::command;
use crate::report::saved::Saved;
use crate::report::{self, Outputs};

/// Options of `stoa-loadgen compare`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The baseline: a report that disk, bench, capacity or kubernetes wrote with --json
    #[arg(value_name = "A.json")]
    a: PathBuf,
    /// A report of the same command
    #[arg(value_name = "B.json")]
    b: PathBuf,
    /// Figures that differ by at most this much count as the same
    #[arg(long, value_name = "PERCENT", default_value_t = 5)]
    within: u32,
    #[command(flatten)]
    outputs: Outputs,
}

/// Runs the command. Exits with 0 whichever run is better, and with 1 if they cannot be compared.
pub fn main(args: &Args) -> ExitCode {
    match compare(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => command::refuse("compare", &report::clean(&why)),
    }
}

fn compare(args: &Args) -> Result<(), String> {
    let (a, b) = (Saved::read(&args.a)?, Saved::read(&args.b)?);
    if a.command != b.command {
        return Err(format!(
            "{} is a report of {} and {} one of {}; give two runs of the same command",
            a.name, a.command, b.name, b.command
        ));
    }
    args.outputs
        .check_beside(&[args.a.clone(), args.b.clone()])?;
    let report = summary::report([&a, &b], args.within)?;
    report
        .publish(&args.outputs)
        .map_err(|error| error.to_string())
}
