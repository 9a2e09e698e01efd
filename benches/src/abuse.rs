//! Measures one client's put latency and the server's memory while other clients abuse the server,
//! first Stoa and then etcd. The abusive clients are in `attacks`.

mod attacks;

use std::time::{Duration, Instant};

use bytes::Bytes;
use hdrhistogram::Histogram;
use loadgen::measured::histogram;
use proto::etcdserverpb as pb;
use serde::Serialize;
use testkit::client::{Client, Status};
use testkit::peer;
use testkit::process::{peak_of, reset_peak};
use testkit::target::{Kind, Target};

use crate::Failure;
use attacks::{ALL, Attack, Fill};

/// Attacks Stoa and etcd and reports the impact on a well-behaved client.
#[derive(clap::Args)]
pub struct Args {
    /// Only these attacks, separated by commas
    #[arg(long, value_delimiter = ',', value_parser = named)]
    only: Vec<String>,
    /// Duration of each attack, in seconds
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Number of Stoa shards, with one executor per CPU [default: Stoa's defaults for both]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    shards: Option<u16>,
    /// Skip etcd
    #[arg(long)]
    alone: bool,
}

fn named(text: &str) -> Result<String, String> {
    if ALL.iter().any(|attack| attack.name == text) {
        return Ok(text.to_owned());
    }
    let names: Vec<&str> = ALL.iter().map(|attack| attack.name).collect();
    Err(format!("possible values: {}", names.join(", ")))
}

pub fn run(args: &Args) -> Result<(), Failure> {
    let etcd = peer::etcd().filter(|_| !args.alone);
    println!(
        "| attack | server | puts | failed | p50, ms | p99, ms | max, ms | memory before, MB | \
         growth, MB | retained, MB | closed connections |"
    );
    println!("|---|---|---|---|---|---|---|---|---|---|---|");
    let is_wanted =
        |attack: &&Attack| args.only.is_empty() || args.only.iter().any(|n| n == attack.name);
    for attack in ALL.iter().filter(is_wanted) {
        let duration = Duration::from_secs(args.seconds);
        show(
            attack,
            "stoa",
            &measure(
                args.shards.map_or(Kind::StoaByDefault, Kind::Stoa),
                attack,
                duration,
            )?,
        );
        if let Some(etcd) = &etcd {
            let kind = Kind::EtcdAt(etcd.path.clone());
            let name = format!("etcd {}", etcd.version);
            show(attack, &name, &measure(kind, attack, duration)?);
        }
    }
    println!();
    for attack in ALL.iter().filter(is_wanted) {
        println!("- `{}`: {}.", attack.name, attack.about);
    }
    Ok(())
}

fn show(attack: &Attack, server: &str, suffered: &Impact) {
    let Impact {
        puts,
        failed,
        p50_ms,
        p99_ms,
        max_ms,
        before_mb,
        grown_mb,
        kept_mb,
        ended,
        lives,
    } = suffered;
    let fate = if *lives { "" } else { " (it died)" };
    println!(
        "| {} | {server}{fate} | {puts} | {failed} | {p50_ms:.2} | {p99_ms:.1} | {max_ms:.0} | \
         {before_mb} | {grown_mb} | {kept_mb} | {ended} |",
        attack.name
    );
}

const PUT_LIMIT: Duration = Duration::from_secs(60);

/// Maximum wait for the server to release memory after an attack.
const RELEASE_WAIT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Serialize)]
struct Impact {
    puts: u64,
    /// Puts that failed or were not answered within a minute.
    failed: u64,
    p50_ms: f64,
    p99_ms: f64,
    max_ms: f64,
    /// Resident memory before the attack, MB.
    before_mb: u64,
    /// Peak growth during the attack.
    grown_mb: u64,
    /// Growth that remains up to 30 s after the attack.
    kept_mb: u64,
    /// Attacking connections that the server closed.
    ended: usize,
    lives: bool,
}

