//! One core's link to one member: its connections, whichever side opened them, and the one process
//! that counts as the member. Messages of any other process are ignored, or a copy of the member's
//! data could vote a second time.
//!
//! The process that answers at the member's URLs always counts. While none does, a caller counts if
//! it is the only credible one (see `is_credible`) and its predecessor is disconnected.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes, BytesMut};
use engine::env::signal::{Notify, Signal};
use engine::env::task::next_period;
use engine::group::types::Peer;
use engine::ids::MemberId;
use engine::node::cores::message::{PeerMessage, peer_wire};
use futures::FutureExt;
use futures::future::{Either, select};
use runtime::executor::spawn_scheduled;
use runtime::timer::Sleep;
use tokio::io::AsyncReadExt;

use super::connection::Connection;
use super::founders::Founder;
use super::frame::{Frame, Kind};
use super::hello::{self, Hello, Lane};
use super::home::Home;
use super::outbox::{self, Outbox};
use super::stream::Stream;
use crate::Core;
use crate::config::Url;
use crate::metrics::CoreMetrics;
use crate::metrics::peer::LinkCounters;
use crate::tls::Tls;

/// How long this node's own dialing has before a connection that the member opened is used.
const SETTLE: Duration = Duration::from_secs(1);

/// Interval between pings. They measure the round trip as in etcd, and keep proxies from closing an
/// idle connection.
const PING_EVERY: Duration = Duration::from_secs(5);

/// A connection ends after this many ping intervals without a single byte. A peer that works on a
/// million keys is silent for seconds, and closing would lose the calls forwarded to it.
const SILENT_PINGS_MAX: u32 = 3;

/// A connection on which writes wait ends after so many rounds of [`Connection::remind`] without a
/// byte. That leaves the writes over half of a request's timeout to be sent again.
const SILENT_REMINDERS_MAX: u32 = 6;

/// How long a process has to answer a ping when another one calls as the same member.
const CHALLENGE_MAX: Duration = Duration::from_secs(1);

/// How long a process whose sentinel has ended has to answer a ping, beyond two round trips.
const DYING_SILENCE: Duration = Duration::from_millis(3);

/// How long a bulk connection outlives its urgent one, for the last words of a member that exits.
const LAST_WORDS_MAX: Duration = Duration::from_millis(500);

/// How long the link to a removed member waits for outstanding responses.
const LAST_ANSWER_MAX: Duration = Duration::from_secs(5);

/// Takes the frames that begin or concern a call, and whether their sender counts as the member.
pub type CallHandler = Box<dyn FnMut(Frame, bool)>;

/// Makes the handler for a member's calls, given the queue for the responses.
pub type CallServer = Box<dyn Fn(MemberId, Rc<Outbox>) -> CallHandler>;

/// This node's side of a core's links.
pub struct Local {
    pub core: Rc<Core>,
    /// The random ID that this process chose at startup.
    pub run: u64,
    /// See `token_digest` in `introduction.rs`.
    pub token: u64,
    pub home: Arc<Home>,
    pub founder: Founder,
    pub tls: Option<Arc<Tls>>,
    pub metrics: Arc<CoreMetrics>,
    pub calls: CallServer,
    /// The members that refuse this one because its data is not theirs.
    pub mismatched: RefCell<BTreeSet<MemberId>>,
}

pub(super) struct Link {
    pub local: Rc<Local>,
    pub hello: Hello,
    pub urls: RefCell<Vec<Url>>,
    pub counters: Arc<LinkCounters>,
    /// Cuts the redial delay short.
    pub called: Notify,
    /// Abandons a dial in progress, which may hang on a proxy that had nobody to pass it to.
    pub moved: Notify,
    /// When the bulk lane last got a path after having none.
    pub connected_at: Cell<Option<Instant>>,
    connections: RefCell<Vec<Rc<Connection>>>,
    /// The connections to send on: bulk, then urgent.
    paths: RefCell<[Option<Rc<Connection>>; 2]>,
    /// The run ID of the process that counts, or last counted, as the member.
    process: Cell<Option<u64>>,
    /// That process, if it has been reported unreachable and has not connected since.
    unreachable: Cell<Option<u64>>,
    /// The home of that process, once it has told.
    home: Cell<Option<u64>>,
    last_caller: Cell<Option<u64>>,
    /// Term and time of the last heartbeat sent.
    last_beat: Cell<Option<(u64, Instant)>>,
    /// Pings carry the microseconds since then.
    begun: Instant,
    is_over: Cell<bool>,
    /// Signalled when a connection is closed or a ping is answered.
    changed: Signal,
}

