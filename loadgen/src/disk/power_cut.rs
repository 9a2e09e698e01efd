//! The power-cut durability test. A writer syncs numbered records and reports each one (a
//! *promise*) to an observer on another host. After the operator cuts the power, every promised
//! record must still be readable. This is the only test that a disk which ignores syncs cannot
//! pass.

mod record;
mod run_id;
mod verdict;
mod wire;

use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use super::files::named;
use crate::judge::{self, Doubt};
use crate::progress::Stop;

use record::{FILE, Record, RecordFile, Sync, UNIT_BYTES};
use run_id::RunId;
use verdict::Verdict;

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
    #[arg(long, value_enum, default_value = "both")]
    sync: Sync,
    /// Size of the file that the records are scattered over; make it larger than the disk's cache
    #[arg(long, default_value = "64MiB", value_parser = parse_size)]
    size: u64,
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

fn parse_size(text: &str) -> Result<u64, &'static str> {
    let digits = text.trim_end_matches(char::is_alphabetic);
    let units = match text[digits.len()..].to_lowercase().as_str() {
        "m" | "mb" | "mib" => 1,
        "g" | "gb" | "gib" => 1024,
        _ => 0,
    };
    match u64::from(digits.trim().parse::<u32>().unwrap_or(0)) * units {
        0 => Err("give a whole number of MiB or GiB, such as 512MiB"),
        units => Ok(units * UNIT_BYTES),
    }
}

/// An ID for `dir` on this host that is stable across reboots.
fn dir_id(dir: &Path) -> io::Result<String> {
    let dir = std::fs::canonicalize(dir).map_err(named(dir))?;
    // Without a machine ID, only the path distinguishes hosts.
    let host = crc32c::crc32c(&std::fs::read("/etc/machine-id").unwrap_or_default());
    let path = crc32c::crc32c(dir.as_os_str().as_encoded_bytes());
    Ok(format!("{host:08x}{path:08x}"))
}

/// Prints a line, ignoring errors: a closed stdout must not affect the test or its exit code.
fn say(line: &str) {
    let _ = writeln!(io::stdout(), "{line}");
}

/// Writes records until the power is cut, the run is interrupted or `--records` is reached.
pub fn write(args: &WriteArgs) -> io::Result<ExitCode> {
    let stop = Stop::listen()?;
    let place = dir_id(&args.dir)?;
    // Connect first, so that a failure leaves the previous run's records intact.
    let mut observer = wire::ObserverClient::connect(args.observer)?;
    let (run, path) = (RunId::new(&args.dir)?, args.dir.join(FILE));
    let file = RecordFile::create(&args.dir, args.size, args.sync, stop).map_err(named(&path))?;
    observer.begin(run, &place)?;
    say(&format!(
        "run {run}: cut the power at any time, then start power-cut-verify"
    ));
    let write = |number, is_end| {
        let record = Record {
            run,
            number,
            is_end,
        };
        file.write(record, args.sync).map_err(named(&path))
    };
    let (mut last, mut reported) = (0, Ok(()));
    while reported.is_ok() && args.records != Some(last) && !stop.is_set() {
        last += 1;
        write(last, false)?;
        reported = observer.promise(last);
    }
    write(last + 1, true)?;
    reported?;
    say(&format!(
        "run {run}: {last} records synced without a power cut"
    ));
    Ok(ExitCode::SUCCESS)
}

pub fn observe(args: &ObserveArgs) -> io::Result<ExitCode> {
    let stop = Stop::listen()?;
    args.keep
        .as_deref()
        .map_or(Ok(()), crate::report::check_file)?;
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
    if !args.dir.try_exists().map_err(named(&args.dir))? {
        return Ok(announce("", verdict::missing(&args.dir)));
    }
    let (run, promised) = match (&args.promised, args.observer) {
        (Some(text), _) => wire::parse_promised(text)?,
        (None, Some(observer)) => wire::ask_latest(observer, &dir_id(&args.dir)?)?,
        (None, None) => {
            return Err(super::usage(
                "give --observer ADDR or --promised RUN:NUMBER",
            ));
        }
    };
    let verdict = verdict::judge(&args.dir, run, promised, args.promised.is_some());
    let verdict = verdict.map_err(named(&args.dir.join(FILE)))?;
    Ok(announce(&format!("run {run}: "), verdict))
}

fn announce(prefix: &str, verdict: Verdict) -> ExitCode {
    let unfit = "the disk, or a layer above it, ignores syncs and is unfit for a WAL";
    let (code, text) = match verdict {
        Verdict::Passed(text) => (0, format!("passed: {text}")),
        Verdict::Lost(text) => (
            judge::Verdict::Violation.exit_code(),
            format!("LOST: {text}: {unfit}"),
        ),
        Verdict::Inconclusive(text) => (
            judge::Verdict::Inconclusive(Doubt::Incomplete).exit_code(),
            format!("inconclusive: {text}"),
        ),
    };
    say(&format!("{prefix}{text}"));
    ExitCode::from(code)
}
