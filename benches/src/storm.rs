//! Sends logins or TLS handshakes at a fixed rate and measures the impact on an established client,
//! on Stoa and on etcd in turn.

use std::cell::Cell;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use clap::ValueEnum;
use hdrhistogram::Histogram;
use loadgen::client::calls::put;
use loadgen::client::{Channel, Options, Status, frame, within};
use loadgen::measured::histogram;
use prost::Message;
use proto::etcdserverpb as pb;
use rustls::pki_types::ServerName;
use testkit::peer;
use testkit::target::Kind;
use tests::authority::{TestCa, TlsServer};
use tokio::net::TcpStream;
use tokio::task::LocalSet;
use tokio_rustls::TlsConnector;

use crate::Failure;
use crate::side_by_side::results::Spread;

/// Times the puts of one client while others log in or connect by TLS.
#[derive(clap::Args)]
pub struct Args {
    /// Only these storms, separated by commas
    #[arg(long, value_delimiter = ',')]
    only: Vec<Storm>,
    /// Logins per second
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    log_ins: u32,
    /// TLS handshakes per second
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u32).range(1..))]
    handshakes: u32,
    /// How long each storm lasts, seconds
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Number of rounds per server
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Skip etcd
    #[arg(long)]
    alone: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Storm {
    /// 50 users log in with their passwords, again and again
    LogIns,
    /// The same logins with wrong passwords
    WrongPasswords,
    /// Full TLS 1.3 handshakes, without session resumption
    Handshakes,
    /// The same with a 2048-bit RSA certificate
    RsaHandshakes,
}

impl Storm {
    fn name(self) -> String {
        let value = self.to_possible_value();
        value.map_or_else(String::new, |value| value.get_name().to_owned())
    }

    fn is_of_handshakes(self) -> bool {
        matches!(self, Self::Handshakes | Self::RsaHandshakes)
    }
}

/// Users that log in.
const USERS: usize = 50;

/// Connections that carry the logins.
const CONNECTIONS: usize = 16;

/// Put timeout.
const PUT_LIMIT: Duration = Duration::from_secs(5);

/// Delay between the established client's puts.
const PAUSE: Duration = Duration::from_millis(2);

pub fn run(args: &Args) -> Result<(), Failure> {
    let etcd = peer::etcd().filter(|_| !args.alone);
    let mut sides = vec![("stoa".to_owned(), Kind::StoaByDefault)];
    sides.extend(etcd.map(|etcd| (format!("etcd {}", etcd.version), Kind::EtcdAt(etcd.path))));
    println!(
        "| storm | server | offered/s | done/s | refused/s | put p50 before, ms | p99 | put p50 \
         during, ms | p99 | max | failed | server CPU, cores |"
    );
    println!("|---|---|---|---|---|---|---|---|---|---|---|---|");
    let is_wanted = |storm: &&Storm| args.only.is_empty() || args.only.contains(storm);
    for storm in Storm::value_variants().iter().filter(is_wanted) {
        let mut all: Vec<Vec<[f64; 9]>> = vec![Vec::new(); sides.len()];
        for _ in 0..args.rounds {
            for ((_, kind), all) in sides.iter().zip(&mut all) {
                all.push(measure(args, *storm, kind)?);
            }
        }
        for ((name, _), all) in sides.iter().zip(&all) {
            let rate = args.rate(*storm);
            print!("| {} | {name} | {rate} ", storm.name());
            for column in 0..9 {
                let spread = Spread::of(all.iter().map(|row| row[column]));
                let median = spread.map_or(f64::NAN, |spread| spread.median);
                let digits = if column < 2 { 0 } else { 2 };
                print!("| {median:.digits$} ");
            }
            println!("|");
        }
    }
    Ok(())
}

impl Args {
    fn rate(&self, storm: Storm) -> u32 {
        match storm {
            Storm::LogIns | Storm::WrongPasswords => self.log_ins,
            Storm::Handshakes | Storm::RsaHandshakes => self.handshakes,
        }
    }
}

/// The columns of the table after the offered rate.
fn measure(args: &Args, storm: Storm, kind: &Kind) -> Result<[f64; 9], Failure> {
    let authority = TestCa::new();
    match storm {
        Storm::RsaHandshakes => authority.make_rsa("server", 1, &["127.0.0.1"]),
        _ => authority.make("server", 1, &["127.0.0.1"]),
    }
    let flags = "--cert-file DIR/server.pem --key-file DIR/server.key";
    let server = TlsServer::start(kind, &authority, flags);
    let mut options = Options {
        endpoints: vec![server.target.endpoint()],
        dial_timeout: 60_000,
        ..Options::default()
    };
    if storm.is_of_handshakes() {
        options.endpoints = vec![server.url.clone()];
        options.cacert = Some(authority.file("ca.pem"));
    }
    let connector = storm.is_of_handshakes().then(|| authority.connector());
    let duration = Duration::from_secs(args.seconds);
    let mut old = options.clone();
    if !storm.is_of_handshakes() {
        on_a_runtime(add_users(options.clone()))??;
        old.user = Some("root:root".to_owned());
    }
    let rate = args.rate(storm);
    let cpu_ns = || server.target.process().usage().map(|usage| usage.cpu_ns);
    let measured = on_a_runtime(async {
        let channel = Channel::connect(&old, 0).await?;
        let (before, _) = puts(&channel, duration).await;
        let is_over = Arc::new(AtomicBool::new(false));
        let over = is_over.clone();
        let others = std::thread::spawn(move || {
            let came = on_a_runtime(offer(storm, options, connector, rate, &over));
            came.map_err(|e| e.to_string())
        });
        let (from, begun) = (cpu_ns()?, Instant::now());
        let (meanwhile, failed) = puts(&channel, duration).await;
        let (seconds, cpu) = (begun.elapsed().as_secs_f64(), cpu_ns()? - from);
        is_over.store(true, Ordering::Relaxed);
        let came = others.join().map_err(|_| "the storm panicked")???;
        Ok::<_, Failure>((before, meanwhile, failed, came, cpu, seconds))
    });
    let (before, meanwhile, failed, came, cpu, seconds) = measured??;
    let ms = |histogram: &Histogram<u64>, q| histogram.value_at_quantile(q) as f64 / 1e6;
    Ok([
        came.done as f64 / seconds,
        came.refused as f64 / seconds,
        ms(&before, 0.5),
        ms(&before, 0.99),
        ms(&meanwhile, 0.5),
        ms(&meanwhile, 0.99),
        ms(&meanwhile, 1.0),
        failed as f64,
        cpu as f64 / 1e9 / seconds,
    ])
}

