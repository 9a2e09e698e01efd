//! Incoming peer connections. Core 0 accepts them and reads up to the hello, which names a core.
//! That core verifies that the peer is a member and serves the connection.

use std::future::pending;
use std::io;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use engine::group::types::Peer;
use engine::ids::MemberId;
use flume::{Receiver, Sender};
use runtime::executor::spawn_scheduled;
use runtime::listen::Listener;
use runtime::seam::Listen;
use runtime::tcp::CoalescedStream;
use runtime::timer::Sleep;
use rustls::ServerConnection;

use super::callers::Caller;
use super::connection::Connection;
use super::dial::Links;
use super::founders::Founder;
use super::frame::Kind;
use super::greeting::{Greeting, Wire, greet, reject_connection};
use super::hello::{self, Hello, Lane, Welcome};
use super::link::{Link, Local};
use super::split::SplitGuard;
use super::stream::{self, GREETING_MAX, Stream};
use super::{introduction, pages, refusal};
use crate::Core;
use crate::grpc::{Code, Status};
use crate::net::silent::Silent;
use crate::tls::Tls;

/// Backoff after `accept` fails, typically for lack of descriptors or memory.
const RETRY: Duration = Duration::from_millis(50);

/// Capacity of each core's queue of accepted connections.
const ACCEPTED_MAX: usize = 256;

/// Maximum connections that have yet to send a hello. Beyond that the oldest is closed.
const SILENT_MAX: usize = 256;

/// A connection being handed to its target core.
#[derive(Debug)]
pub struct Accepted {
    socket: OwnedFd,
    received: Vec<u8>,
    tls: Option<Box<ServerConnection>>,
    hello: Hello,
    /// The protocol version to speak.
    version: u16,
}

/// Creates one handoff channel per core.
pub fn handoff_channels(cores: u16) -> (Vec<Sender<Accepted>>, Vec<Receiver<Accepted>>) {
    let way = |_| flume::bounded(ACCEPTED_MAX);
    (0..cores).map(way).unzip()
}

/// Core 0: accepts connections and hands each to the core it is addressed to.
pub async fn listen(
    listener: Listener,
    cores: Rc<[Sender<Accepted>]>,
    own: Rc<Core>,
    tls: Option<Arc<Tls>>,
    founder: Founder,
) {
    let silent = Silent::new(SILENT_MAX);
    loop {
        let Ok((io, peer)) = listener.accept().await else {
            Sleep::new(RETRY).await;
            continue;
        };
        let (cores, own, silent) = (cores.clone(), own.clone(), silent.clone());
        let tls = tls.clone();
        drop(spawn_scheduled(async move {
            let greeting = receive(io, &own, tls.as_deref(), founder);
            let timeout = Sleep::new(GREETING_MAX);
            match silent.enter().hear(greeting, timeout, pending()).await {
                Ok(None | Some(None)) => {}
                Ok(Some(Some(accepted))) => {
                    let core = usize::from(accepted.hello.core) % cores.len();
                    // If the core's queue is full, drop the connection; the peer will redial.
                    let _ = cores[core].try_send(accepted);
                }
                Err(error) => {
                    tracing::info!(target: "debug", ?peer, %error, "peer handshake failed")
                }
            }
        }));
    }
}

/// Reads a member's hello. Serves a request for a page directly and returns `None`.
async fn receive(
    io: CoalescedStream,
    own: &Core,
    tls: Option<&Tls>,
    founder: Founder,
) -> io::Result<Option<Accepted>> {
    let (mut wire, greeting) = greet(io, tls).await?;
    let (hello, version) = match greeting {
        Greeting::Member(hello, version) => (hello, version),
        Greeting::Page(path) => {
            pages::answer(wire.io(), &path, own, founder.standing(own), founder.origin).await?;
            return Ok(None);
        }
        Greeting::Incompatible(_) => return Ok(None),
    };
    let (io, tls) = match wire {
        Wire::Plain(io) => (io, None),
        Wire::Tls(io) => {
            let (io, tls) = io.into_inner();
            (io, Some(Box::new(tls)))
        }
    };
    let (socket, received) = io.into_socket()?;
    Ok(Some(Accepted {
        socket,
        received,
        tls,
        hello,
        version,
    }))
}

