//! Entry point of `stoa-loadgen`.

use std::process::ExitCode;
use std::sync::LazyLock;

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser, Subcommand};

/// Every request allocates small buffers.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

static VERSION: LazyLock<String> =
    LazyLock::new(|| format!("{} ({})", env!("CARGO_PKG_VERSION"), commit::hash!()));

/// Qualifies disks, benchmarks etcd servers, plans capacity and simulates Kubernetes
#[derive(Parser)]
#[command(name = "stoa-loadgen", version = VERSION.as_str())]
struct Args {
    #[command(subcommand)]
    command: Command,
}

// Parsed once: its size does not matter.
#[allow(clippy::large_enum_variant)]
#[derive(Subcommand)]
enum Command {
    /// Checks whether a disk is suitable for a write-ahead log, and for what cluster size
    Disk(loadgen::disk::Args),
    /// Puts load on a server and measures throughput and latency
    Bench(Box<loadgen::bench::Args>),
    /// Finds the highest rate a cluster can sustain, and sizes its quota, memory and disk
    Capacity(loadgen::capacity::Args),
    /// Simulates kube-apiservers serving many nodes
    Kubernetes(loadgen::kubernetes::Args),
    /// Puts the JSON reports of two runs side by side
    Compare(loadgen::compare::Args),
    /// Adds up the JSON reports of generators that ran bench together
    Merge(loadgen::bench::merge::Args),
}

fn main() -> ExitCode {
    if cfg!(target_feature = "crt-static") {
        program::resolver::use_built_in();
    }
    match program::docs::run(Args::command) {
        Some(Ok(())) => return ExitCode::SUCCESS,
        Some(Err(why)) => Args::command().error(ErrorKind::Io, why).exit(),
        None => {}
    }
    loadgen::report::begin();
    match Args::parse().command {
        Command::Disk(args) => loadgen::disk::main(&args),
        Command::Bench(args) => loadgen::bench::main(&args),
        Command::Capacity(args) => loadgen::capacity::main(&args),
        Command::Kubernetes(args) => loadgen::kubernetes::main(&args),
        Command::Compare(args) => loadgen::compare::main(&args),
        Command::Merge(args) => loadgen::bench::merge::main(&args),
    }
}