impl Link {
    pub fn new(local: Rc<Local>, member: MemberId) -> Self {
        Self {
            hello: hello::to(&local.core, member, local.run),
            urls: RefCell::default(),
            counters: local.metrics.peers.link(member),
            local,
            called: Notify::default(),
            moved: Notify::default(),
            connected_at: Cell::new(None),
            connections: RefCell::default(),
            paths: RefCell::default(),
            process: Cell::new(None),
            unreachable: Cell::new(None),
            home: Cell::new(None),
            last_caller: Cell::new(None),
            last_beat: Cell::new(None),
            begun: Instant::now(),
            is_over: Cell::new(false),
            changed: Signal::default(),
        }
    }

    /// The member's entry in the membership.
    pub fn peer(&self) -> Peer {
        let members = self.local.core.context().members();
        let peer = members.peers.get(&self.hello.to);
        peer.cloned().unwrap_or_default()
    }

    /// The connection for entries and calls, or for urgent messages.
    pub fn path(&self, is_urgent: bool) -> Option<Rc<Connection>> {
        let [bulk, urgent] = &*self.paths.borrow();
        let path = urgent.as_ref().filter(|_| is_urgent).or(bulk.as_ref());
        path.cloned()
    }

    /// Queues an engine message, or drops it if the link is down or its queue is full.
    pub fn send(&self, message: PeerMessage) {
        message.heartbeat_term().inspect(|term| self.beats(*term));
        match self.path(message.is_urgent()) {
            Some(path) => path.send_message(message),
            None => self.counters.sent_failures.inc(),
        }
    }

    /// Records a sent heartbeat. As in etcd, it counts as late after twice the interval.
    fn beats(&self, term: u64) {
        let now = Instant::now();
        let late = 2 * Duration::from_millis(u64::from(self.hello.heartbeat_ms));
        let is_late = |(of, last): (u64, Instant)| of == term && now.duration_since(last) > late;
        let last = self.last_beat.replace(Some((term, now)));
        if last.is_some_and(is_late) {
            self.counters.late_heartbeats.inc();
        }
    }

    /// Makes `run` the process that counts, and disconnects all others.
    pub fn accept_process(&self, run: u64) {
        if self.process.replace(Some(run)) != Some(run) {
            self.home.set(None);
        }
        self.close(
            |it| it.run != run,
            "superseded by another process of the member",
        );
    }

    /// Whether the caller `run` is a duplicate: another process counts as the member and responds.
    /// One that does not is disconnected, since a proxy may keep the connection of a dead one open.
    pub async fn is_duplicate(&self, run: u64) -> bool {
        if self.last_caller.replace(Some(run)) != Some(run) {
            self.moved.notify();
        }
        self.called.notify();
        let Some(known) = self.process.get().filter(|known| *known != run) else {
            return false;
        };
        let (rivals, asked) = (self.find(|it| it.run == known), self.micros());
        rivals.iter().for_each(|it| self.ping(it));
        let is_alive = || rivals.iter().any(|it| it.last_pong.get() > asked);
        let is_decided = || (is_alive() || !rivals.iter().any(|it| it.is_open())).then_some(());
        let decided = pin!(self.changed.until(is_decided));
        select(decided, pin!(Sleep::new(CHALLENGE_MAX))).await;
        if !is_alive() {
            self.close(
                |it| it.run == known,
                "unresponsive; another process connected",
            );
        }
        is_alive()
    }

    /// Call it after a failed dial. A connection that the member has opened shows that it lives.
    pub fn report_if_unreachable(&self) {
        if self.find(|it| self.counts(it)).is_empty() {
            self.unreachable.set(self.process.get());
            self.local.core.cluster.report_unreachable(self.hello.to);
        }
    }