/// Serves the peer connections handed to this core.
pub async fn serve(local: Rc<Local>, links: Rc<Links>, accepted: Receiver<Accepted>) {
    let guard = Rc::new(SplitGuard::new(local.token));
    while let Ok(accepted) = accepted.recv_async().await {
        let (local, links, guard) = (local.clone(), links.clone(), guard.clone());
        drop(spawn_scheduled(async move {
            let (core, hello, version) = (&local.core, accepted.hello, accepted.version);
            // The connection may already be closed.
            let Ok(io) = resume(accepted, local.tls.as_deref()).await else {
                return;
            };
            let member = format!("{:x}", hello.from);
            let own = hello::to(core, hello.from, local.run);
            let checked = hello.check(&own, &core.context().members()).and_then(|()| {
                let checked = core.context().meetings().check_level(hello.level);
                checked.map_err(|why| Status::new(hello::OUTDATED, why.to_string()))
            });
            if let Err(why) = checked {
                let error = reject_peer(core, &guard, io, hello, why).await;
                if refusal::should_log(hello.from, &error) {
                    tracing::info!(member, %error, "refused a peer connection");
                }
                return;
            }
            // A member that was just added may have no link yet, and dials again.
            let Some(link) = links.get(hello.from) else {
                return;
            };
            if hello.lane == Lane::Sentinel {
                return link.watch_sentinel(hello.run, io).await;
            }
            let error = crate::tls::go_errors::of(&serve_one(&link, io, &hello, version).await);
            let peer = link.peer();
            tracing::info!(
                member,
                name = peer.name,
                peer_urls = peer.peer_urls.join(","),
                %error,
                "incoming peer connection closed"
            );
        }));
    }
}

/// Rebuilds the stream on this core.
async fn resume(accepted: Accepted, tls: Option<&Tls>) -> io::Result<Stream> {
    let mut io = CoalescedStream::new(accepted.socket)?;
    io.unread(&accepted.received);
    stream::watch_host(&io, accepted.hello.lane);
    Ok(match tls.zip(accepted.tls) {
        Some((tls, connection)) => Box::new(tls.resume(io, *connection).await?),
        None => Box::new(io),
    })
}

/// Rejects a peer whose `hello` does not match this core's, for the reason `why`.
async fn reject_peer(
    core: &Rc<Core>,
    guard: &SplitGuard,
    mut io: Stream,
    hello: Hello,
    mut why: Status,
) -> io::Error {
    let is_stranger = why.code == hello::STRANGER;
    let is_final = matches!(why.code, hello::REMOVED | hello::OUTDATED);
    let is_judged = !is_final && SplitGuard::is_interested(core);
    if is_judged {
        why.code = hello::STRANGER;
    } else if why.code == hello::DATA_MISMATCH && !core.context().status.is_recovered() {
        // This node has not caught up either, so its rejection must not be fatal to the peer.
        why.code = Code::FailedPrecondition;
    }
    let error = reject_connection(&mut io, &why).await;
    let is_heard = is_judged || is_stranger && core.cluster.wants_introductions();
    // If the introduction fails, the peer will call again.
    if is_heard && let Ok((members, token)) = introduction::receive(&mut io).await {
        let caller = Caller {
            hello,
            members,
            token,
        };
        if is_judged {
            guard.judge(core, &caller).await;
        }
        if is_stranger {
            core.cluster.receive_introduction(caller.members);
        }
    }
    error
}

async fn serve_one(link: &Rc<Link>, mut io: Stream, hello: &Hello, version: u16) -> io::Error {
    if link.is_duplicate(hello.run).await {
        return reject_connection(&mut io, &duplicate_member(hello.from, &link.peer())).await;
    }
    if hello.lane == Lane::Bulk && !hello.has_timers_of(&link.hello) {
        tracing::warn!(
            member = format!("{:x}", hello.from),
            name = link.peer().name,
            peer_urls = link.peer().peer_urls.join(","),
            heartbeat_ms = hello.heartbeat_ms,
            election_ms = hello.election_ms,
            remedy = "use the same --heartbeat-interval and --election-timeout on all members",
            "peer uses different Raft timing"
        );
    }
    let welcome = Welcome {
        run: link.hello.run,
        cores: link.local.core.context().cores,
        version,
    };
    let connection = Connection::new(hello, hello.run, false, link.counters.clone());
    connection
        .outbox
        .answer(Kind::Answer, 0, &[welcome.encode()]);
    link.run(connection, io, BytesMut::new()).await
}

/// The error for a duplicate member: two hosts with the same data or flags.
fn duplicate_member(member: MemberId, peer: &Peer) -> Status {
    let why = format!(
        "another process is already running as member {member:x} at {}: its data directory was \
         copied, or its name and URLs were reused; move the duplicate's data aside and add it as \
         a new member",
        peer.peer_urls.join(",")
    );
    Status::new(hello::DUPLICATE_MEMBER, why)
}
