//! State shared by the shards of one core: the revision order, cross-core mailboxes, responses
//! waiting for their revision to settle, and watchers. Not generic over the environment.

mod full_disk;
mod metas;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use slab::Slab;

use crate::auth::{Guard, SharedAuth};
use crate::env::signal::Signal;
use crate::env::{Clock, Entropy, Env, Mail, Peers};
use crate::error::Error;
use crate::group::Timing;
use crate::group::types::Members;
use crate::ids::{CoreId, LaneId};
use crate::lease::Deadlines;
use crate::memory::Ledger;
use crate::mvcc::directories::Directories;
use crate::node::budget::Budget;
use crate::node::claims::Claims;
use crate::node::counts::{self, Counts};
use crate::node::layout::Layout;
use crate::node::load::{Load, LoadMax, LoadReservation};
use crate::node::message::{
    Answer, Ask, CoreRequest, LaneRequest, MakeCheckpoint, Message, NodeRequest, PeerMessage,
    Reply, Request, Responder,
};
use crate::node::order::Order;
use crate::node::replies::{self, Replies, Sender};
use crate::node::shared::Shared;
use crate::node::shared::alarms::ActiveAlarms;
use crate::node::shared::data_level::DataLevel;
use crate::node::shared::index_memory::IndexMemory;
use crate::node::shared::status::MemberStatus;
use crate::node::shared::vitals::Vitals;
use crate::node::shared::watchers::{Interest, Watchers};
use crate::node::shared::writes::SharedWrites;
use crate::node::space::DiskSpace;
use crate::node::state::NodeState;
use crate::node::steps::Steps;
use crate::node::task::start;
use crate::node::watching::Watching;
use crate::watch::Part;

/// A member counts as unhealthy once its log has waited for this many election timeouts.
const HUNG_DISK_TIMEOUTS: u32 = 3;

/// Receives the response to a request.
pub type Receiver = replies::Receiver<Answer>;

/// State shared by the shards of a core.
pub struct CoreContext {
    pub core: CoreId,
    /// Number of cores on this node.
    pub cores: u16,
    pub layout: Layout,
    /// Total number of shards.
    pub shards: u16,
    /// The node-wide state, as in [`Shared`].
    pub order: Arc<Order>,
    pub status: Arc<MemberStatus>,
    pub space: Arc<DiskSpace>,
    pub memory: Arc<Ledger>,
    pub index_memory: Arc<IndexMemory>,
    pub alarms: Arc<ActiveAlarms>,
    pub data_level: Arc<DataLevel>,
    pub watchers: Arc<Watchers>,
    pub(crate) vitals: Arc<Vitals>,
    pub auth: Arc<SharedAuth>,
    pub deadlines: Arc<Deadlines>,
    pub(crate) writes: Arc<SharedWrites>,
    /// This core's lock table.
    pub(crate) claims: Claims,
    pub(crate) directories: Arc<Directories>,
    pub clock: Rc<dyn Clock>,
    pub entropy: Rc<dyn Entropy>,
    /// How long a batch waits for more operations before it is proposed.
    pub batch_delay: Duration,
    /// Heartbeat interval and election timeout.
    pub timing: Timing,
    /// Bytes of each log retained after a checkpoint for lagging members.
    pub kept_log_bytes: u64,
    /// The level of this release ([`crate::level`]).
    pub level: u16,
    pub(crate) member: u64,
    is_alone: Cell<bool>,
    members: RefCell<Arc<Members>>,
    /// Signaled when [`CoreContext::members`] changes, including peer URLs.
    pub members_changed: Signal,
    /// Transport to the other members.
    pub peers: Rc<dyn Peers<PeerMessage>>,
    /// Signaled when [`MemberStatus::leader`] or [`Order::is_open`] changes.
    pub leader_changed: Signal,
    /// Watchers of this core's connections.
    pub watching: Watching,
    /// Leases, alarms and compaction; on core 0 only.
    pub node_state: Option<Rc<RefCell<NodeState>>>,
    /// Authentication and permission checks.
    pub guard: Guard,
    /// This core's metrics counters.
    pub counts: Counts,
    /// Schedules the steps of heavy work on this core.
    pub steps: Steps,
    pub(crate) budget: Budget,
    /// When the cores were last asked to give back memory.
    pub(crate) freed_at_ns: Cell<u64>,
    mail: Rc<dyn Mail<Message>>,
    waiters: RefCell<VecDeque<Waiter>>,
    replies: Rc<Replies<Answer>>,
    /// The requests that went by mail, by token.
    asked: RefCell<Slab<Sender<Answer>>>,
    load: Rc<Load>,
    stopped: RefCell<Option<Error>>,
    on_stop: Signal,
}

