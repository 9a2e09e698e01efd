//! Runs simulated clusters on all CPUs. Prints each failing seed and a summary of all runs.

use std::panic::catch_unwind;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{available_parallelism, scope};

use tests::sim::cluster::{ClusterPlan, ClusterSummary, run as simulate, summarize};

#[derive(clap::Args)]
pub struct Args {
    /// The first seed
    seed: u64,
    /// Number of seeds to run
    #[arg(long, default_value_t = 1)]
    rounds: u64,
    /// Requests of each client
    #[arg(long)]
    requests: Option<u64>,
    /// Changes the membership in every run, not just in half of them
    #[arg(long)]
    membership: bool,
    /// Stops starting new seeds after the first failure
    #[arg(long)]
    first: bool,
}

/// Returns whether all seeds passed.
pub fn run(args: &Args) -> bool {
    let next = AtomicU64::new(args.seed);
    let failures = AtomicU64::new(0);
    let end = args.seed + args.rounds;
    let one = |seed| {
        let mut plan = ClusterPlan::new(seed);
        plan.requests = args.requests.unwrap_or(plan.requests);
        plan.reconfigures |= args.membership;
        let ended = catch_unwind(|| simulate(&plan));
        let ended = ended.unwrap_or_else(|_| Err("it panicked, as said above".to_owned()));
        ended.inspect_err(|failure| {
            failures.fetch_add(1, Ordering::Relaxed);
            println!("seed {seed}: FAILED {failure}\n    {plan:?}");
            if args.first {
                next.fetch_max(end, Ordering::Relaxed);
            }
        })
    };
    let work = || {
        let mut held: Vec<ClusterSummary> = Vec::new();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= end {
                return held;
            }
            held.extend(one(seed));
        }
    };
    let held: Vec<ClusterSummary> = scope(|scope| {
        let threads = available_parallelism().map_or(1, |count| count.get());
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        let ended = threads.into_iter().map(|thread| thread.join());
        ended.flatten().flatten().collect()
    });
    println!("{}", summarize(&held));
    let failures = failures.into_inner();
    println!(
        "{failures} of {} seeds failed",
        held.len() as u64 + failures
    );
    failures == 0
}
