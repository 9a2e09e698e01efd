//! Benchmarks and comparisons with etcd, one subcommand each, such as `cargo run --release -p
//! stoa-benches -- side_by_side --disk plain,throttled,busy`.
#![allow(clippy::print_stdout, clippy::print_stderr)]

mod cpus;
mod fail_over;
mod idle;
mod large_store;
mod lists;
mod markdown;
mod mem_etcd;
mod migration;
mod neighbours;
mod performance;
mod played;
mod prove;
mod rationed;
mod repeat;
mod requests;
mod scaling;
mod schedstat;
mod side_by_side;
mod soak;

use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use loadgen::client::{Channel, Options, Status};
use procfs::process::{Io, Process};
use testkit::peer::{self, Tool};
use testkit::target::Target;

const NO_QUOTA: &str = "--quota-backend-bytes=1099511627776";

/// Errors are only printed, so they need no type.
type Failure = Box<dyn std::error::Error>;

/// Benchmarks Stoa, alone and against etcd
#[derive(Parser)]
#[command(name = "benches", rename_all = "snake_case")]
enum Command {
    FailOver(fail_over::Args),
    Idle(idle::Args),
    LargeStore(large_store::Args),
    MemEtcd(mem_etcd::Args),
    Migration(migration::Args),
    Performance(performance::Args),
    Played(played::Args),
    Prove(prove::Args),
    Rationed(rationed::Args),
    Lists(lists::Args),
    Neighbours(neighbours::Args),
    Scaling(scaling::Args),
    Soak(soak::Args),
    #[command(hide = true)]
    Hog(soak::hog::Args),
    SideBySide(Box<side_by_side::args::Args>),
}

/// Runs a benchmark. Returns its name and its result.
fn dispatch(command: Command) -> (&'static str, Result<(), Failure>) {
    match command {
        Command::FailOver(args) => ("fail_over", fail_over::run(&args)),
        Command::Idle(args) => ("idle", idle::run(&args)),
        Command::LargeStore(args) => ("large_store", large_store::run(&args)),
        Command::MemEtcd(args) => ("mem_etcd", mem_etcd::run(&args)),
        Command::Migration(args) => ("migration", migration::run(&args)),
        Command::Performance(args) => ("performance", performance::run(&args)),
        Command::Played(args) => ("played", played::run(&args)),
        Command::Prove(args) => ("prove", prove::run(&args)),
        Command::Lists(args) => ("lists", lists::run(&args)),
        Command::Rationed(args) => ("rationed", rationed::run(&args)),
        Command::Neighbours(args) => ("neighbours", neighbours::run(&args)),
        Command::Scaling(args) => ("scaling", scaling::run(&args)),
        Command::Soak(args) => ("soak", soak::run(&args)),
        Command::Hog(args) => ("hog", soak::hog::run(&args)),
        Command::SideBySide(args) => {
            let ended = side_by_side::run(&args);
            ("side_by_side", ended.map_err(Failure::from))
        }
    }
}

fn main() -> ExitCode {
    loadgen::report::begin();
    let (name, ended) = dispatch(Command::parse());
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("{name}: {}", why.to_string().trim_end());
            ExitCode::FAILURE
        }
    }
}

/// Options that spread connections round-robin over `addrs`.
fn options(addrs: &[SocketAddr]) -> Options {
    Options {
        endpoints: addrs.iter().map(|addr| format!("http://{addr}")).collect(),
        ..Options::default()
    }
}

async fn connect(addr: SocketAddr) -> Result<Channel, Status> {
    Channel::connect(&options(&[addr]), 0).await
}

/// Runs `work`, and the connections that it opens, on this thread.
fn wait<T>(work: impl Future<Output = T>) -> T {
    testkit::client::run(tokio::task::LocalSet::new().run_until(work))
}

/// The CPU time of all `members` so far.
fn cpu_ns(members: &[Target]) -> std::io::Result<u64> {
    let each = members.iter().map(|it| Ok(it.process().activity()?.cpu_ns));
    each.sum()
}

/// The part of `member`'s resident memory that is cache.
fn cache_bytes(member: &Target) -> Result<u64, Failure> {
    let mut options = options(&[member.addr()]);
    options.dial_timeout = testkit::limit::WAIT_TIMEOUT.as_millis() as u64;
    let bytes = loadgen::server_process::cache_bytes(&options, 0, member.process().pid());
    Ok(wait(bytes).ok_or("a member did not report its cache")?)
}

/// The newest etcd that is installed.
fn find_etcd() -> Result<Tool, String> {
    match std::env::var_os("STOA_PEER_ETCD") {
        Some(path) => peer::etcd_at(path.as_ref()).map_err(|why| format!("STOA_PEER_ETCD {why}")),
        None => {
            peer::etcd().ok_or("no etcd found: run tests/peer/build or set STOA_PEER_ETCD".into())
        }
    }
}

/// More `executors` than CPUs stand for a larger host, on which etcd would run as many threads.
fn go_max_procs(executors: u16) -> Option<u16> {
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    (usize::from(executors) > cpus).then_some(executors)
}

fn pids(members: &[Target]) -> Vec<u32> {
    members.iter().map(|it| it.process().pid()).collect()
}

/// Parses the length of a measurement.
fn measured_time(text: &str) -> Result<Duration, String> {
    let time = Some(loadgen::span::parse(text)?).filter(|time| !time.is_zero());
    time.ok_or("must be longer than 0s".to_owned())
}

/// A counter of a process's I/O since its start, in MB.
fn io_mb(pid: u32, counter: fn(Io) -> u64) -> Result<f64, Failure> {
    Ok(counter(Process::new(pid as i32)?.io()?) as f64 / 1e6)
}

/// The space that `path` and all below it take. The server may remove files meanwhile.
fn disk_bytes(path: &Path) -> Result<u64, Failure> {
    let Ok(about) = path.metadata() else {
        return Ok(0);
    };
    let mut bytes = about.blocks() * 512;
    for entry in path.read_dir().into_iter().flatten() {
        bytes += disk_bytes(&entry?.path())?;
    }
    Ok(bytes)
}
