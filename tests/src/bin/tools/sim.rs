//! Runs the simulator and prints a summary per seed. A failure prints the plan that reproduces it.

use tests::sim::faults::SyncClass;
use tests::sim::run::{Plan, crash_every_boot, crash_everywhere, run as simulate};

#[derive(clap::Args)]
pub struct Args {
    seed: u64,
    /// Number of consecutive seeds to run
    #[arg(long, default_value_t = 1)]
    rounds: u64,
    /// Number of lives (process lifetimes) with client load before the final audit
    #[arg(long)]
    lives: Option<u64>,
    #[arg(long)]
    clients: Option<u64>,
    /// Requests per client and life
    #[arg(long)]
    requests: Option<u64>,
    /// Crashes at every STRIDE-th disk operation in the first life of each seed
    #[arg(long, value_name = "STRIDE")]
    every: Option<usize>,
    /// Crashes at every disk operation of the second startup
    #[arg(long)]
    every_boot: bool,
    /// Kills only the process at crash points, instead of cutting the power
    #[arg(long)]
    kill: bool,
    /// Crashes at this disk operation of the first life
    #[arg(long, value_name = "OPERATION")]
    crash_at: Option<u64>,
    /// Crashes at this disk operation of the second startup
    #[arg(long, value_name = "OPERATION")]
    crash_boot_at: Option<u64>,
    /// Disables one class of syncs
    #[arg(long, value_name = "CLASS")]
    broken: Option<SyncClass>,
}

impl Args {
    fn plan(&self, seed: u64) -> Plan {
        let mut plan = Plan::new(seed);
        plan.lives = self.lives.unwrap_or(plan.lives);
        plan.service.clients = self.clients.unwrap_or(plan.service.clients);
        plan.service.requests = self.requests.unwrap_or(plan.service.requests);
        plan.crash_at = self.crash_at;
        plan.kill = self.kill;
        plan.crash_boot_at = self.crash_boot_at;
        plan.broken = self.broken;
        plan
    }
}

/// Returns whether all seeds passed.
pub fn run(args: &Args) -> bool {
    let mut failures = 0;
    for seed in args.seed..args.seed + args.rounds {
        let plan = args.plan(seed);
        let done = match args.every {
            _ if args.every_boot => crash_every_boot(&plan).map(|runs| format!("{runs} crashes")),
            Some(stride) => {
                crash_everywhere(&plan, stride.max(1)).map(|runs| format!("{runs} crashes"))
            }
            None => simulate(&plan)
                .map(|summary| format!("{summary:?}"))
                .map_err(|failure| (plan, failure)),
        };
        match done {
            Ok(text) => println!("seed {seed}: {text}"),
            Err((plan, failure)) => {
                println!("seed {seed}: FAILED {failure}\n    {plan:?}");
                failures += 1;
            }
        }
    }
    println!("{failures} of {} seeds failed", args.rounds);
    failures == 0
}
