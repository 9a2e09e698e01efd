//! A long run of three members under the played Kubernetes, with compactions, a backup and leader
//! kills. It fails if a write is lost, or if memory, disk or descriptors do not level off.

use std::process::Command;
use std::time::{Duration, Instant};

use clap::value_parser;
use loadgen::report::Table;
use testkit::client::{Client, pb};
use testkit::limit::WAIT_TIMEOUT;
use testkit::node;
use testkit::process::{Process, done};
use testkit::target::{Kind, Launch, Target};

use crate::NO_QUOTA;
use crate::played::{plain, player};
use crate::{Failure, cache_bytes, disk_bytes, markdown, wait};

const FIGURES: [&str; 3] = ["memory without cache, MB", "disk, MB", "descriptors"];
/// The peak of the last third may be this many times that of the second.
const GROWTH_MAX: f64 = 1.2;
/// The player's exit code for missed objectives, as they are while a leader dies.
const MISSED: i32 = 3;

/// Runs three members for half an hour with faults, and checks that their use of resources levels
/// off.
#[derive(clap::Args)]
pub struct Args {
    /// Number of periods, each with a snapshot and a leader kill
    #[arg(long, default_value_t = 6, value_parser = value_parser!(u32).range(3..=10_000))]
    periods: u32,
    /// Length of a period, which has two compactions and a relist
    #[arg(long, default_value = "5m", value_parser = crate::measured_time)]
    period: Duration,
    /// Number of played nodes
    #[arg(long, default_value_t = 2000)]
    nodes: u32,
}

pub fn run(args: &Args) -> Result<(), Failure> {
    let flags = [NO_QUOTA, "--cores=2", "--shards=16"];
    let mut members = Target::cluster_as(&Kind::StoaByDefault, 3, &flags, &Launch::bound())?;
    let (home, millis) = (members[0].home().to_owned(), args.period.as_millis());
    let mut backup = Command::new(node::stoa()?);
    let endpoints = Vec::from_iter(members.iter().map(Target::endpoint)).join(",");
    backup.args([
        "backup",
        "run",
        "--endpoints",
        &endpoints,
        &format!("--interval={millis}ms"),
    ]);
    let mut backup = Process::spawn(backup.arg(home.join("backup")), &home.join("backup.log"))?;
    backup.wait_for_line("archiving changes", 0, WAIT_TIMEOUT)?;
    let mut player = player(&plain(&members), args.nodes, args.period * args.periods)?;
    player.arg("--keep-keys");
    player.arg(format!("--compact-every={}ms", millis / 2));
    player.arg(format!("--restart-apiserver-every={millis}ms"));
    let mut player = Process::spawn(&mut player, &home.join("player.log"))?;

    let (began, mut peaks) = (Instant::now(), Vec::new());
    for period in 1..=args.periods {
        let (mut peak, end) = ([0; 3], began + args.period * period);
        sample(&members, end - args.period / 4, &mut peak)?;
        let leader = wait(Target::leader(&members));
        members[leader].kill();
        std::thread::sleep(args.period / 60);
        members[leader].restart()?;
        sample(&members, end, &mut peak)?;
        eprintln!("period {period} of {}: {FIGURES:?}: {peak:?}", args.periods);
        peaks.push(peak);
    }
    let rows = peaks
        .iter()
        .zip(1..)
        .map(|(peak, period)| Vec::from_iter([period].iter().chain(peak).map(u64::to_string)));
    print!(
        "{}",
        markdown::table(&Table::new("", ["period"].into_iter().chain(FIGURES), rows))
    );

    let ended = player.wait_exit(4 * WAIT_TIMEOUT)?;
    eprintln!("{}", player.log_text());
    if !matches!(ended.code(), Some(0 | MISSED)) {
        return Err(format!("the player ended with {ended}").into());
    }
    wait(check_hashes(&members))?;
    if backup.try_wait()?.is_some() || !backup.stop(WAIT_TIMEOUT)?.success() {
        return Err(format!("the backup failed: {}", backup.log_text()).into());
    }
    done(
        Command::new(node::stoa()?)
            .args(["backup", "verify"])
            .arg(home.join("backup")),
    )?;
    check_level(&peaks)
}

/// Raises `peak` to the most that the members use together until `end`, since clients move among
/// them.
fn sample(members: &[Target], end: Instant, peak: &mut [u64; 3]) -> Result<(), Failure> {
    while Instant::now() < end {
        let mut all = [0; 3];
        for member in members {
            let process = member.process();
            let files = std::fs::read_dir(format!("/proc/{}/fd", process.pid()))?.count();
            // The cache may take longer than the run to fill.
            let memory = process
                .usage()?
                .rss_bytes
                .saturating_sub(cache_bytes(member)?);
            let disk = disk_bytes(&member.data_dir())?;
            let now = [memory / 1_000_000, disk / 1_000_000, files as u64];
            all = std::array::from_fn(|at| all[at] + now[at]);
        }
        *peak = std::array::from_fn(|at| peak[at].max(all[at]));
        std::thread::sleep(Duration::from_secs(1));
    }
    Ok(())
}

async fn check_hashes(members: &[Target]) -> Result<(), Failure> {
    let (revision, mut hashes) = (
        members[0]
            .status()
            .await?
            .header
            .unwrap_or_default()
            .revision,
        Vec::new(),
    );
    for member in members {
        let client = Client::connect(member.addr()).await?;
        // A linearizable read waits until the member has that revision.
        client.get("any", "").await?;
        hashes.push(client.hash_kv(&pb::HashKvRequest { revision }).await?.hash);
    }
    match hashes.iter().all(|hash| *hash == hashes[0]) {
        true => Ok(()),
        false => Err(format!("the members differ at revision {revision}: {hashes:?}").into()),
    }
}

fn check_level(peaks: &[[u64; 3]]) -> Result<(), Failure> {
    for (at, name) in FIGURES.iter().enumerate() {
        let peak = |third: &[[u64; 3]]| third.iter().fold(0, |most, it| it[at].max(most));
        let thirds = Vec::from_iter(peaks.rchunks(peaks.len() / 3).map(peak));
        if thirds[0] as f64 > GROWTH_MAX * thirds[1] as f64 {
            return Err(
                format!("{name}: still growing, from {} to {}", thirds[1], thirds[0]).into(),
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    #[ignore = "tests/run release"]
    fn late_growth_fails_and_early_growth_does_not() {
        let check = |disk: [u64; 6]| super::check_level(&disk.map(|it| [1, it, 1]));
        assert!(check([10, 50, 90, 100, 95, 110]).is_ok());
        assert!(
            check([50, 60, 70, 80, 90, 100])
                .unwrap_err()
                .to_string()
                .starts_with("disk")
        );
    }
}
