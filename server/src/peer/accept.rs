//! Incoming peer connections. Core 0 accepts them and reads which core each is addressed to. That
//! core verifies that the peer is a member and serves the connection.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use engine::group::types::Members;
use engine::node::message::peer_wire;
use flume::{Receiver, Sender};
use futures::channel::oneshot;
use futures::future::{Either, select};
use runtime::executor::spawn_scheduled;
use runtime::listen::Listener;
use runtime::seam::Listen;
use runtime::tcp::CoalescedStream;
use runtime::timer::Sleep;
use tokio::io::AsyncReadExt;

use super::admission::Admission;
use super::call_head::take_call_head;
use super::callers::Caller;
use super::connection::{self, Outbox};
use super::dial::Links;
use super::frame::{self, Frame, Kind};
use super::greeting::{reject_connection, tls_handshake};
use super::hello::{self, HELLO_BYTES, Hello};
use super::refusal::refuse;
use super::split::SplitGuard;
use super::stream::{self, GREETING_MAX, PREFACE_BYTES, Stream, within};
use super::{introduction, pages};
use crate::Core;
use crate::api::Api;
use crate::auth::Authenticator;
use crate::grpc::service::Service;
use crate::grpc::{Code, Metadata, Status};
use crate::metrics::CoreMetrics;
use crate::net::conn::HANDSHAKE;
use crate::net::silent::Silent;
use crate::tls::Tls;

/// Timeout for a new connection's hello or TLS preface.
const HELLO_MAX: Duration = Duration::from_secs(2);

/// Warn if a connected member has been unreachable at its own URLs for this long.
const UNHEARD_MAX: Duration = Duration::from_secs(5);

/// Backoff after `accept` fails, typically for lack of descriptors or memory.
const RETRY: Duration = Duration::from_millis(50);

/// Capacity of each core's queue of accepted connections.
const ACCEPTED_MAX: usize = 256;

/// Maximum connections waiting for their first bytes. Beyond that the oldest is closed.
const SILENT_MAX: usize = 256;

/// A connection being handed to its target core.
#[derive(Debug)]
pub struct Accepted {
    socket: OwnedFd,
    received: Vec<u8>,
    core: u16,
    /// `None` for TLS connections, whose handshake runs on the target core.
    hello: Option<Hello>,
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
            let greeting = async {
                match tls {
                    Some(tls) => greet_secured(io, peer, &own, &tls).await,
                    None => greet(io, &own).await,
                }
            };
            let timeout = Sleep::new(HELLO_MAX);
            match silent.enter().hear(greeting, timeout, pending()).await {
                Ok(None | Some(None)) => {}
                Ok(Some(Some(accepted))) => {
                    let core = usize::from(accepted.core) % cores.len();
                    // If the core's queue is full, drop the connection; the peer will redial.
                    let _ = cores[core].try_send(accepted);
                }
                Err(error) => tracing::debug!(?peer, %error, "no member connected"),
            }
        }));
    }
}

/// Reads the hello to find the target core. Serves an HTTP request directly and returns `None`.
async fn greet(mut io: CoalescedStream, own: &Core) -> io::Result<Option<Accepted>> {
    let mut bytes = [0; HELLO_BYTES];
    let (first, rest) = bytes.split_at_mut(pages::GET.len());
    io.read_exact(first).await?;
    if first == pages::GET {
        io.unread(first);
        return pages::answer(Box::new(io), own).await.map(|()| None);
    }
    io.read_exact(rest).await?;
    match Hello::decode(&bytes) {
        Ok(hello) => {
            let (socket, received) = io.into_socket();
            Ok(Some(Accepted {
                socket,
                received,
                core: hello.core,
                hello: Some(hello),
            }))
        }
        Err(why) => {
            let why = Status::new(Code::FailedPrecondition, why);
            Err(reject_connection(&mut (Box::new(io) as Stream), &why).await)
        }
    }
}

/// Like [`greet`], for a TLS listener.
async fn greet_secured(
    mut io: CoalescedStream,
    peer: Option<SocketAddr>,
    own: &Core,
    tls: &Tls,
) -> io::Result<Option<Accepted>> {
    let mut bytes = [0; PREFACE_BYTES];
    io.read_exact(&mut bytes).await?;
    if let Some(core) = stream::core_of(&bytes) {
        let (socket, received) = io.into_socket();
        return Ok(Some(Accepted {
            socket,
            received,
            core,
            hello: None,
        }));
    }
    io.unread(&bytes);
    if bytes[0] != HANDSHAKE {
        let why = "members talk by TLS here: give the URL of this one as https://";
        let why = Status::new(Code::FailedPrecondition, why);
        return Err(reject_connection(&mut (Box::new(io) as Stream), &why).await);
    }
    let io = tls_handshake(io, peer, tls).await?;
    pages::answer(io, own).await.map(|()| None)
}