fn on_a_runtime<T>(work: impl Future<Output = T>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    Ok(LocalSet::new().block_on(&runtime, work))
}

fn user(number: usize) -> String {
    format!("user{}", number % USERS)
}

async fn ask<A: Message + Default>(
    channel: &Channel,
    name: &str,
    request: &impl Message,
) -> Result<A, Status> {
    let path = format!("/etcdserverpb.Auth/{name}");
    channel
        .unary(&path, frame(&mut BytesMut::new(), request))
        .await
}

/// Adds root and the login users, each with its name as password, and enables auth.
async fn add_users(options: Options) -> Result<(), Status> {
    let channel = Channel::connect(&options, 0).await?;
    for name in std::iter::once("root".to_owned()).chain((0..USERS).map(user)) {
        let add = pb::AuthUserAddRequest {
            password: name.clone(),
            name,
            ..Default::default()
        };
        let _: pb::AuthUserAddResponse = ask(&channel, "UserAdd", &add).await?;
    }
    let grant = pb::AuthUserGrantRoleRequest {
        user: "root".to_owned(),
        role: "root".to_owned(),
    };
    let _: pb::AuthUserGrantRoleResponse = ask(&channel, "UserGrantRole", &grant).await?;
    let _: pb::AuthEnableResponse = ask(&channel, "AuthEnable", &pb::AuthEnableRequest {}).await?;
    Ok(())
}

/// Sends sequential puts. Returns the latencies and the failure count.
async fn puts(channel: &Channel, duration: Duration) -> (Histogram<u64>, u64) {
    let (mut latencies, mut failed) = (histogram(), 0);
    let begun = Instant::now();
    while begun.elapsed() < duration {
        let from = Instant::now();
        let put = within(PUT_LIMIT, channel.put(&put("before", "v"))).await;
        failed += u64::from(put.is_err());
        let ns = u64::try_from(from.elapsed().as_nanos()).unwrap_or(u64::MAX);
        latencies.saturating_record(ns);
        tokio::time::sleep(PAUSE).await;
    }
    (latencies, failed)
}

/// Outcomes of the storm's attempts.
#[derive(Clone, Copy, Default)]
struct Attempts {
    /// Includes wrong passwords that were checked and rejected.
    done: u64,
    refused: u64,
}

/// Starts `rate` attempts per second, open loop, until `is_over` is set.
async fn offer(
    storm: Storm,
    options: Options,
    connector: Option<TlsConnector>,
    rate: u32,
    is_over: &AtomicBool,
) -> Result<Attempts, Status> {
    let mut channels = Vec::new();
    if connector.is_none() {
        for _ in 0..CONNECTIONS {
            channels.push(Channel::connect(&options, 0).await?);
        }
    }
    let places = options.parsed_endpoints().map_err(Status::unavailable)?;
    let port = places.first().map_or(0, |place| place.port);
    let came = Rc::new(Cell::new(Attempts::default()));
    let (begun, mut offered) = (Instant::now(), 0);
    while !is_over.load(Ordering::Relaxed) {
        let due = (begun.elapsed().as_secs_f64() * f64::from(rate)) as usize;
        for number in offered..due {
            let channel = channels.get(number % CONNECTIONS).cloned();
            let (connector, came) = (connector.clone(), came.clone());
            tokio::task::spawn_local(async move {
                let one = match (channel, connector) {
                    (Some(channel), _) => log_in(&channel, number, storm).await,
                    (None, Some(connector)) => handshake(&connector, port).await.is_ok(),
                    (None, None) => false,
                };
                let mut now = came.get();
                *(if one { &mut now.done } else { &mut now.refused }) += 1;
                came.set(now);
            });
        }
        offered = due;
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(came.get())
}

/// Completes a TLS handshake and disconnects.
async fn handshake(connector: &TlsConnector, port: u16) -> io::Result<()> {
    let tcp = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
    let host = ServerName::from(IpAddr::from(Ipv4Addr::LOCALHOST));
    connector.connect(host, tcp).await.map(drop)
}

/// Returns whether the server checked the password.
async fn log_in(channel: &Channel, number: usize, storm: Storm) -> bool {
    let name = user(number);
    let is_wrong = storm == Storm::WrongPasswords;
    let password = if is_wrong {
        "wrong".to_owned()
    } else {
        name.clone()
    };
    let login = pb::AuthenticateRequest { name, password };
    match channel.authenticate(&login).await {
        Ok(_) => true,
        Err(refused) => is_wrong && refused.code == Status::INVALID_ARGUMENT,
    }
}
