//! Runs the differential test for any number of steps. A failing run is shrunk and printed as a
//! script.

use std::path::PathBuf;
use std::time::Duration;

use tests::differ::peers::Entrant;
use tests::differ::shrink::{self, Plan};
use tests::differ::{golden, step::Step};

use crate::Failure;

#[derive(clap::Args)]
pub struct Args {
    /// Version prefix of an etcd to compare with; may be repeated
    #[arg(long = "peer", value_name = "VERSION")]
    peers: Vec<String>,
    /// Shard counts of the Stoa servers to compare, separated by commas
    #[arg(long, default_value = "1,2,5,16")]
    shards: String,
    /// Shard counts of three-member Stoa clusters, each queried through a follower
    #[arg(long, default_value = "")]
    followers: String,
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[arg(long, default_value_t = 10_000)]
    steps: usize,
    /// Steps between restarts of all servers, on average; 0 for none
    #[arg(long, default_value_t = 0)]
    restart_every: u64,
    /// Sends requests as users with different roles, and changes those roles
    #[arg(long)]
    users: bool,
    /// Maximum runs spent on shrinking a failure
    #[arg(long, default_value_t = 60)]
    tries: usize,
    /// Takes the steps from a file
    #[arg(long, value_name = "FILE")]
    script: Option<PathBuf>,
    /// Prints the script with the answers of the first server, as a golden script
    #[arg(long)]
    record: bool,
}

/// Whether all answers were the same.
pub fn run(args: Args) -> Result<bool, Failure> {
    let mut entrants = Vec::new();
    for version in &args.peers {
        entrants.push(Entrant::etcd(version)?);
    }
    for shards in args.shards.split(',').filter(|n| !n.is_empty()) {
        entrants.push(Entrant::Stoa(shards.parse()?));
    }
    for shards in args.followers.split(',').filter(|n| !n.is_empty()) {
        entrants.push(Entrant::Follower(shards.parse()?));
    }
    let plan = Plan {
        entrants,
        seed: args.seed,
        steps: args.steps,
        restart_every: args.restart_every,
        has_users: args.users,
    };
    testkit::client::run(compare(args, plan))
}

async fn compare(args: Args, plan: Plan) -> Result<bool, Failure> {
    let entrants = &plan.entrants;
    let mut report = match &args.script {
        Some(path) => {
            let entries = golden::parse(&std::fs::read_to_string(path)?)?;
            if args.record {
                let (entries, differences) = golden::play(entrants, &entries).await?;
                print!("{}", golden::text(&entries));
                eprintln!("{}", differences.join("\n"));
                return Ok(differences.is_empty());
            }
            let steps: Vec<Step> = entries.into_iter().map(|e| e.step).collect();
            shrink::replay(entrants, &steps).await?
        }
        None => shrink::run(&plan).await?,
    };
    for (row, count) in &report.explained {
        println!("{count} times: {row}");
    }
    for (what, count) in &report.seen {
        println!("met {count} times: {what}");
    }
    let (steps, refused, revision) = (report.steps.len(), report.refused, report.revision);
    println!(
        "seed {}: {steps} steps to revision {revision}, {refused} refused, {} differences",
        plan.seed,
        report.differences.len()
    );
    if report.differences.is_empty() {
        return Ok(true);
    }
    println!("{}", report.differences.join("\n"));
    if args.tries > 0 {
        println!("making it short ...");
        let limit = Duration::from_secs(1800);
        report = shrink::shrink(entrants, report, args.tries, limit).await;
        println!("{}", shrink::text(&report));
    }
    Ok(false)
}