fn rss_mb(target: &Target) -> u64 {
    let usage = target.process().usage();
    usage.map_or(0, |usage| usage.rss_bytes / 1_000_000)
}

/// Measures `attack` on a fresh server of this kind for `duration`.
fn measure(kind: Kind, attack: &Attack, duration: Duration) -> Result<Impact, Failure> {
    let mut target = Target::start(kind, &[])?;
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build()?;
    let local = tokio::task::LocalSet::new();
    local.block_on(&runtime, fill(&target, attack.fill))?;
    let before_mb = rss_mb(&target);
    let pid = target.process().pid();
    reset_peak(pid)?;
    let running = attack.begin(target.addr());
    let (latencies, failed) = local.block_on(&runtime, puts(&target, duration));
    let peak_mb = peak_of(pid).unwrap_or(0) / 1_000_000;
    let ended = running.end();
    let lives = target.wait_exit(Duration::ZERO).ok().flatten().is_none();
    let end = Instant::now() + RELEASE_WAIT;
    while lives && Instant::now() < end && rss_mb(&target) > before_mb + 10 {
        std::thread::sleep(Duration::from_millis(500));
    }
    let ms = |ns: u64| ns as f64 / 1e6;
    Ok(Impact {
        puts: latencies.len(),
        failed,
        p50_ms: ms(latencies.value_at_quantile(0.5)),
        p99_ms: ms(latencies.value_at_quantile(0.99)),
        max_ms: ms(latencies.max()),
        before_mb,
        grown_mb: peak_mb.saturating_sub(before_mb),
        kept_mb: rss_mb(&target).saturating_sub(before_mb),
        ended,
        lives,
    })
}

async fn fill(target: &Target, fill: Fill) -> Result<(), Failure> {
    let client = Client::connect(target.addr()).await?;
    let put = |key: String, value: &Bytes| pb::PutRequest {
        key: key.into(),
        value: value.clone(),
        ..Default::default()
    };
    match fill {
        Fill::Nothing => {}
        Fill::Large(mb) => {
            let value = Bytes::from(vec![b'v'; 1 << 20]);
            for number in 0..mb {
                client
                    .put(&put(format!("large/{number:03}"), &value))
                    .await?;
            }
        }
        Fill::Many(keys) => {
            let value = Bytes::from(vec![b'v'; 100]);
            for from in (0..keys).step_by(128) {
                let puts = (from..keys.min(from + 128)).map(|number| pb::RequestOp {
                    request: Some(pb::request_op::Request::RequestPut(put(
                        format!("many/{number:07}"),
                        &value,
                    ))),
                });
                let txn = pb::TxnRequest {
                    success: puts.collect(),
                    ..Default::default()
                };
                client.txn(&txn).await?;
            }
        }
    }
    Ok(())
}

/// Sends sequential puts on a dedicated connection, reconnecting on error. Returns the latencies
/// and the failure count.
async fn puts(target: &Target, duration: Duration) -> (Histogram<u64>, u64) {
    let mut latencies = histogram();
    let (begun, mut failed, mut number) = (Instant::now(), 0, 0_u64);
    let mut client: Option<Client> = None;
    while begun.elapsed() < duration {
        let from = Instant::now();
        number += 1;
        match one_put(target, &mut client, number).await {
            Ok(()) => {
                let ns = u64::try_from(from.elapsed().as_nanos()).unwrap_or(u64::MAX);
                latencies.saturating_record(ns);
            }
            Err(_) => {
                failed += 1;
                client = None;
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        // Client think time.
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    (latencies, failed)
}

async fn one_put(target: &Target, client: &mut Option<Client>, number: u64) -> Result<(), Status> {
    if client.is_none() {
        let opened = Client::connect(target.addr()).await;
        *client = Some(opened.map_err(Status::transport)?.with_timeout(PUT_LIMIT));
    }
    let Some(client) = client else { return Ok(()) };
    let key = format!("second/{}", number % 100);
    client.put_pair(key, "v").await.map(drop)
}
