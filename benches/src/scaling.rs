//! Shows how a lone member or a cluster scales with its executors. It times the real server under a
//! light `load` on as many executors as there are CPUs, counts instructions, allocations and
//! messages on more than that, and makes a `projection` from the counts.
//!
//! Count on an idle machine, since the server samples up to 64 requests a second on each core. A
//! preloaded library slows the scheduler's clock, so a static build cannot be counted.

mod apiserver;
mod callgrind;
mod client;
mod dhat;
mod load;
mod profile;
mod projection;
mod senders;
mod show;
mod valgrind;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, thread};

use clap::value_parser;
use rustix::thread::sched_setaffinity;
use testkit::limit::Deadline;
use testkit::page::of_each_core;
use testkit::target::{Kind, Launch, Target};

use self::callgrind::Callgrind;
use self::dhat::Dhat;
use self::load::Load;
use self::senders::Senders;
use self::valgrind::Valgrind;
use crate::cpus::Cpus;
use crate::side_by_side::args::stoa;
use crate::{Failure, connect, cpu_ns, pids, wait};

/// Times and counts the work of a member by its number of executors, and prints Markdown.
#[derive(clap::Args)]
pub struct Args {
    /// Numbers of executors to time, separated by commas [default: powers of two up to the CPUs]
    #[arg(long, value_delimiter = ',', value_parser = value_parser!(u16).range(1..=256))]
    timed: Vec<u16>,
    /// Numbers of executors whose instructions are counted, which needs valgrind
    #[arg(long, value_delimiter = ',', default_value = "1,2,4,8,16,32",
          value_parser = value_parser!(u16).range(1..=64))]
    counted: Vec<u16>,
    /// Number of shards [default: as many as executors]
    #[arg(long, value_parser = value_parser!(u16).range(1..=1024))]
    shards: Option<u16>,
    /// Loads, separated by commas
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "put,get,transaction,keep-alive,mutex,watched-put"
    )]
    loads: Vec<Load>,
    /// Cluster size; clients connect to every member
    #[arg(long, value_name = "N", default_value_t = 1,
          value_parser = value_parser!(u16).range(1..=5))]
    nodes: u16,
    /// Connects clients only to the leader
    #[arg(long)]
    leader_only: bool,
    /// Stoa binary to use instead of the one built from these sources
    #[arg(long, value_name = "PATH")]
    stoa: Option<PathBuf>,
    /// Runs one part [default: timed and counted]
    #[arg(long)]
    only: Option<Part>,
    /// Number of interleaved rounds of timing
    #[arg(long, default_value_t = 6, value_parser = value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Measured time of each load in each round, at most 10s
    #[arg(long, default_value = "1s", value_parser = crate::measured_time)]
    duration: Duration,
    /// The server's --tuning-profile; with the default, all cores share one WAL
    #[arg(long, default_value = "nvme-consumer")]
    profile: String,
    /// Leaves out the counts of each core, the chart and the ratios of the timed part
    #[arg(long)]
    brief: bool,
    /// Counts few operations, so that counts vary by several percent
    #[arg(long)]
    rough: bool,
    /// Keeps valgrind's profiles in this directory; member 0 is the leader
    #[arg(long, value_name = "DIR")]
    keep_profiles: Option<PathBuf>,
}

impl Args {
    /// The operations of `load` that warm the server up, and those that are then counted.
    fn operations(&self, load: Load) -> (usize, usize) {
        match self.rough {
            true => (0, load.few()),
            false => (load.few() / 2, load.enough()),
        }
    }

    fn keep_profile(&self, name: &str, text: &str) -> std::io::Result<()> {
        match &self.keep_profiles {
            Some(dir) => fs::write(dir.join(name), text),
            None => Ok(()),
        }
    }
}

#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
enum Part {
    /// Rates and CPU time
    Timed,
    /// Instructions, allocations and messages
    Counted,
    /// Bytes copied, on one executor whatever --counted says
    Copied,
}

/// One round of one load.
#[derive(Clone, Copy)]
struct Timed {
    per_second: f64,
    cpu_us: f64,
}

/// What each core did, divided by the operations of all members.
struct Counted {
    instructions: Vec<f64>,
    allocations: Vec<f64>,
    messages: Vec<f64>,
}

/// By load and number of executors.
type ByRun<T> = BTreeMap<(Load, u16), T>;

#[derive(Default)]
struct Results {
    timed: ByRun<Vec<Timed>>,
    /// Of each member, the leader first.
    counted: Vec<ByRun<Counted>>,
    /// The bytes that each member copied, divided by the operations of all members.
    copied: BTreeMap<Load, Vec<f64>>,
}