/// State shared by a core's incoming peer connections.
pub struct Served {
    pub core: Rc<Core>,
    /// This core's outgoing links.
    pub links: Rc<Links>,
    pub tls: Option<Arc<Tls>>,
    pub metrics: Arc<CoreMetrics>,
    /// Maximum size of a client request.
    pub request_bytes_max: usize,
    pub auth: Arc<Authenticator>,
}

/// Serves the peer connections handed to this core.
pub async fn serve(served: Served, accepted: Receiver<Accepted>) {
    let (served, guard) = (Rc::new(served), Rc::new(SplitGuard::default()));
    while let Ok(Accepted {
        socket,
        received,
        hello,
        ..
    }) = accepted.recv_async().await
    {
        // The connection may already be closed.
        let Ok(io) = CoalescedStream::new(socket) else {
            continue;
        };
        let (served, guard) = (served.clone(), guard.clone());
        drop(spawn_scheduled(async move {
            let _ = io.set_dead_peer_timeout(stream::UNREAD_MAX);
            let met: io::Result<(Stream, Hello)> = match hello {
                Some(hello) => Ok((Box::new(io), hello)),
                None => served.meet(io, &received).await,
            };
            let received = if hello.is_some() { &received } else { &[][..] };
            match met {
                Ok((io, hello)) => {
                    let (core, member) = (&served.core, format!("{:x}", hello.from));
                    let own = served.links.hello(core, hello.from);
                    if let Err(why) = hello.check(&own, &core.context().members()) {
                        let error = reject_peer(core, &guard, io, hello, why).await;
                        return tracing::info!(member, %error, "refused a peer connection");
                    }
                    let error = serve_one(&served, io, received, hello).await;
                    tracing::info!(member, %error, "the connection of a member ended");
                }
                Err(error) => tracing::debug!(%error, "no member connected"),
            }
        }));
    }
}

impl Served {
    /// Performs the TLS handshake and reads the peer's hello.
    async fn meet(&self, mut io: CoalescedStream, received: &[u8]) -> io::Result<(Stream, Hello)> {
        io.unread(received);
        let peer = io.peer_addr().ok();
        let tls = self.tls.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        let meeting = async {
            let mut io = tls_handshake(io, peer, tls).await?;
            let mut bytes = [0; HELLO_BYTES];
            io.read_exact(&mut bytes).await?;
            Ok((io, bytes))
        };
        let (mut io, bytes) = within(GREETING_MAX, meeting).await?;
        match Hello::decode(&bytes) {
            Ok(hello) => Ok((io, hello)),
            Err(why) => {
                let why = Status::new(Code::FailedPrecondition, why);
                Err(reject_connection(&mut io, &why).await)
            }
        }
    }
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
    } else if why.code == hello::DATA_MISMATCH && !core.context().order.is_whole() {
        // This node has not caught up either, so its rejection must not be fatal to the peer.
        why.code = Code::FailedPrecondition;
    }
    let error = reject_connection(&mut io, &why).await;
    let is_heard = is_judged || is_stranger && core.wants_introductions();
    // If the introduction fails, the peer will call again.
    if is_heard && let Ok(members) = introduction::receive(io).await {
        let caller = Caller { hello, members };
        if is_judged {
            guard.judge(core, &caller).await;
        }
        if is_stranger {
            core.receive_introduction(caller.members);
        }
    }
    error
}

