//! Adds a member to a Stoa or etcd server that holds gigabytes while clients keep writing. Prints
//! the catch-up time, the impact on put latency and the peak memory of both members.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hdrhistogram::Histogram;
use loadgen::client::calls::{Values, op, put};
use loadgen::measured::histogram;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use testkit::client::{Client, run as wait};
use testkit::process::{Process, READY, peak_of, reset_peak};
use testkit::target::{Kind, Launch, Target};
use tokio::runtime::Builder;
use tokio::task::{JoinSet, LocalSet};

use crate::side_by_side::results::Spread;
use crate::{Failure, connect};

/// Measures a new member's catch-up time and its impact on clients.
#[derive(clap::Args)]
pub struct Args {
    /// MiB of values the new member has to fetch
    #[arg(long, default_value_t = 4096, value_parser = clap::value_parser!(u32).range(1..))]
    mib: u32,
    /// Value size, in bytes
    #[arg(long, default_value_t = 16384, value_parser = clap::value_parser!(u32).range(1..))]
    value_size: u32,
    /// Background puts per second
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Number of rounds per server
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
}

/// Writing clients; the rate is split between them.
const WRITERS: u32 = 16;

/// Length of the baseline measurement before the member is added.
const BEFORE: Duration = Duration::from_secs(10);

/// A member has caught up once a write is visible on it this soon after the acknowledgement.
const CAUGHT_UP: Duration = Duration::from_millis(100);

/// Timeout for a member's start, which includes the copy.
const START_MAX: Duration = Duration::from_secs(3600);

/// How often the new member's peak RSS is read while it starts.
const SAMPLE_EVERY: Duration = Duration::from_millis(10);

/// Concurrent requests during the preload.
const FILLERS: u64 = 8;

/// Bytes of values in one transaction.
const TXN_BYTES: u64 = 1 << 20;

/// Extra length of the random buffer that values are sliced from.
const FILLER_BYTES: usize = 64 << 10;

/// The measurements of one round.
struct Cost {
    in_step_s: f64,
    before: Histogram<u64>,
    meanwhile: Histogram<u64>,
    /// Peak RSS in bytes while the new member catches up.
    sender_peak: u64,
    receiver_peak: u64,
}

pub fn run(args: &Args) -> Result<(), Failure> {
    let sides = crate::fail_over::sides()?;
    let mut costs: [Vec<Cost>; 2] = Default::default();
    for _ in 0..args.rounds {
        for ((_, kind), costs) in sides.iter().zip(&mut costs) {
            costs.push(one_member(args, kind)?);
        }
    }
    println!(
        "| server | MiB | catch-up, s: median | worst | puts before, ms: p50 | p99 | puts \
         during, ms: p50 | p99 | max | peak RSS, MiB: sender | receiver |"
    );
    println!("|---|---|---|---|---|---|---|---|---|---|---|");
    for ((name, _), costs) in sides.iter().zip(&costs) {
        let of = |figure: &dyn Fn(&Cost) -> f64| Spread::of(costs.iter().map(figure));
        let ms = |puts: &Histogram<u64>, at: f64| puts.value_at_quantile(at) as f64 / 1e6;
        let median = |figure: &dyn Fn(&Cost) -> f64| of(figure).map_or(f64::NAN, |it| it.median);
        let times = of(&|cost| cost.in_step_s).ok_or("nothing was measured")?;
        println!(
            "| {name} | {} | {:.1} | {:.1} | {:.2} | {:.1} | {:.2} | {:.1} | {:.0} | \
             {:.0} | {:.0} |",
            args.mib,
            times.median,
            times.highest,
            median(&|cost| ms(&cost.before, 0.5)),
            median(&|cost| ms(&cost.before, 0.99)),
            median(&|cost| ms(&cost.meanwhile, 0.5)),
            median(&|cost| ms(&cost.meanwhile, 0.99)),
            median(&|cost| ms(&cost.meanwhile, 1.0)),
            median(&|cost| (cost.sender_peak >> 20) as f64),
            median(&|cost| (cost.receiver_peak >> 20) as f64),
        );
    }
    Ok(())
}

fn one_member(args: &Args, kind: &Kind) -> Result<Cost, Failure> {
    let launch = Launch {
        limit: START_MAX,
        ..Launch::bound()
    };
    let quota = ((2 * u64::from(args.mib) + 1024) << 20).to_string();
    let quota = ["--quota-backend-bytes", &quota];
    let mut first = Target::prepare_as(kind.clone(), &quota, launch)?;
    first.restart()?;
    fill(args, first.addr())?;
    let writers = Writers::start(first.addr(), args.rate);
    std::thread::sleep(BEFORE);
    let before = writers.end()?;

    let mut member = Target::newcomer(&first)?;
    member.set_members(&[first.named_url(), member.named_url()]);
    let existing = ["--initial-cluster-state", "existing"];
    member.set_extra(&[&quota[..], &existing[..]].concat());
    let writers = Writers::start(first.addr(), args.rate);
    reset_peak(first.process().pid())?;
    let begun = Instant::now();
    wait(add_learner(&first, &member))?;
    let (receiver, start_peak) = start(&member)?;
    wait(await_catch_up(&first, &member))?;
    let in_step_s = begun.elapsed().as_secs_f64();
    Ok(Cost {
        in_step_s,
        before,
        meanwhile: writers.end()?,
        sender_peak: peak_of(first.process().pid())?,
        receiver_peak: start_peak.max(peak_of(receiver.pid())?),
    })
}