pub fn run(args: &Args) -> Result<(), Failure> {
    if args.duration > Duration::from_secs(10) {
        return Err("--duration must be at most 10s; give more --rounds".into());
    }
    let mut results = Results::default();
    results.counted.resize_with(args.nodes.into(), ByRun::new);
    let runs = |part| args.only.map_or(part != Part::Copied, |only| only == part);
    if args.only != Some(Part::Timed) {
        Valgrind::check_installed()?;
    }
    if let Some(dir) = &args.keep_profiles {
        fs::create_dir_all(dir).map_err(|e| format!("--keep-profiles {}: {e}", dir.display()))?;
    }
    let program = stoa("--stoa", args.stoa.as_deref(), None)?.program;
    let mut timed = args.timed.clone();
    if timed.is_empty() {
        let cpus = thread::available_parallelism()?.get().clamp(2, 256);
        timed.extend((0..=cpus.ilog2()).map(|power| 1 << power));
    }
    for round in (1..=args.rounds).filter(|_| runs(Part::Timed)) {
        for cores in &timed {
            eprintln!("round {round} of {}: timing {cores} executors", args.rounds);
            time(args, &program, *cores, &mut results)?;
        }
        timed.reverse();
    }
    for cores in args.counted.iter().filter(|_| runs(Part::Counted)) {
        eprintln!("counting on {cores} executors");
        count(args, &program, *cores, &mut results)?;
    }
    for load in args.loads.iter().filter(|_| runs(Part::Copied)) {
        eprintln!("counting the copies of {}", load.name());
        results.copied.insert(*load, copied(args, &program, *load)?);
    }
    print!("{}", show::markdown(&results, args));
    Ok(())
}

/// Times the loads with one CPU for each executor, which the clients share.
fn time(args: &Args, program: &Path, cores: u16, results: &mut Results) -> Result<(), Failure> {
    // With a spare CPU for its clients and the kernel, one executor would pass for nearly two.
    let cpus = Cpus::available()?;
    let [own, _] = cpus.divide(Some(usize::from(cores) * usize::from(args.nodes)));
    sched_setaffinity(None, &own)?;
    let timed = time_loads(args, program, cores, results);
    sched_setaffinity(None, &cpus.divide(None)[0])?;
    timed
}

fn time_loads(
    args: &Args,
    program: &Path,
    cores: u16,
    results: &mut Results,
) -> Result<(), Failure> {
    let (members, senders) = start(args, cores, program)?;
    for &load in BTreeSet::from_iter(&args.loads) {
        fill(load, &members)?;
        senders.prepare(load)?;
        let (before, began) = (cpu_ns(&members)?, Instant::now());
        let operations = senders.run(load, args.duration)?;
        let seconds = began.elapsed().as_secs_f64();
        let cpu_ns = cpu_ns(&members)?.saturating_sub(before);
        results.timed.entry((load, cores)).or_default().push(Timed {
            per_second: operations as f64 / seconds,
            cpu_us: cpu_ns as f64 / 1e3 / operations as f64,
        });
    }
    Ok(())
}

fn count(args: &Args, program: &Path, cores: u16, results: &mut Results) -> Result<(), Failure> {
    let callgrind = Callgrind::of(program)?;
    let (members, senders) = start(args, cores, &callgrind.program())?;
    let (pids, mut stock) = (pids(&members), None);
    let followers = members[1..]
        .iter()
        .map(|it| senders.wait(connect(it.addr())));
    let followers = followers.collect::<Result<Vec<_>, _>>()?;
    let catch_up = || {
        followers
            .iter()
            .try_for_each(|it| senders.wait(client::catch_up(it)))
    };
    let mail = || -> std::io::Result<Vec<_>> {
        let of = |it: &Target| of_each_core(it.addr(), "stoa_core_mail_sent_total");
        members.iter().map(of).collect()
    };
    for &load in BTreeSet::from_iter(&args.loads) {
        if let Some(read) = load.read()
            && stock.replace(read.stock()) != Some(read.stock())
        {
            callgrind.instrument(&pids, false)?;
            fill(load, &members)?;
        }
        callgrind.instrument(&pids, true)?;
        senders.prepare(load)?;
        if matches!(load, Load::Mutex | Load::LeaseLife) {
            senders.run_in_turn(load)?;
        }
        let (warm_up, wanted) = args.operations(load);
        senders.run_at_least(load, warm_up)?;
        catch_up()?;
        // A scrape sends messages too. Two in a row show how many.
        let (first, before) = (mail()?, mail()?);
        let (operations, profiles) = callgrind.count((&pids, cores), || {
            let operations = senders.run_at_least(load, wanted)?;
            catch_up().map(|()| operations)
        })?;
        let (operations, after) = (operations? as f64, mail()?);
        let each = |count: u64| count as f64 / operations;
        for (at, profiles) in profiles.iter().enumerate() {
            for (core, profile) in profiles.iter().enumerate() {
                let name = format!("{}-on-{cores}.member-{at}.core-{core}", load.name());
                args.keep_profile(&format!("callgrind.out.{name}"), &profile.text)?;
            }
            let scrape = before[at].iter().sum::<u64>() - first[at].iter().sum::<u64>();
            let sent = after[at]
                .iter()
                .zip(&before[at])
                .map(|(now, then)| now - then);
            let sent = sent.map(|it| it.saturating_sub(scrape / u64::from(cores)));
            let counted = Counted {
                instructions: profiles.iter().map(|it| each(it.instructions)).collect(),
                allocations: profiles.iter().map(|it| each(it.allocations)).collect(),
                messages: sent.map(each).collect(),
            };
            results.counted[at].insert((load, cores), counted);
        }
        if wait(Target::leader(&members)) != 0 {
            return Err("the leader changed during the count; the machine is too busy".into());
        }
    }
    Ok(())
}