struct Waiter {
    revision: i64,
    responder: Responder,
    answer: Answer,
}

/// Constructor arguments for [`CoreContext`].
pub struct ContextParts {
    pub core: CoreId,
    /// Number of cores on this node.
    pub cores: u16,
    pub layout: Layout,
    /// Total number of shards.
    pub shards: u16,
    pub shared: Shared,
    /// Cross-core mailboxes.
    pub mail: Rc<dyn Mail<Message>>,
    /// Heartbeat interval and election timeout.
    pub timing: Timing,
    /// Bytes of each log retained after a checkpoint for lagging members.
    pub kept_log_bytes: u64,
    /// The level of this release ([`crate::level`]).
    pub level: u16,
    /// This member's id.
    pub member: u64,
    /// The membership. Excludes this member if it was removed.
    pub members: Arc<Members>,
    /// Transport to the other members.
    pub peers: Rc<dyn Peers<PeerMessage>>,
    pub clock: Rc<dyn Clock>,
    pub entropy: Rc<dyn Entropy>,
    /// How long a batch waits for more operations before it is proposed.
    pub batch_delay: Duration,
    pub watch: crate::watch::Settings,
    /// Core 0's leases, alarms and compaction.
    pub node_state: Option<NodeState>,
    /// Limits on in-flight requests.
    pub load_max: LoadMax,
}

impl CoreContext {
    pub fn new(parts: ContextParts) -> Self {
        Self {
            core: parts.core,
            cores: parts.cores,
            layout: parts.layout,
            shards: parts.shards,
            watching: Watching::new(parts.watch, parts.core, &parts.shared),
            guard: Guard::new(parts.shared.auth.clone()),
            order: parts.shared.order,
            status: parts.shared.status,
            space: parts.shared.space,
            index_memory: parts.shared.index_memory,
            budget: Budget::new(parts.shared.timetable, parts.clock.clone()),
            alarms: parts.shared.alarms,
            data_level: parts.shared.data_level,
            watchers: parts.shared.watchers,
            vitals: parts.shared.vitals,
            auth: parts.shared.auth,
            deadlines: parts.shared.deadlines,
            writes: parts.shared.writes,
            claims: Claims::default(),
            directories: parts.shared.directories,
            clock: parts.clock,
            entropy: parts.entropy,
            batch_delay: parts.batch_delay,
            node_state: parts.node_state.map(|it| Rc::new(RefCell::new(it))),
            timing: parts.timing,
            kept_log_bytes: parts.kept_log_bytes,
            level: parts.level,
            member: parts.member,
            is_alone: Cell::new(!parts.members.has_others(parts.member)),
            members: RefCell::new(parts.members),
            members_changed: Signal::default(),
            peers: parts.peers,
            leader_changed: Signal::default(),
            counts: Counts::default(),
            steps: Steps::default(),
            mail: parts.mail,
            waiters: RefCell::default(),
            replies: Replies::new(),
            asked: RefCell::default(),
            load: Load::within(parts.load_max, parts.shared.memory.clone()),
            memory: parts.shared.memory,
            freed_at_ns: Cell::new(0),
            stopped: RefCell::default(),
            on_stop: Signal::default(),
        }
    }