async fn serve_one(served: &Served, mut io: Stream, received: &[u8], hello: Hello) -> io::Error {
    let (core, links) = (&served.core, &served.links);
    let own = links.hello(core, hello.from);
    let context = core.context();
    if links.is_duplicate(hello.from, hello.run).await {
        return reject_connection(&mut io, &twice(hello.from, &context.members())).await;
    }
    if !hello.has_timers_of(&own) {
        tracing::warn!(
            member = format!("{:x}", hello.from),
            heartbeat_ms = hello.heartbeat_ms,
            election_ms = hello.election_ms,
            "a member has other timers; give all the same --heartbeat-interval and \
             --election-timeout"
        );
    }
    let outbox = Rc::new(Outbox::new(served.metrics.peers.link(hello.from)));
    let process = Bytes::copy_from_slice(&own.run.to_le_bytes());
    outbox.answer(frame::encode(Kind::Answer, 0, vec![process]));
    let auth = served.auth.clone();
    let api = Api::new(core.clone(), served.request_bytes_max, auth).on_behalf_of(hello.from);
    let mut calls = Calls {
        api: Rc::new(api),
        outbox: outbox.clone(),
        running: BTreeMap::new(),
        admission: Admission::default(),
    };
    let mut unheard = Unheard::default();
    let receive = |frame: Frame| match frame.kind {
        // Drop messages from an unverified process. The sender retransmits them.
        Kind::Engine if !links.is_member(hello.from, hello.run) => {
            unheard.note(hello.from, &context.members());
        }
        Kind::Engine => deliver_to_engine(core, hello.from, frame.payload, &outbox),
        Kind::Call => calls.begin(frame, links.is_member(hello.from, hello.run)),
        Kind::Reached => links.record_claim(&hello, &frame.payload),
        _ => drop(calls.running.remove(&frame.token)),
    };
    let received = BytesMut::from(received);
    let running = pin!(connection::run(io, received, false, &outbox, receive));
    let is_gone = || (!context.members().peers.contains_key(&hello.from)).then_some(());
    match select(running, pin!(context.members_changed.until(is_gone))).await {
        Either::Left((error, _)) => error,
        Either::Right(_) => io::Error::other("it is no member any more"),
    }
}

/// When this connection first dropped a message because the member is unreachable at its URLs, and
/// whether that has been logged.
#[derive(Default)]
struct Unheard(Option<Instant>, bool);

impl Unheard {
    fn note(&mut self, member: u64, members: &Members) {
        let since = *self.0.get_or_insert_with(Instant::now);
        if since.elapsed() > UNHEARD_MAX && !std::mem::replace(&mut self.1, true) {
            tracing::warn!(
                member = format!("{member:x}"),
                peer_urls = urls_of(member, members),
                "a member reaches this one and is not reached at its own URLs: until it is, what \
                 it says does not count"
            );
        }
    }
}

fn urls_of(member: u64, members: &Members) -> String {
    let peer = members.peers.get(&member);
    peer.map(|peer| peer.peer_urls.join(","))
        .unwrap_or_default()
}

/// The error for a duplicate member: two hosts with the same data or flags.
fn twice(member: u64, members: &Members) -> Status {
    let why = format!(
        "another process is member {member:x}, at {}: its data was copied, or its name and URLs \
         were given twice; remove the data of this one and add it as a new member",
        urls_of(member, members)
    );
    Status::new(hello::DUPLICATE_MEMBER, why)
}

fn deliver_to_engine(core: &Rc<Core>, from: u64, payload: Bytes, outbox: &Outbox) {
    match peer_wire::decode(payload) {
        Some(message) => core.receive_peer(from, message),
        None => {
            outbox.counters.received_failures.inc();
            tracing::warn!(member = format!("{from:x}"), "a message cannot be decoded");
        }
    }
}

/// Client calls forwarded by a peer. Dropping this cancels them.
struct Calls {
    api: Rc<Api>,
    outbox: Rc<Outbox>,
    running: BTreeMap<u64, oneshot::Sender<()>>,
    admission: Admission,
}

impl Calls {
    fn reject(&self, token: u64, why: &Status) {
        let frame = frame::encode(Kind::Refusal, token, refuse(why));
        self.outbox.answer(frame);
    }

    fn begin(&mut self, frame: Frame, is_member: bool) {
        let Frame {
            token, mut payload, ..
        } = frame;
        let (bytes, unread) = (payload.len(), self.outbox.bytes());
        let Some((method, credentials)) = take_call_head(&mut payload) else {
            return self.reject(token, &Status::new(Code::Unimplemented, "an unknown call"));
        };
        let reservation = match self.admission.admit(method, bytes, is_member, unread) {
            Ok(reservation) => reservation,
            Err(error) => return self.reject(token, &Status::from(error)),
        };
        // Prune finished calls periodically.
        if self.running.len().is_multiple_of(1024) {
            self.running.retain(|_, call| !call.is_canceled());
        }
        let (sender, canceled) = oneshot::channel();
        self.running.insert(token, sender);
        let (api, outbox) = (self.api.clone(), self.outbox.clone());
        drop(spawn_scheduled(async move {
            let _reservation = reservation;
            let meta = Metadata::of(credentials);
            let answer = api.unary(method, payload, &meta);
            let answered = match select(pin!(answer), canceled).await {
                Either::Left((answered, _)) => answered,
                Either::Right(_) => return,
            };
            let frame = match answered {
                Ok(reply) => frame::encode(Kind::Answer, token, reply.into_message()),
                Err(status) => frame::encode(Kind::Refusal, token, refuse(&status)),
            };
            outbox.answer(frame);
        }));
    }
}
