//! Test tools, one subcommand each, such as `cargo run --profile sim -p stoa-tests -- sim 1`.
//! `--help` lists the flags of each.
#![allow(clippy::print_stdout, clippy::print_stderr)]

mod differ;
mod sim;
mod sim_cluster;
mod snapshot_bars;

use std::process::ExitCode;

use clap::Parser;
use futures::future::try_join_all;
use testkit::client::{Client, Status, pb, put_op, txn};
use testkit::limit::WAIT_TIMEOUT;
use testkit::target::Target;
use tests::sim::heap::Metered;

#[global_allocator]
static ALLOCATOR: Metered = Metered;

type Failure = Box<dyn std::error::Error>;

#[derive(Parser)]
#[command(rename_all = "snake_case")]
enum Tool {
    /// Sends the same random steps to etcd and to Stoa and compares all answers
    Differ(differ::Args),
    /// Runs whole nodes in the simulator, with crashes
    Sim(sim::Args),
    /// Runs whole clusters in the simulator, with crashes, partitions, lost disks and membership
    /// changes
    SimCluster(sim_cluster::Args),
    /// Moves large stores between etcd and Stoa by snapshot, measuring time and memory
    SnapshotBars(snapshot_bars::Args),
}

fn main() -> ExitCode {
    let (name, done) = match Tool::parse() {
        Tool::Differ(args) => ("differ", differ::run(args)),
        Tool::Sim(args) => ("sim", Ok(sim::run(&args))),
        Tool::SimCluster(args) => ("sim_cluster", Ok(sim_cluster::run(&args))),
        Tool::SnapshotBars(args) => ("snapshot_bars", snapshot_bars::run(&args).map(|()| true)),
    };
    match done {
        Ok(true) => return ExitCode::SUCCESS,
        Ok(false) => {}
        Err(error) => eprintln!("{name}: {error}"),
    }
    ExitCode::FAILURE
}

/// Sends `put(n)` for each `n` below `keys`, in transactions of `keys_a_txn`, with `in_flight`
/// concurrent transactions per connection.
async fn fill(
    target: &Target,
    (connections, in_flight): (usize, usize),
    (keys, keys_a_txn): (usize, usize),
    put: impl Fn(usize) -> pb::PutRequest,
) -> Result<(), Failure> {
    let mut clients = Vec::new();
    for _ in 0..connections {
        clients.push(
            Client::connect(target.addr())
                .await?
                .with_timeout(4 * WAIT_TIMEOUT),
        );
    }
    let workers = connections * in_flight;
    let work = (0..workers).map(async |worker| {
        let client = &clients[worker % connections];
        for first in (worker * keys_a_txn..keys).step_by(workers * keys_a_txn) {
            let some = first..keys.min(first + keys_a_txn);
            let txn = txn(some.map(|n| put_op(put(n))).collect());
            client.txn(&txn).await?;
        }
        Ok::<(), Status>(())
    });
    try_join_all(work).await?;
    Ok(())
}
