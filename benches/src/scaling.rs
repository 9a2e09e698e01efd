//! Shows how a lone member or a cluster scales with its executors. It times the real server under a
//! light `load` on as many executors as there are CPUs, counts instructions and messages on more
//! than that, and makes a `projection` from the counts.

mod callgrind;
mod client;
mod load;
mod projection;
mod senders;
mod show;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use clap::value_parser;
use testkit::limit::Deadline;
use testkit::page::of_each_core;
use testkit::target::{Kind, Launch, Target};

use self::callgrind::Callgrind;
use self::load::Load;
use self::senders::Senders;
use crate::side_by_side::args::stoa;
use crate::{Failure, connect, cpu_ns, wait};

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
    /// Cluster size; clients connect to every member, and the leader and a follower are counted
    #[arg(long, value_name = "N", default_value_t = 1,
          value_parser = value_parser!(u16).range(1..=5))]
    nodes: u16,
    /// Connects clients only to the leader
    #[arg(long)]
    leader_only: bool,
    /// Stoa binary to use instead of the one built from these sources
    #[arg(long, value_name = "PATH")]
    stoa: Option<PathBuf>,
    /// Runs one of the two parts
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
}

#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
enum Part {
    Timed,
    Counted,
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
    messages: Vec<f64>,
}

/// By load and number of executors.
type ByRun<T> = BTreeMap<(Load, u16), T>;

#[derive(Default)]
struct Results {
    timed: ByRun<Vec<Timed>>,
    /// Of the leader, and of a follower if there is one.
    counted: [ByRun<Counted>; 2],
}

pub fn run(args: &Args) -> Result<(), Failure> {
    if args.duration > Duration::from_secs(10) {
        return Err("--duration must be at most 10s; give more --rounds".into());
    }
    let mut results = Results::default();
    let runs = |part| args.only.is_none_or(|only| only == part);
    if runs(Part::Counted) {
        Callgrind::check_installed()?;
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
    print!("{}", show::markdown(&results, args));
    Ok(())
}

fn time(args: &Args, program: &Path, cores: u16, results: &mut Results) -> Result<(), Failure> {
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
    let counted = &members[..members.len().min(2)];
    let pids: Vec<_> = counted.iter().map(|it| it.process().pid()).collect();
    let follower = members.get(1).map(|it| senders.wait(connect(it.addr())));
    let (follower, mut stock) = (follower.transpose()?, None);
    let catch_up = || {
        follower
            .iter()
            .try_for_each(|it| senders.wait(client::catch_up(it)))
    };
    let mail = || -> std::io::Result<Vec<_>> {
        let of = |it: &Target| of_each_core(it.addr(), "stoa_core_mail_sent_total");
        counted.iter().map(of).collect()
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
        catch_up()?;
        // A scrape sends messages too. Two in a row show how many.
        let (first, before) = (mail()?, mail()?);
        let (operations, instructions) = callgrind.count((&pids, cores), || {
            let mut operations = 0;
            while operations < load.enough() {
                operations += senders.run(load, Duration::ZERO)?;
            }
            catch_up().map(|()| operations)
        })?;
        let (operations, after) = (operations? as f64, mail()?);
        let each = |count: u64| count as f64 / operations;
        for (at, instructions) in instructions.into_iter().enumerate() {
            let scrape = before[at].iter().sum::<u64>() - first[at].iter().sum::<u64>();
            let sent = after[at]
                .iter()
                .zip(&before[at])
                .map(|(now, then)| now - then);
            let sent = sent.map(|it| it.saturating_sub(scrape / u64::from(cores)));
            let counted = Counted {
                instructions: instructions.into_iter().map(each).collect(),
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
    let senders = Senders::connect(addrs, cores.into(), shards)?;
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
