//! One outgoing connection to a member: dials, reconnects, and matches responses to calls.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes, BytesMut};
use engine::env::signal::{Notify, Signal};
use engine::error::Error;
use futures::channel::oneshot;
use futures::future::{Either, select};
use runtime::tcp::{CoalescedStream, READ_BYTES};
use runtime::timer::Sleep;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::call_head::call_head;
use super::claims::{self, CLAIMS, Candidate};
use super::connection::{self, Outbox};
use super::frame::{self, Frame, Kind};
use super::hello::{self, Hello};
use super::introduction;
use super::refusal::{self, refusal};
use super::stream::{self, GREETING_MAX, Stream, within};
use crate::Core;
use crate::config::Url;
use crate::grpc::{Credentials, Method, Reply, Status};
use crate::metrics::peer::LinkCounters;
use crate::tls::{Tls, go_errors};

/// TCP connect timeout per address.
const CONNECT_MAX: Duration = Duration::from_secs(2);

/// Delay between connection attempts.
pub(super) const RETRY: Duration = Duration::from_millis(100);

/// Interval between round-trip time probes, as in etcd.
const MEASURE_EVERY: Duration = Duration::from_secs(5);

/// How long a retired link waits for outstanding responses.
const LAST_ANSWER_MAX: Duration = Duration::from_secs(5);

/// How long rejections must persist to be fatal, since the peer's view may be stale.
const REFUSED_MAX: Duration = Duration::from_secs(5);

/// The same for a duplicate. A peer may take twice [`stream::UNREAD_MAX`] to notice that the host
/// of the previous process is gone.
const DUPLICATE_MAX: Duration = stream::UNREAD_MAX.saturating_mul(2);

/// The members that refuse this one because its data is not theirs. Shared by a core's links.
pub(super) type Mismatched = Rc<RefCell<BTreeSet<u64>>>;

/// The outgoing link to one member.
pub(super) struct Link {
    core: Rc<Core>,
    /// The URLs as stored in the membership; `urls` holds those that parse.
    pub peer_urls: Vec<String>,
    pub urls: Vec<Url>,
    tls: Option<Arc<Tls>>,
    pub hello: Hello,
    pub outbox: Outbox,
    /// Run ID of the connected process; `None` while disconnected.
    pub process: Cell<Option<u64>>,
    pub last_process: Cell<Option<u64>>,
    /// Where the connected process was reached. A link that replaces this one dials it first.
    place: RefCell<Option<Candidate>>,
    /// Signalled when `process` changes.
    pub changed: Signal,
    /// Cuts the redial delay short when the member connects to this node.
    pub called: Notify,
    /// When the peer began rejecting this process as a duplicate or as outdated.
    refused_since: Cell<Option<Instant>>,
    mismatched: Mismatched,
    /// Calls awaiting a response, by token.
    calls: RefCell<BTreeMap<u64, oneshot::Sender<Answer>>>,
    last_token: Cell<u64>,
    /// Term and time of the last heartbeat sent.
    last_beat: Cell<Option<(u64, Instant)>>,
    is_over: Cell<bool>,
    over: Signal,
}

impl Link {
    pub fn new(
        core: Rc<Core>,
        hello: Hello,
        peer_urls: &[String],
        tls: Option<Arc<Tls>>,
        counters: Arc<LinkCounters>,
        mismatched: Mismatched,
    ) -> Self {
        let urls = peer_urls.iter().filter_map(|url| Url::of_member(url).ok());
        Self {
            urls: urls.collect(),
            peer_urls: peer_urls.to_vec(),
            tls,
            hello,
            core,
            outbox: Outbox::new(counters),
            process: Cell::new(None),
            last_process: Cell::new(None),
            place: RefCell::default(),
            changed: Signal::default(),
            called: Notify::default(),
            refused_since: Cell::new(None),
            mismatched,
            calls: RefCell::default(),
            last_token: Cell::new(0),
            last_beat: Cell::new(None),
            is_over: Cell::new(false),
            over: Signal::default(),
        }
    }

    /// Stays in touch with the process that `former` is connected to, although the member's URLs
    /// have changed. As in etcd, a mistyped URL can then be corrected even if a quorum needs it.
    pub fn inherit(&self, former: &Self) {
        self.place.replace(former.place.take());
        self.last_process.set(former.process.get());
    }

    /// Retires the link because the member was removed or its URLs changed.
    pub fn end(&self) {
        self.is_over.set(true);
        self.over.notify();
    }