    pub fn all_cores(&self) -> impl Iterator<Item = CoreId> + use<> {
        (0..self.cores).map(CoreId)
    }

    /// Whether this node is the only member.
    pub fn is_alone(&self) -> bool {
        self.is_alone.get()
    }

    /// The committed membership, and the addresses of any member that a quorum may soon need.
    pub fn members(&self) -> Arc<Members> {
        self.members.borrow().clone()
    }

    /// Replaces this core's view of the membership.
    pub(crate) fn set_members(&self, members: Arc<Members>) {
        self.is_alone.set(!members.has_others(self.member));
        self.data_level.raise(members.level());
        *self.members.borrow_mut() = members;
        self.members_changed.notify();
    }

    /// Sends a message to a core, which may be this one.
    pub fn send(&self, to: CoreId, message: Message) {
        counts::add(&self.counts.mail, u64::from(to != self.core));
        self.mail.send(to, message);
    }

    /// Sends a request to `core` and returns the receiver for its response.
    ///
    /// # Errors
    /// Too many requests are in flight, or the node is stopping.
    pub fn ask(&self, core: CoreId, ask: Ask) -> Result<Receiver, Error> {
        self.check_running()?;
        let held = self.load.hold(ask.reserved_bytes())?;
        let (sender, receiver) = self.replies.open(held);
        let (from, token) = (self.core, self.asked.borrow_mut().insert(sender));
        self.send(core, Message::Ask { from, token, ask });
        Ok(receiver)
    }

    /// Admits a request of `bytes` that this core runs itself.
    ///
    /// # Errors
    /// Too many requests are in flight, or the node is stopping.
    pub(crate) fn hold(&self, bytes: usize) -> Result<Option<LoadReservation>, Error> {
        self.check_running()?;
        self.load.hold(Some(bytes))
    }

    /// Sends a request to `core` at once, and returns its reply.
    pub(crate) fn ask_core<R: Request<Erased = CoreRequest>>(
        &self,
        core: CoreId,
        request: R,
    ) -> impl Future<Output = Result<R::Reply, Error>> + use<R> {
        let receiver = self.ask(core, Ask::Core(request.erase()));
        async { R::Reply::restore(receiver?.await?) }
    }

    /// Sends a node-wide request to core 0 and waits for the reply.
    ///
    /// # Errors
    /// The request failed, too many requests are in flight, or the node is stopping.
    pub async fn ask_node<R: Request<Erased = NodeRequest>>(
        &self,
        request: R,
    ) -> Result<R::Reply, Error> {
        let receiver = self.ask(CoreId(0), Ask::Node(request.erase()))?;
        R::Reply::restore(receiver.await?)
    }

    /// Sends a request to the core that writes `lane` and waits for the reply.
    ///
    /// # Errors
    /// The node is stopping.
    pub(crate) async fn ask_lane<R: Request<Erased = LaneRequest>>(
        &self,
        lane: LaneId,
        request: R,
    ) -> Result<R::Reply, Error> {
        let receiver = self.ask(self.layout.writer(lane), Ask::Lane(request.erase()))?;
        R::Reply::restore(receiver.await?)
    }

    /// Sends a one-way request to every core. Never rejected.
    pub(crate) fn notify_cores(&self, request: &(impl Request<Erased = CoreRequest> + Clone)) {
        for core in self.all_cores() {
            self.send(core, Message::NotifyCore(request.clone().erase()));
        }
    }

    /// Admits a request of `bytes` for this core and creates its response channel.
    ///
    /// # Errors
    /// Too many requests are in flight, or the node is stopping.
    pub fn local(&self, bytes: Option<usize>) -> Result<(Responder, Receiver), Error> {
        self.check_running()?;
        let held = self.load.hold(bytes)?;
        let (sender, receiver) = self.replies.open(held);
        Ok((Responder::Local(sender), receiver))
    }