/// The bytes that each member copies for an operation. DHAT reports only when a process exits, so
/// this is the difference between a cluster that runs the load and one that only prepares for it.
/// Members have one executor, since reaching several takes a random number of scrapes.
fn copied(args: &Args, program: &Path, load: Load) -> Result<Vec<f64>, Failure> {
    let dhat = Dhat::of(program)?;
    let (warm_up, wanted) = args.operations(load);
    // Two starts differ by megabytes, as members redial each other.
    let wanted = if args.rough { wanted } else { 4 * wanted };
    let life = |name: &str, wanted| -> Result<_, Failure> {
        let (mut members, senders) = start(args, 1, &dhat.program())?;
        fill(load, &members)?;
        senders.prepare(load)?;
        senders.run_at_least(load, warm_up)?;
        let operations = senders.run_at_least(load, wanted)?;
        drop(senders);
        for member in &members {
            wait(async { client::catch_up(&connect(member.addr()).await?).await })?;
        }
        let mut copied = Vec::new();
        for (at, member) in members.iter_mut().enumerate() {
            let pid = member.process().pid();
            member.stop()?;
            let (bytes, profile) = dhat.copied(pid)?;
            args.keep_profile(&format!("dhat.out.{name}.member-{at}"), &profile)?;
            copied.push(bytes as f64);
        }
        Ok((operations as f64, copied))
    };
    let (_, base) = life(&format!("{}-base", load.name()), 0)?;
    let (operations, all) = life(&load.name(), wanted)?;
    let each = |(all, base): (f64, f64)| (all - base) / operations;
    Ok(all.into_iter().zip(base).map(each).collect())
}

/// Starts the members, and waits until they have prepared their WALs. The first one leads.
fn start(args: &Args, cores: u16, program: &Path) -> Result<(Vec<Target>, Senders), Failure> {
    let launch = Launch {
        program: Some(program.to_owned()),
        ..Launch::bound()
    };
    let (count, shards) = (cores.to_string(), args.shards.unwrap_or(cores));
    let flags = [
        "--cores",
        &count,
        "--tuning-profile",
        &args.profile,
        "--quota-backend-bytes=-1",
    ];
    let mut members = Target::cluster_as(&Kind::Stoa(shards), args.nodes.into(), &flags, &launch)?;
    let leader = wait(Target::leader(&members));
    members.swap(0, leader);
    let asked = if args.leader_only { 1 } else { members.len() };
    let addrs: Vec<_> = members[..asked].iter().map(Target::addr).collect();
    let senders = Senders::connect(addrs, cores.into(), shards, &args.loads)?;
    for member in &members {
        let (deadline, mut quiet) = (Deadline::start(), 0);
        while quiet < 3 {
            deadline.check();
            thread::sleep(Duration::from_millis(50));
            quiet = if is_filling(member)? { 0 } else { quiet + 1 };
        }
    }
    Ok((members, senders))
}

/// Fills the stock that `load` reads, if any.
fn fill(load: Load, members: &[Target]) -> Result<(), Failure> {
    match load.read() {
        Some(read) => wait(read.stock().fill(members)),
        None => Ok(()),
    }
}

/// Whether a WAL lane is creating a spare segment.
fn is_filling(target: &Target) -> Result<bool, Failure> {
    for lane in target.store_dir().join("wal").read_dir()? {
        for file in lane?.path().read_dir()? {
            if file?.path().extension().is_none() {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