    /// Keeps a sentinel of the process `run` for as long as that has other connections. If the
    /// sentinel ends, and those stay open but answer no ping, the process is dying.
    pub async fn watch_sentinel(&self, run: u64, mut io: Stream) {
        let is_gone = || self.find(|it| it.run == run).is_empty().then_some(());
        let (mut byte, gone) = ([0], pin!(self.changed.until(is_gone)));
        select(pin!(io.read(&mut byte)), gone).await;
        let is_asked =
            |it: &Connection| it.run == run && self.counts(it) && it.lane == Lane::Urgent;
        let (asked, asked_at) = (self.find(is_asked), self.micros());
        asked.iter().for_each(|it| self.ping(it));
        let round_trip = self.local.core.context().distances.to_peer(self.hello.to);
        Sleep::new(DYING_SILENCE + 2 * round_trip.unwrap_or_default()).await;
        let is_silent = |it: &Rc<Connection>| it.is_open() && it.last_pong.get() <= asked_at;
        if !asked.is_empty() && asked.iter().all(is_silent) {
            self.local.core.cluster.report_unreachable(self.hello.to);
        }
    }

    /// Retires the link because the member was removed.
    pub fn end(&self) {
        self.is_over.set(true);
        self.changed.notify();
    }

    /// Returns when the link is retired and its connections are closed.
    pub async fn ended(&self) {
        let is_over = || self.is_over.get().then_some(());
        self.changed.until(is_over).await;
        // The response to the removal itself may be among the outstanding ones.
        let is_answered = || self.find(Connection::has_calls).is_empty().then_some(());
        let answered = pin!(self.changed.until(is_answered));
        select(answered, pin!(Sleep::new(LAST_ANSWER_MAX))).await;
        self.close(|_| true, "member was removed");
    }

    /// Serves a connection until it ends. `received` is what followed the handshake.
    pub async fn run(
        self: &Rc<Self>,
        connection: Rc<Connection>,
        io: Stream,
        received: BytesMut,
    ) -> io::Error {
        let pair = |it: &Connection| (it.run, it.core, it.is_dialed);
        let bulk = self.find(|it| it.lane == Lane::Bulk && pair(it) == pair(&connection));
        let error = self.serve(&connection, io, received).await;
        // Only the urgent connection notices soon that the host is gone.
        if connection.lane == Lane::Urgent {
            Sleep::new(LAST_WORDS_MAX).await;
            let is_pair = |it: &Connection| bulk.iter().any(|one| std::ptr::eq(&**one, it));
            self.close(is_pair, "heartbeat connection closed");
        }
        error
    }

    async fn serve(
        self: &Rc<Self>,
        connection: &Rc<Connection>,
        io: Stream,
        received: BytesMut,
    ) -> io::Error {
        if self.is_over.get() {
            return io::Error::other("member was removed");
        }
        self.send_standing(connection);
        self.connections.borrow_mut().push(connection.clone());
        let _listed = Listed(self, connection);
        self.choose();
        // A process that has replaced the leader's does not lead.
        if self.unreachable.get() == Some(connection.run) {
            self.unreachable.set(None);
            self.local.core.cluster.report_reachable(self.hello.to);
        }
        // In a task of its own, so that a frame does not poll all that watches over the link.
        let (link, open, mut calls) = (self.clone(), connection.clone(), None);
        let (task, running) = async move {
            let receive = |frame| link.receive(&open, frame, &mut calls);
            outbox::run(io, received, &open.outbox, receive).await
        }
        .remote_handle();
        drop(spawn_scheduled(task));
        let closed = pin!(self.changed.until(|| connection.closed.get()));
        let (idle, busy) = (
            pin!(self.watch(connection)),
            pin!(self.watch_writes(connection)),
        );
        let silent = select(idle, busy).map(|why| why.factor_first().0);
        match select(running, select(closed, silent)).await {
            Either::Left((error, _)) => error,
            Either::Right((why, _)) => io::Error::other(why.factor_first().0),
        }
    }

