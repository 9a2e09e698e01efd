//! `stoa gateway start`: a TCP proxy to a cluster's members, like etcd's gateway, so that clients
//! on a host need only one address. It does not inspect the traffic.

use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser};
use client::span;
use rustix::net::sockopt;

use crate::config::LogConfig;
use crate::fatal::Exit;
use crate::log;
use crate::shutdown::{self, Signals};

/// The first argument that selects this subcommand.
pub const WORD: &str = "gateway";

/// Backoff after failing to accept a connection or to spawn its thread.
const FULL_PAUSE: Duration = Duration::from_secs(1);

/// TCP keepalive idle time and probe interval, matching Go's default.
const KEEPALIVE: Duration = Duration::from_secs(15);

/// Timeout for connecting to a member.
const DIAL_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Parser)]
#[command(
    name = "stoa gateway start",
    about = "Forward TCP connections to the members of a cluster",
    override_usage = "stoa gateway start [FLAGS]"
)]
struct Flags {
    #[arg(hide = true)]
    words: Vec<String>,
    /// Address to listen on for clients.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:23790")]
    listen_addr: String,
    /// Comma-separated HOST:PORT addresses of the members.
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:2379")]
    endpoints: Vec<String>,
    /// How long to wait before retrying an unreachable member.
    #[arg(long, value_name = "TIME", value_parser = span::parse, default_value = "1m")]
    retry_delay: Duration,
}

/// Describes `stoa gateway` for manual pages and completions.
pub fn command() -> clap::Command {
    let start = Flags::command().name("start");
    let about = start.get_about().cloned().unwrap_or_default();
    clap::Command::new(WORD).about(about).subcommand(start)
}

/// Runs the gateway until a signal stops it.
///
/// # Errors
/// The flags are invalid or the listen address cannot be bound.
pub fn run(args: &[String]) -> Result<(), Exit> {
    let program = std::iter::once("stoa".to_owned());
    let flags = match Flags::try_parse_from(program.chain(args.iter().cloned())) {
        Ok(flags) => flags,
        Err(error) if error.kind() == ErrorKind::DisplayHelp => {
            // Ignore errors such as a closed pipe.
            let _ = error.print();
            return Ok(());
        }
        Err(error) => {
            let text = error.to_string();
            let line = text.lines().next().unwrap_or_default();
            return Err(Exit::BadConfig(
                line.trim_start_matches("error: ").to_owned(),
            ));
        }
    };
    if flags.words != [WORD, "start"] {
        let usage = "usage: stoa gateway start [FLAGS]";
        return Err(Exit::BadConfig(usage.to_owned()));
    }
    log::install(&LogConfig::default()).map_err(Exit::BadConfig)?;
    let signals = Signals::block();
    let signals = signals.map_err(|error| Exit::ExecutorsFailed(error.to_string()))?;
    let address = &flags.listen_addr;
    let members = Arc::new(Members::new(&flags)?);
    let listener = TcpListener::bind(address);
    let listener = listener.map_err(|error| Exit::of_listener(address, &error, "--listen-addr"))?;
    runtime::descriptors::raise();
    let endpoints = flags.endpoints.join(",");
    tracing::info!(endpoints, "ready to proxy client requests");
    let _ = shutdown::notify(shutdown::SERVING);
    signals.exit_on_signal_during(|| accept(&listener, &members));
    Ok(())
}

fn accept(listener: &TcpListener, members: &Arc<Members>) {
    for client in listener.incoming() {
        let members = members.clone();
        let served = client.and_then(|client| {
            let serving = std::thread::Builder::new();
            serving.spawn(move || serve(&client, &members)).map(drop)
        });
        if let Err(error) = served {
            // Temporarily out of file descriptors or threads.
            tracing::warn!(%error, "failed to accept connection");
            std::thread::sleep(FULL_PAUSE);
        }
    }
}

struct Member {
    address: String,
    /// After a failed dial, the member is skipped until this time.
    rests_until: Mutex<Option<Instant>>,
}

struct Members {
    all: Vec<Member>,
    turn: AtomicUsize,
    retry_delay: Duration,
}

impl Members {
    fn new(flags: &Flags) -> Result<Self, Exit> {
        let own = addresses(&flags.listen_addr).unwrap_or_default();
        let member = |endpoint: &String| {
            let address = endpoint
                .split_once("://")
                .map_or(&**endpoint, |(_, rest)| rest);
            let found = match addresses(address) {
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                    let why = format!("--endpoints: {endpoint:?}: {error}; write host:port");
                    return Err(Exit::BadConfig(why));
                }
                // Every connection resolves the name again.
                found => found.unwrap_or_else(|error| {
                    tracing::warn!(address, %error, "failed to resolve endpoint; will retry");
                    Vec::new()
                }),
            };
            match found.iter().any(|address| own.contains(address)) {
                false => Ok(Member {
                    address: address.to_owned(),
                    rests_until: Mutex::default(),
                }),
                true => Err(Exit::BadConfig(format!(
                    "--endpoints: {endpoint} is the gateway's own listen address"
                ))),
            }
        };
        Ok(Self {
            all: flags
                .endpoints
                .iter()
                .map(member)
                .collect::<Result<_, _>>()?,
            turn: AtomicUsize::new(0),
            retry_delay: flags.retry_delay,
        })
    }

    /// Connects to the next reachable member, round-robin.
    fn connect(&self) -> Option<TcpStream> {
        let first = self.turn.fetch_add(1, Relaxed);
        (0..self.all.len()).find_map(|at| {
            let member = &self.all[(first + at) % self.all.len()];
            let rests = || {
                member
                    .rests_until
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
            };
            let now = Instant::now();
            if rests().is_some_and(|until| now < until) {
                return None;
            }
            let connected = dial(&member.address);
            // Running out of file descriptors locally must not deactivate the member.
            let is_here = |error: &io::Error| {
                matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
            };
            let is_gone = connected.as_ref().is_err_and(|error| !is_here(error));
            *rests() = is_gone.then(|| now + self.retry_delay);
            connected
                .inspect_err(|error| {
                    let address = &member.address;
                    tracing::warn!(address, %error, "deactivated endpoint");
                })
                .ok()
        })
    }
}

fn addresses(text: &str) -> io::Result<Vec<SocketAddr>> {
    text.to_socket_addrs().map(Iterator::collect)
}

fn dial(address: &str) -> io::Result<TcpStream> {
    let mut last = io::Error::from(io::ErrorKind::AddrNotAvailable);
    for address in addresses(address)? {
        match TcpStream::connect_timeout(&address, DIAL_MAX) {
            Ok(stream) => return Ok(stream),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Copies bytes in both directions until either side closes.
fn serve(client: &TcpStream, members: &Members) {
    let Some(member) = members.connect() else {
        return;
    };
    for stream in [client, &member] {
        let _ = stream.set_nodelay(true);
        let _ = sockopt::set_socket_keepalive(stream, true);
        let _ = sockopt::set_tcp_keepidle(stream, KEEPALIVE);
        let _ = sockopt::set_tcp_keepintvl(stream, KEEPALIVE);
    }
    let pass = |mut from: &TcpStream, mut to: &TcpStream| {
        let _ = io::copy(&mut from, &mut to);
        let _ = from.shutdown(Shutdown::Both);
        let _ = to.shutdown(Shutdown::Both);
    };
    std::thread::scope(|scope| {
        let back = std::thread::Builder::new().spawn_scoped(scope, || pass(&member, client));
        if back.is_ok() {
            pass(client, &member);
        }
    });
}