    /// Delivers a response from another core.
    pub fn answered(&self, token: usize, answer: Result<Answer, Error>) {
        let asked = self.asked.borrow_mut().try_remove(token);
        if let Some(sender) = asked {
            sender.send(answer);
        }
    }

    /// Sends a response to the requester immediately.
    pub fn respond(&self, responder: Responder, answer: Result<Answer, Error>) {
        match responder {
            Responder::Local(sender) => sender.send(answer),
            Responder::Remote { core, token } => {
                self.send(core, Message::Answer { token, answer });
            }
            Responder::Nobody => {}
        }
    }

    /// Spawns `work` and sends its result to `responder`.
    pub(crate) fn respond_later<E: Env, R: Reply>(
        self: &Rc<Self>,
        responder: Responder,
        work: impl Future<Output = Result<R, Error>> + 'static,
    ) {
        let context = self.clone();
        E::spawn(async move { context.respond(responder, work.await.map(Reply::erase)) });
    }

    /// The same, but begins `work` at once, and spawns it only if it has to wait.
    pub(crate) fn respond_soon<E: Env, R: Reply>(
        self: &Rc<Self>,
        responder: Responder,
        work: impl Future<Output = Result<R, Error>> + 'static,
    ) {
        let context = self.clone();
        start::<E>(async move { context.respond(responder, work.await.map(Reply::erase)) });
    }

    /// Sends the response once `revision` is settled.
    pub fn respond_at(&self, revision: i64, responder: Responder, answer: Answer) {
        if let Some(error) = self.stopped.borrow().clone() {
            return self.respond(responder, Err(error));
        }
        if revision <= self.order.settled() {
            return self.respond(responder, Ok(answer));
        }
        {
            let mut waiters = self.waiters.borrow_mut();
            let mut at = waiters.len();
            // Search from the back: only responses to multi-shard operations and no-ops arrive out
            // of revision order.
            while at > 0 && waiters[at - 1].revision > revision {
                at -= 1;
            }
            waiters.insert(
                at,
                Waiter {
                    revision,
                    responder,
                    answer,
                },
            );
        }
        self.publish();
    }

    /// Number of responses waiting for their revision to settle.
    pub fn waiting(&self) -> usize {
        self.waiters.borrow().len()
    }

    /// Waits until `revision` is settled.
    ///
    /// # Errors
    /// This node lost leadership or stopped first.
    pub async fn settled(&self, revision: i64) -> Result<(), Error> {
        let (sender, receiver) = self.replies.open(None);
        self.respond_at(revision, Responder::Local(sender), ().erase());
        receiver.await.map(drop)
    }

    /// Waits until `revision` is settled or the node stops, across leader changes.
    pub async fn wait_settled(&self, revision: i64) {
        while self.settled(revision).await == Err(Error::LeaderChanged) {}
    }

    /// Fails all waiters on unsettled revisions. The outcome of their writes is unknown.
    pub fn fail_waiting(&self) {
        let settled = self.order.settled();
        let is_open = |waiter: &mut Waiter| waiter.revision > settled;
        while let Some(waiter) = { self.waiters.borrow_mut().pop_back_if(is_open) } {
            counts::add(&self.counts.failed, 1);
            self.respond(waiter.responder, Err(Error::LeaderChanged));
        }
    }

    /// Processes this core's metas, responses and watch events up to the settled revision.
    pub fn settle(&self) {
        loop {
            let settled = self.order.settled();
            self.take_metas();
            self.release(settled);
            self.watching.deliver();
            self.publish();
            if self.order.settled() == settled {
                return;
            }
        }
    }

    /// Wakes waiting cores after this one has advanced the settled revision.
    pub fn wake_other_cores(&self) {
        for core in self.all_cores() {
            if core != self.core && self.order.tell(core.0.into()) {
                self.send(core, Message::Settled);
            }
        }
    }

