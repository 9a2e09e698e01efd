//! Shows how a single node scales with its executors. It times the real server under a light
//! `load` on as many executors as there are CPUs, counts instructions and messages on more than
//! that, and makes a `projection` from the counts.

mod callgrind;
mod connection;
mod load;
mod projection;
mod show;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use clap::value_parser;
use testkit::limit::Deadline;
use testkit::node;
use testkit::page::{of_each_core, samples};
use testkit::target::{Kind, Launch, Target};

use self::callgrind::Callgrind;
use self::load::{CONNECTIONS_PER_CORE, Client, Load};
use crate::Failure;

/// One thread sends the load of this many executors.
const CORES_PER_SENDER: usize = 8;

/// Times and counts the work of one node by its number of executors, and prints Markdown.
#[derive(clap::Args)]
pub struct Args {
    /// Numbers of executors to time, separated by commas [default: powers of two up to the CPUs]
    #[arg(long, value_delimiter = ',', value_parser = value_parser!(u16).range(1..=256))]
    timed: Vec<u16>,
    /// Numbers of executors whose instructions are counted, which needs valgrind
    #[arg(long, value_delimiter = ',', default_value = "1,2,4,8,16,32",
          value_parser = value_parser!(u16).range(1..=64))]
    counted: Vec<u16>,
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
    /// Leaves out the counts of each core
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

/// What each core did, divided by the operations of the whole node.
struct Counted {
    instructions: Vec<f64>,
    messages: Vec<f64>,
}

/// By load and number of executors.
#[derive(Default)]
struct Results {
    timed: BTreeMap<(Load, u16), Vec<Timed>>,
    counted: BTreeMap<(Load, u16), Counted>,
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
    let mut timed = args.timed.clone();
    if timed.is_empty() {
        let cpus = thread::available_parallelism()?.get().clamp(2, 256);
        timed.extend((0..=cpus.ilog2()).map(|power| 1 << power));
    }
    for round in (1..=args.rounds).filter(|_| runs(Part::Timed)) {
        for cores in &timed {
            eprintln!("round {round} of {}: timing {cores} executors", args.rounds);
            time(args, *cores, &mut results)?;
        }
        timed.reverse();
    }
    for cores in args.counted.iter().filter(|_| runs(Part::Counted)) {
        eprintln!("counting on {cores} executors");
        count(args, *cores, &mut results)?;
    }
    print!("{}", show::markdown(&results, args.brief));
    Ok(())
}

fn time(args: &Args, cores: u16, results: &mut Results) -> Result<(), Failure> {
    let (target, mut clients) = start(args, cores, node::stoa()?)?;
    for load in Load::ALL {
        clients.iter_mut().try_for_each(|it| it.prepare(load))?;
        let (before, began) = (target.process().activity()?, Instant::now());
        let is_over = |round| round > 0 && began.elapsed() >= args.duration;
        let operations: usize = thread::scope(|scope| {
            let shares = clients.chunks_mut(CORES_PER_SENDER * CONNECTIONS_PER_CORE);
            let senders = shares.map(|share| scope.spawn(move || load::run(share, is_over)));
            let senders: Vec<_> = senders.collect();
            let ended = senders
                .into_iter()
                .map(|it| it.join().expect("a sender ends"));
            ended.sum::<Result<_, _>>()
        })?;
        let seconds = began.elapsed().as_secs_f64();
        let cpu_ns = target
            .process()
            .activity()?
            .cpu_ns
            .saturating_sub(before.cpu_ns);
        results.timed.entry((load, cores)).or_default().push(Timed {
            per_second: operations as f64 / seconds,
            cpu_us: cpu_ns as f64 / 1e3 / operations as f64,
        });
    }
    check_events(&target)
}

fn count(args: &Args, cores: u16, results: &mut Results) -> Result<(), Failure> {
    let callgrind = Callgrind::of(&node::stoa()?)?;
    let (target, mut clients) = start(args, cores, callgrind.program())?;
    let (pid, addr) = (target.process().pid(), target.addr());
    callgrind.instrument(pid)?;
    let mail = || of_each_core(addr, "stoa_core_mail_sent_total");
    for load in Load::ALL {
        clients.iter_mut().try_for_each(|it| it.prepare(load))?;
        // A scrape sends messages too. Two in a row show how many.
        let (first, before) = (mail()?, mail()?);
        let work = || load::run(&mut clients, |round| round == 1);
        let (operations, instructions) = callgrind.count((pid, cores), work)?;
        let (operations, after) = (operations? as f64, mail()?);
        let scrape = (before.iter().sum::<u64>() - first.iter().sum::<u64>()) / u64::from(cores);
        let sent = after.iter().zip(&before);
        let sent = sent.map(|(after, before)| (after - before).saturating_sub(scrape));
        let each = |count: u64| count as f64 / operations;
        let counted = Counted {
            instructions: instructions.into_iter().map(each).collect(),
            messages: sent.map(each).collect(),
        };
        results.counted.insert((load, cores), counted);
    }
    check_events(&target)
}

/// Starts a server with a shard on each core, and waits until it has prepared its WAL.
fn start(args: &Args, cores: u16, program: PathBuf) -> Result<(Target, Vec<Client>), Failure> {
    let launch = Launch {
        program: Some(program),
        ..Launch::bound()
    };
    let count = cores.to_string();
    let flags = [
        "--cores",
        &count,
        "--tuning-profile",
        &args.profile,
        "--quota-backend-bytes=-1",
    ];
    let mut target = Target::prepare_as(Kind::StoaByDefault, &flags, launch)?;
    target.restart()?;
    let clients = load::connect(target.addr(), cores)?;
    let (deadline, mut quiet) = (Deadline::start(), 0);
    while quiet < 3 {
        deadline.check();
        thread::sleep(Duration::from_millis(50));
        quiet = if is_filling(&target)? { 0 } else { quiet + 1 };
    }
    Ok((target, clients))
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

/// The load does not look at the events, so this checks that there were some.
fn check_events(target: &Target) -> Result<(), Failure> {
    match samples(target.addr()).get("etcd_debugging_mvcc_events_total") {
        Some(events) if *events > 0.0 => Ok(()),
        _ => Err("the watchers got no events".into()),
    }
}