/// Starts the member and returns it with its peak RSS until it was ready. Stoa re-executes itself
/// after a copy, which resets the kernel's figure, so one reading at the end would miss the copy.
fn start(member: &Target) -> Result<(Process, u64), Failure> {
    let mut process = Process::spawn(&mut member.command(), &member.log_path())?;
    let begun = Instant::now();
    let mut peak: u64 = 0;
    while let Err(error) = process.wait_for_line(READY, 0, SAMPLE_EVERY) {
        if error.kind() != ErrorKind::TimedOut || begun.elapsed() > START_MAX {
            return Err(error.into());
        }
        // There is no figure during the re-execution.
        peak = peak.max(peak_of(process.pid()).unwrap_or(0));
    }
    Ok((process, peak))
}

/// Preloads incompressible values under distinct keys.
fn fill(args: &Args, addr: SocketAddr) -> Result<(), Failure> {
    let value_size = u64::from(args.value_size);
    let puts = (TXN_BYTES / value_size).clamp(1, 100);
    let all = (u64::from(args.mib) << 20) / value_size;
    let (puts_each, size) = (all.div_ceil(FILLERS), args.value_size as usize);
    on_one_thread(async move {
        let mut fillers = JoinSet::new();
        for filler in 0..FILLERS {
            fillers.spawn_local(async move {
                let channel = connect(addr).await?;
                let mut values = Values::new(filler, size + FILLER_BYTES);
                for from in (0..puts_each).step_by(puts as usize) {
                    let numbers = from..puts_each.min(from + puts);
                    let put = |number| {
                        let key = format!("data/{filler}/{number:09}");
                        op(Request::RequestPut(put(key, values.cut(size))))
                    };
                    let txn = pb::TxnRequest {
                        success: numbers.map(put).collect(),
                        ..Default::default()
                    };
                    channel.txn(&txn).await?;
                }
                Ok::<_, Failure>(())
            });
        }
        while let Some(ended) = fillers.join_next().await {
            ended??;
        }
        Ok(())
    })
}

fn on_one_thread<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, work)
}

async fn add_learner(first: &Target, member: &Target) -> Result<(), Failure> {
    let request = pb::MemberAddRequest {
        peer_urls: vec![member.peer_url()],
        is_learner: true,
    };
    let client = Client::connect(first.addr()).await?;
    let path = "/etcdserverpb.Cluster/MemberAdd";
    client
        .unary::<_, pb::MemberAddResponse>(path, &request)
        .await?;
    Ok(())
}

/// Waits until `member` lags `first` by less than `CAUGHT_UP`.
async fn await_catch_up(first: &Target, member: &Target) -> Result<(), Failure> {
    let (first, member) = (connect_to(first).await?, connect_to(member).await?);
    let question = pb::RangeRequest {
        key: Bytes::from_static(b"marker"),
        serializable: true,
        ..Default::default()
    };
    loop {
        let put = first.put_pair("marker", "v").await?;
        let revision = put.header.unwrap_or_default().revision;
        let acknowledged = Instant::now();
        while acknowledged.elapsed() < CAUGHT_UP {
            let known = member.range(&question).await?.header.unwrap_or_default();
            if known.revision >= revision {
                return Ok(());
            }
        }
    }
}

async fn connect_to(target: &Target) -> Result<Client, Failure> {
    Ok(Client::connect(target.addr()).await?)
}

/// Clients that put at a constant rate from a background thread.
struct Writers {
    is_over: Arc<AtomicBool>,
    thread: JoinHandle<Result<Histogram<u64>, String>>,
}

impl Writers {
    fn start(addr: SocketAddr, rate: u32) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let over = is_over.clone();
        let thread = std::thread::spawn(move || {
            let written = on_one_thread(async move {
                let mut writers = JoinSet::new();
                for writer in 0..WRITERS {
                    writers.spawn_local(write(addr, writer, rate, over.clone()));
                }
                let mut all = histogram();
                while let Some(ended) = writers.join_next().await {
                    all.add(ended??)?;
                }
                Ok(all)
            });
            written.map_err(|error| error.to_string())
        });
        Self { is_over, thread }
    }

    /// Stops the writers and returns their put latencies in nanoseconds.
    fn end(self) -> Result<Histogram<u64>, Failure> {
        self.is_over.store(true, Ordering::Relaxed);
        let ended = self.thread.join();
        Ok(ended.map_err(|_| "a writer panicked")??)
    }
}

/// Measures latency from each put's scheduled time, to avoid coordinated omission.
async fn write(
    addr: SocketAddr,
    writer: u32,
    rate: u32,
    is_over: Arc<AtomicBool>,
) -> Result<Histogram<u64>, Failure> {
    let channel = connect(addr).await?;
    let mut latencies = histogram();
    let every = Duration::from_secs(1) * WRITERS / rate;
    let mut due = tokio::time::Instant::now() + every * writer / WRITERS;
    for number in 0.. {
        if is_over.load(Ordering::Relaxed) {
            break;
        }
        tokio::time::sleep_until(due).await;
        let key = format!("writer/{writer}/{}", number % 100);
        channel
            .put(&put(key, Bytes::from_static(&[b'v'; 128])))
            .await?;
        latencies.saturating_record(due.elapsed().as_nanos() as u64);
        due += every;
    }
    Ok(latencies)
}