    fn receive(&self, connection: &Connection, mut frame: Frame, calls: &mut Option<CallHandler>) {
        let (local, member) = (&self.local, self.hello.to);
        let counts = self.counts(connection) && !self.is_over.get();
        match frame.kind {
            // It comes whether or not this process counts for the sender.
            Kind::Engine if peer_wire::is_standing(&frame.payload) => {
                match peer_wire::decode(frame.payload) {
                    Some(PeerMessage::Standing(standing)) => {
                        connection.standing.set(Some(standing))
                    }
                    _ => {
                        return self.close(|it| std::ptr::eq(it, connection), "malformed standing");
                    }
                }
                if counts {
                    self.pass_on_standing(connection);
                }
            }
            // The sender retransmits it.
            Kind::Engine if !counts || !connection.is_open() => {}
            Kind::Engine => match peer_wire::decode(frame.payload) {
                Some(message) => {
                    // A peer sends these only to the process that counts for it.
                    local.home.mark();
                    local.core.receive_peer(member, message);
                }
                None => {
                    self.counters.received_failures.inc();
                    tracing::warn!(
                        member = self.hex_id(),
                        name = self.peer().name,
                        "failed to decode a peer message"
                    );
                }
            },
            Kind::Call | Kind::Cancel | Kind::Remind => {
                let new = || (local.calls)(member, connection.outbox.clone());
                calls.get_or_insert_with(new)(frame, counts);
            }
            Kind::Part | Kind::Position | Kind::Answer | Kind::Refusal => {
                if frame.kind == Kind::Part {
                    local.core.relieve_memory();
                }
                connection.answered(frame, &local.core.context().memory);
                if self.is_over.get() {
                    self.changed.notify();
                }
            }
            Kind::Ping => {
                connection.outbox.answer(Kind::Pong, frame.token, &[]);
                connection.home.set(frame.payload.try_get_u64_le().ok());
                self.choose();
            }
            Kind::Pong => {
                if counts && connection.lane == Lane::Urgent {
                    let took = Duration::from_micros(self.micros().saturating_sub(frame.token));
                    self.counters.round_trips.observe(took);
                    let context = local.core.context();
                    (context.distances).note_round_trip(member, took, context.clock.now_ns());
                }
                connection.last_pong.set(frame.token);
                self.changed.notify();
            }
        }
    }

    fn send_standing(&self, connection: &Connection) {
        let standing = self.local.core.context().meetings().standing();
        connection.send_message(PeerMessage::Standing(standing.into()));
    }

    /// Gives the engine the standing that has come on `connection`, whose process counts. That of a
    /// copy must not pass for the member's.
    fn pass_on_standing(&self, connection: &Connection) {
        if let Some(standing) = connection.standing.take() {
            (self.local.core).receive_peer(self.hello.to, PeerMessage::Standing(standing));
        }
    }

