//! The power-cut durability test. A writer syncs numbered records and reports each one (a
//! *promise*) to an observer on another host. After the operator cuts the power, every promised
//! record must still be readable. This is the only test that a disk which ignores syncs cannot
//! pass.

mod record;
mod wire;

use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use super::{EXIT_LOST, EXIT_NO_VERDICT};
use crate::progress::Stop;

use record::{check, promise_all};

/// Name of the record file in the test directory.
pub const FILE: &str = "stoa-power-cut.records";

/// How a record is made durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Sync {
    /// A buffered write, then fdatasync.
    Fdatasync,
    /// One write with `O_DIRECT` and `O_DSYNC`.
    Dsync,
}

/// Options of `disk power-cut`.
#[derive(Debug, clap::Args)]
pub struct WriteArgs {
    /// Directory on the disk to test; the record file is left there for verification
    #[arg(long)]
    dir: PathBuf,
    /// Address of the observer, on a host that stays powered
    #[arg(long, value_name = "ADDR")]
    observer: SocketAddr,
    /// How records are made durable
    #[arg(long, value_enum, default_value = "fdatasync")]
    sync: Sync,
    /// Stops after this many records, for a dry run without a power cut
    #[arg(long)]
    records: Option<u64>,
}

/// Options of `disk power-cut-observer`.
#[derive(Debug, clap::Args)]
pub struct ObserveArgs {
    /// Address to listen on
    #[arg(long, value_name = "ADDR")]
    listen: SocketAddr,
    /// Also saves each run's last synced record number to this file
    #[arg(long, value_name = "FILE")]
    keep: Option<PathBuf>,
}

/// Options of `disk power-cut-verify`.
#[derive(Debug, clap::Args)]
pub struct VerifyArgs {
    /// The directory given to `power-cut`
    #[arg(long)]
    dir: PathBuf,
    /// Address of the still running observer
    #[arg(long, value_name = "ADDR", required_unless_present = "promised")]
    observer: Option<SocketAddr>,
    /// The `RUN:NUMBER` that the observer printed, as an alternative to --observer
    #[arg(long, value_name = "RUN:NUMBER", conflicts_with = "observer")]
    promised: Option<String>,
}

/// Prints a line, ignoring errors: a closed stdout must not affect the test or its exit code.
fn say(line: &str) {
    let _ = writeln!(io::stdout(), "{line}");
}

/// Writes records until the power is cut, the run is interrupted or `--records` is reached.
pub fn write(args: &WriteArgs) -> io::Result<ExitCode> {
    let stop = Stop::listen()?;
    let place = record::place(&args.dir)?;
    // Connect first, so that a failure leaves the previous run's records intact.
    let mut observer = wire::ObserverClient::connect(args.observer)?;
    let (run, mut medium) = record::create(&args.dir, args.sync)?;
    observer.begin(run, &place)?;
    say(&format!(
        "run {run}: cut the power at any time, then start power-cut-verify"
    ));
    let last = promise_all(run, &mut medium, args.records, &mut observer, || {
        stop.is_set()
    })?;
    say(&format!(
        "run {run}: {last} records synced without a power cut"
    ));
    Ok(ExitCode::SUCCESS)
}

pub fn observe(args: &ObserveArgs) -> io::Result<ExitCode> {
    let stop = Stop::listen()?;
    let observer = wire::Observer::bind(args.listen, args.keep.clone())?;
    say(&format!(
        "listening on {}; stop with Ctrl-C after power-cut-verify",
        observer.address()?
    ));
    observer.serve(|| stop.is_set())?;
    for (run, number) in observer.promises() {
        say(&format!(
            "run {run}: synced up to {number} (--promised {run}:{number})"
        ));
    }
    Ok(ExitCode::SUCCESS)
}

pub fn verify(args: &VerifyArgs) -> io::Result<ExitCode> {
    let path = args.dir.join(FILE);
    let (run, promised) = match (&args.promised, args.observer) {
        (Some(text), _) => wire::parse_promised(text)?,
        (None, Some(observer)) => wire::ask_latest(observer, &record::place(&args.dir)?)?,
        (None, None) => {
            return Err(super::usage(
                "give --observer ADDR or --promised RUN:NUMBER",
            ));
        }
    };
    let lost = match std::fs::File::open(&path) {
        Ok(mut file) => check(&mut file, run, promised)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            say(&format!(
                "run {run}: {} is missing, though {promised} records were synced: is the volume \
                 mounted? If it is, the disk has lost the whole file and is unfit for a WAL",
                path.display()
            ));
            return Ok(ExitCode::from(EXIT_NO_VERDICT));
        }
        Err(error) => {
            return Err(io::Error::new(
                error.kind(),
                format!("{}: {error}", path.display()),
            ));
        }
    };
    say(&lost.describe(run, promised));
    Ok(match lost.numbers.is_empty() {
        true => ExitCode::SUCCESS,
        false => ExitCode::from(EXIT_LOST),
    })
}

#[cfg(test)]
mod tests;