    fn release(&self, settled: i64) {
        loop {
            let waiter = {
                let mut waiters = self.waiters.borrow_mut();
                match waiters.front() {
                    Some(front) if front.revision <= settled => waiters.pop_front(),
                    _ => return,
                }
            };
            if let Some(waiter) = waiter {
                self.respond(waiter.responder, Ok(waiter.answer));
            }
        }
    }

    /// Publishes the lowest revision this core is waiting for, so that the core that settles it
    /// sends a wake-up. Rechecks afterwards in case it settled concurrently.
    fn publish(&self) {
        let front = self.waiters.borrow().front().map(|waiter| waiter.revision);
        let event = self.watching.next_unsettled();
        let state = self.node_state.as_ref();
        let meta = state.and_then(|state| state.borrow().coming.front().map(|it| it.after));
        let next = [front, event, meta].into_iter().flatten().min();
        self.order.wait_for(self.core.0.into(), next);
        if next.is_some_and(|revision| revision <= self.order.settled())
            && self.order.tell(self.core.0.into())
        {
            self.send(self.core, Message::Settled);
        }
    }

    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn held_for_calls(&self) -> Vec<(&'static str, usize)> {
        let mut held = vec![
            ("requests in flight", self.load.requests()),
            ("abandoned reply slots", self.replies.abandoned()),
            ("waiters for a revision", self.waiting()),
            ("claims", self.claims.count()),
        ];
        held.extend(self.watching.held_for_calls());
        held
    }

    /// Which watch events this core needs.
    pub fn interest(&self) -> Interest {
        self.watchers.interest(self.core)
    }

    /// Sends events that this core's shards have committed to the cores that watch their keys.
    pub fn send_events(&self, parts: Vec<Part>) {
        if !parts.is_empty() {
            self.watching
                .route(parts, |core| self.send(core, Message::Settled));
            // Another core may settle them with a part that has no events.
            self.publish();
        }
    }

    /// Has all watchers read an unsettled `revision` from history, which has only their own keys.
    pub(crate) fn leave_to_history(&self, revision: i64) {
        if self.watchers.omit(revision) {
            self.all_cores()
                .for_each(|core| self.send(core, Message::Settled));
        }
    }

    /// Requests a checkpoint so that log segments can be released.
    pub fn ask_checkpoint(&self) {
        drop(self.ask(CoreId(0), Ask::Node(MakeCheckpoint.erase())));
    }

    /// A core that has long done nothing, or one thing only.
    pub fn hung_core(&self) -> Option<CoreId> {
        self.vitals
            .silent_core(self.timing.hung(), self.clock.now_ns())
    }

    /// Why this member cannot store writes, if a core or the disk hangs.
    pub fn hang(&self) -> Option<String> {
        let limit = HUNG_DISK_TIMEOUTS * self.timing.election();
        let log = self.vitals.waiting_log(limit, self.clock.now_ns());
        match (self.hung_core(), log) {
            (Some(core), _) => Some(format!("core {core} does not respond")),
            (None, log) => log.map(|_| "the disk does not complete writes to the log".to_owned()),
        }
    }

    /// Stops permanently, failing all pending requests with `error`.
    pub fn stop(&self, error: &Error) {
        self.stopped
            .borrow_mut()
            .get_or_insert_with(|| error.clone());
        self.on_stop.notify();
        self.order.end();
        self.claims.refuse_waiting();
        for waiter in std::mem::take(&mut *self.waiters.borrow_mut()) {
            self.respond(waiter.responder, Err(error.clone()));
        }
        for (_, sender) in self.asked.take() {
            sender.send(Err(error.clone()));
        }
    }

    /// The stop reason, or `None` while the node is running.
    pub fn stopped(&self) -> Option<Error> {
        self.stopped.borrow().clone()
    }

    /// Waits until the node stops and returns the reason.
    pub async fn wait_stopped(&self) -> Error {
        self.on_stop.until(|| self.stopped()).await
    }

    /// # Errors
    /// The node is stopping.
    pub fn check_running(&self) -> Result<(), Error> {
        self.stopped.borrow().clone().map_or(Ok(()), Err)
    }
}