    /// Queues a frame. Returns false if the link is down or its queue is full.
    pub fn send(&self, kind: Kind, token: u64, payload: Vec<Bytes>) -> bool {
        if self.process.get().is_none() {
            self.outbox.counters.sent_failures.inc();
            return false;
        }
        self.outbox.push(frame::encode(kind, token, payload))
    }

    /// Queues an engine message with priority, or drops it if the link is down.
    pub fn send_urgent(&self, payload: Vec<Bytes>) {
        match self.process.get() {
            Some(_) => self
                .outbox
                .push_urgent(frame::encode(Kind::Engine, 0, payload)),
            None => self.outbox.counters.sent_failures.inc(),
        }
    }

    /// Records a sent heartbeat. As in etcd, it counts as late after twice the interval.
    pub fn beats(&self, term: u64) {
        let now = Instant::now();
        let late = 2 * Duration::from_millis(u64::from(self.hello.heartbeat_ms));
        let is_late = |(of, last): (u64, Instant)| of == term && now.duration_since(last) > late;
        let last = self.last_beat.replace(Some((term, now)));
        if last.is_some_and(is_late) {
            self.outbox.counters.late_heartbeats.inc();
        }
    }

    /// Periodically measures the round-trip time.
    async fn measure(&self) -> Infallible {
        loop {
            let begun = Instant::now();
            let checked = self.call(Method::HealthCheck, Credentials::None, Bytes::new());
            if let Some(Ok(_)) = checked.await {
                self.outbox.counters.round_trips.observe(begun.elapsed());
            }
            Sleep::new(MEASURE_EVERY).await;
        }
    }

    /// Forwards a call. `None` if it was not sent. Dropping the future cancels the remote call.
    pub async fn call(
        &self,
        method: Method,
        credentials: Credentials,
        message: Bytes,
    ) -> Option<Answer> {
        let token = self.last_token.get() + 1;
        self.last_token.set(token);
        let head = call_head(method, &credentials);
        if !self.send(Kind::Call, token, vec![head, message]) {
            return None;
        }
        let (sender, receiver) = oneshot::channel();
        self.calls.borrow_mut().insert(token, sender);
        let _asked = CallGuard { link: self, token };
        // If the connection is lost, the outcome of the call is unknown.
        let lost = |_| Err(Error::LeaderChanged.into());
        Some(receiver.await.unwrap_or_else(lost))
    }

    pub async fn run(self: Rc<Self>) {
        let over = pin!(async {
            self.over.until(|| self.is_over.get().then_some(())).await;
            // Let in-flight calls finish: the member may only have changed its URLs.
            let is_answered = || self.calls.borrow().is_empty().then_some(());
            let answered = pin!(self.over.until(is_answered));
            select(answered, pin!(Sleep::new(LAST_ANSWER_MAX))).await;
        });
        select(pin!(self.reconnect_loop()), over).await;
        self.set_process(None);
        self.drop_all();
    }

    /// Discards queued frames and fails all pending calls.
    fn drop_all(&self) {
        self.outbox.clear();
        self.calls.borrow_mut().clear();
    }

    /// The reconnect loop.
    async fn reconnect_loop(&self) -> Infallible {
        let mut last = String::new();
        loop {
            let error = match self.connect().await {
                Ok((io, received, process)) => {
                    // Scripts wait for this etcd log message.
                    let text = "established TCP streaming connection with remote peer";
                    tracing::info!("remote-peer-id" = self.name(), "{text}");
                    self.set_process(Some(process));
                    self.send(Kind::Reached, 0, vec![claims::own(&self.core)]);
                    let receive = |frame| self.answered(frame);
                    let running = pin!(connection::run(io, received, true, &self.outbox, receive));
                    let error = match select(running, pin!(self.measure())).await {
                        Either::Left((error, _)) => error,
                        Either::Right((never, _)) => match never {},
                    };
                    self.set_process(None);
                    self.place.take();
                    self.drop_all();
                    last.clear();
                    error
                }
                Err(error) => error,
            };
            let text = match error.kind() {
                io::ErrorKind::UnexpectedEof => "the member closed the connection".to_owned(),
                _ => go_errors::of(&error),
            };
            if text != last {
                let peer = self
                    .core
                    .context()
                    .members()
                    .peers
                    .get(&self.hello.to)
                    .cloned();
                refusal::warn(self.hello.to, &peer.unwrap_or_default(), &text);
                last = text;
            }
            select(pin!(Sleep::new(RETRY)), pin!(self.called.notified())).await;
        }
    }

    fn set_process(&self, process: Option<u64>) {
        self.process.set(process);
        self.last_process.set(process.or(self.last_process.get()));
        self.changed.notify();
        self.outbox.note_connection(process.is_some());
    }