    /// Pings a connection, and returns when it has gone silent. Intervals are counted instead of
    /// time, so that a stall of this core is not held against the peer.
    async fn watch(&self, connection: &Connection) -> &'static str {
        self.ping(connection);
        Sleep::new(SETTLE).await;
        connection.is_settled.set(true);
        self.choose();
        let (mut silent, mut is_logged) = (0, connection.lane != Lane::Bulk);
        let mut reads = 0;
        while silent < SILENT_PINGS_MAX {
            next_period(PING_EVERY, self.local.core.context().core).await;
            let is_heard = std::mem::replace(&mut reads, connection.outbox.reads.get()) != reads;
            silent = if is_heard { 0 } else { silent + 1 };
            self.ping(connection);
            if !self.counts(connection) && !std::mem::replace(&mut is_logged, true) {
                tracing::warn!(
                    member = self.hex_id(),
                    name = self.peer().name,
                    peer_urls = self.peer().peer_urls.join(","),
                    remedy = "make its peer URLs reachable; check that its data is not a copy",
                    "ignoring messages from an unverified peer that is unreachable at its URLs"
                );
            }
        }
        "peer stopped responding to pings"
    }

    /// Returns when a connection has gone silent while forwarded writes wait on it. Their outcome
    /// can be found without it, so they need not wait for [`Link::watch`].
    async fn watch_writes(&self, connection: &Connection) -> &'static str {
        let mut silent = 0;
        while silent < SILENT_REMINDERS_MAX {
            if connection.remind(self.local.core.context().timing).await {
                silent += 1;
                self.ping(connection);
            } else {
                silent = 0;
            }
        }
        "peer stopped responding while writes were waiting"
    }

    fn ping(&self, connection: &Connection) {
        let home = self.local.home.id();
        let home = home.map(|id| Bytes::copy_from_slice(&id.to_le_bytes()));
        connection
            .outbox
            .answer(Kind::Ping, self.micros() + 1, home.as_slice());
    }

    /// Accepts a credible caller if no process that counts is connected, and finds a path for each
    /// lane. A path is kept while it lasts, so that messages stay in order.
    pub fn choose(&self) {
        let counted = self.find(|it| self.counts(it));
        let credible = self.find(|it| counted.is_empty() && self.is_credible(it));
        if let Some(caller) = credible.iter().find(|it| it.is_settled.get())
            && credible.iter().all(|it| it.run == caller.run)
        {
            tracing::info!(
                member = self.hex_id(),
                name = self.peer().name,
                peer_urls = self.peer().peer_urls.join(","),
                "peer is unreachable at its URLs; using its incoming connection"
            );
            return self.accept_process(caller.run);
        }
        let home = counted.iter().find_map(|it| it.home.get());
        self.home.set(home.or(self.home.get()));
        let mut paths = self.paths.borrow_mut();
        for (path, lane) in paths.iter_mut().zip([Lane::Bulk, Lane::Urgent]) {
            let usable = counted.iter();
            let usable =
                usable.filter(|it| it.lane == lane && (it.is_dialed || it.is_settled.get()));
            let best = || usable.min_by_key(|it| !it.is_dialed).cloned();
            *path = path.take().filter(|it| it.is_open()).or_else(best);
        }
        let bulk = paths[0].clone();
        drop(paths);
        // Every change of the process that counts ends here, so no message overtakes a standing.
        counted.iter().for_each(|it| self.pass_on_standing(it));
        let is_connected = bulk.is_some();
        if is_connected != self.connected_at.get().is_some() {
            self.connected_at.set(is_connected.then(Instant::now));
            self.counters.is_connected.set(i64::from(is_connected));
            self.counters.disconnected.add(u64::from(!is_connected));
            if let Some(bulk) = bulk {
                // Announcements were dropped while there was no path.
                self.send_standing(&bulk);
                // Scripts wait for this etcd log message.
                let text = "established TCP streaming connection with remote peer";
                tracing::info!("remote-peer-id" = self.hex_id(), "{text}");
            }
        }
    }

    /// Whether a caller may count without having answered at the member's URLs: it runs in the
    /// member's home, or the member has never served, so that there is no data to have copied. The
    /// latter needs a running cluster, or two processes of one name could each help to found one.
    fn is_credible(&self, caller: &Connection) -> bool {
        match (caller.home.get(), self.home.get()) {
            (home, known @ Some(_)) => home == known,
            (Some(_), None) => true,
            (None, None) => {
                self.local.core.context().status.is_ready() && !self.peer().has_served()
            }
        }
    }

    fn counts(&self, connection: &Connection) -> bool {
        self.process.get() == Some(connection.run)
    }

    /// The open connections that are `wanted`, oldest first.
    fn find(&self, wanted: impl Fn(&Connection) -> bool) -> Vec<Rc<Connection>> {
        let all = self.connections.borrow();
        all.iter().filter(|it| wanted(it)).cloned().collect()
    }

    fn close(&self, wanted: impl Fn(&Connection) -> bool, why: &'static str) {
        for connection in self.find(wanted) {
            connection.closed.set(Some(why));
        }
        self.connections.borrow_mut().retain(|it| it.is_open());
        self.changed.notify();
        self.choose();
    }

    fn micros(&self) -> u64 {
        self.begun.elapsed().as_micros() as u64
    }

    fn hex_id(&self) -> String {
        format!("{:x}", self.hello.to)
    }
}

/// Takes a connection off its link when dropped.
struct Listed<'a>(&'a Link, &'a Connection);

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.0
            .close(|it| std::ptr::eq(it, self.1), "connection closed");
        self.1.drop_all();
    }
}