    fn name(&self) -> String {
        format!("{:x}", self.hello.to)
    }

    fn answered(&self, frame: Frame) {
        let Frame {
            kind,
            token,
            mut payload,
        } = frame;
        let Some(sender) = self.calls.borrow_mut().remove(&token) else {
            return;
        };
        if self.is_over.get() {
            self.over.notify();
        }
        let answer = match kind {
            Kind::Answer => Ok(Reply::from_pieces([payload])),
            _ => Err(refusal(&mut payload)),
        };
        let _ = sender.send(answer);
    }

    /// Stops the node if the rejection is permanent.
    fn handle_refusal(&self, refusal: &Status) {
        let context = self.core.context();
        match refusal.code {
            hello::REMOVED => context.stop(&Error::Removed),
            hello::DATA_MISMATCH if !context.order.is_whole() => {
                if self.core.is_founding() || self.is_outnumbered() {
                    context.stop(&Error::Identity(refusal.message.to_string()));
                }
            }
            hello::DUPLICATE_MEMBER | hello::OUTDATED => {
                let since = self.refused_since.get().unwrap_or_else(Instant::now);
                self.refused_since.set(Some(since));
                let limit = match refusal.code {
                    hello::DUPLICATE_MEMBER => DUPLICATE_MAX,
                    _ => REFUSED_MAX,
                };
                if since.elapsed() > limit {
                    let why = refusal.message.to_string();
                    context.stop(&match refusal.code {
                        hello::DUPLICATE_MEMBER => Error::Identity(why),
                        _ => Error::Outdated(why),
                    });
                }
            }
            _ => self.refused_since.set(None),
        }
    }

    /// Records that this link's member has other data, and returns whether the voters that remain
    /// are no quorum. Fewer may just be left over from before a restore.
    fn is_outnumbered(&self) -> bool {
        let mut mismatched = self.mismatched.borrow_mut();
        mismatched.insert(self.hello.to);
        let voters = self.core.context().members().last_voters();
        voters.difference(&mismatched).count() <= voters.len() / 2
    }

    /// Tries each address in turn.
    async fn connect(&self) -> io::Result<Connected> {
        let mut error = io::Error::other("its host name does not resolve");
        let is_behind = !self.core.context().order.is_ready();
        let places = CLAIMS.places(self.hello.to, &self.urls, is_behind);
        let places = places.await;
        for (url, addr, process) in self.place.take().into_iter().chain(places) {
            let met = async {
                let io = within(CONNECT_MAX, CoalescedStream::connect(addr)).await?;
                within(GREETING_MAX, self.meet(&url, io)).await
            };
            match met.await {
                Ok(met) if process.is_none_or(|process| process == met.2) => {
                    self.place.replace(Some((url, addr, Some(met.2))));
                    return Ok(met);
                }
                Ok(_) => error = io::Error::other(format!("another process answers at {addr}")),
                Err(why) => error = why,
            }
        }
        Err(error)
    }

    async fn meet(&self, url: &Url, io: CoalescedStream) -> io::Result<Connected> {
        io.set_dead_peer_timeout(stream::UNREAD_MAX)?;
        let mut io = stream::connected(io, url, self.tls.as_deref(), self.hello.core).await?;
        io.write_all(&self.hello.encode()).await?;
        io.flush().await?;
        let mut received = BytesMut::with_capacity(READ_BYTES);
        loop {
            if let Some(mut answer) = frame::take(&mut received, false)? {
                if answer.kind == Kind::Answer {
                    let process = answer.payload.try_get_u64_le();
                    self.refused_since.set(None);
                    self.mismatched.borrow_mut().remove(&self.hello.to);
                    return Ok((io, received, process.map_err(io::Error::other)?));
                }
                let refusal = refusal(&mut answer.payload);
                self.handle_refusal(&refusal);
                if refusal.code == hello::STRANGER {
                    // The refusal is the error worth logging.
                    let _ = introduction::send(&self.core, &mut io).await;
                }
                return Err(io::Error::other(refusal.message));
            }
            if io.read_buf(&mut received).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}

pub(super) type Answer = Result<Reply, Status>;

/// A stream, the bytes received after the handshake, and the remote run ID.
type Connected = (Stream, BytesMut, u64);

/// Guard that cancels an in-flight call when dropped.
struct CallGuard<'a> {
    link: &'a Link,
    token: u64,
}

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        if self.link.calls.borrow_mut().remove(&self.token).is_some() {
            self.link.send(Kind::Cancel, self.token, Vec::new());
        }
    }
}
