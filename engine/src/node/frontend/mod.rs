//! What takes a request. A [`Core`] owns some shards and dispatches the messages that reach it.
//! Each kind of client request has a type of its own here. The server holds one `Core` on each
//! executor.

pub mod accounts;
pub mod cluster;
pub mod dump;

mod heavy;
pub mod leader;
pub mod leases;

mod lag;
pub mod maintenance;
mod obstacles;
mod quota;
pub mod range_stream;
pub mod reads;
mod recovery;
pub mod watches;
pub mod writes;

use std::any::Any;
use std::cell::{Cell, OnceCell, RefCell};
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures::future::{Either, select};

use self::accounts::AccountRequests;
use self::cluster::Cluster;
use self::leader::Leader;
use self::leases::Leases;
use self::maintenance::Maintenance;
use self::obstacles::ObstacleWatch;
use self::reads::Reads;
use self::watches::Watches;
use self::writes::Writes;
use crate::env::activity::Activity;
use crate::env::task::{next_period, now_ns, sleep, spawn, spawn_as, within};
use crate::env::{Disk, turn};
use crate::error::Error;
use crate::group::DeliveryWatch;
use crate::ids::{CoreId, MemberId, ShardId};
use crate::memory::Pressure;
use crate::node::cluster::services::Services;
use crate::node::cores::context::CoreContext;
use crate::node::cores::context::remote::{Remote, Remotes};
use crate::node::cores::message::{
    Ask, Call, CoreRequest, Message, PeerMessage, ReleaseClaim, Reply, Responder, Target,
};
use crate::node::cores::shared::vitals::REPORT_INTERVAL;
use crate::node::execution::read::{own, shares};
use crate::node::execution::shards::Shards;
use crate::node::execution::write::here;
use crate::node::execution::write::participant::Participant;
use crate::node::options::{About, Limits};
use crate::node::shard::Shard;
use crate::node::shard::lane::CoreLane;
use crate::node::shard::lane::writer::{CLOSE_MAX, LaneWriter};
use crate::wal::{BypassWriter, Lane, Observer, Stage};
use crate::watch::{Hub, Lag};

pub(crate) struct CoreParts {
    pub limits: Limits,
    pub about: About,
    pub shards: Rc<Shards>,
    pub participant: Rc<Participant>,
    pub lane: CoreLane,
    pub disk: Disk,
    pub services: Option<Services>,
}

/// Handle to one core, and the entry point for its clients' requests.
pub struct Core {
    pub reads: Rc<Reads>,
    pub writes: Writes,
    pub leases: Leases,
    pub watches: Rc<Watches>,
    pub maintenance: Maintenance,
    pub accounts: AccountRequests,
    pub cluster: Cluster,
    pub leader: Leader,
    context: Rc<CoreContext>,
    about: About,
    disk: Disk,
    shards: Rc<Shards>,
    /// `None` if the core writes no lane.
    log: Option<Rc<LaneWriter>>,
    /// `None` if it does.
    bypass: Option<Rc<BypassWriter>>,
    /// On core 0 only.
    services: Option<Rc<Services>>,
    participant: Rc<Participant>,
    report: RefCell<Option<Rc<dyn Fn()>>>,
    log_observer: Rc<RefCell<Option<Observer>>>,
    attached: OnceCell<Weak<dyn Any>>,
}

impl Core {
    pub(crate) fn new(parts: CoreParts) -> Self {
        let (shards, limits, disk) = (parts.shards, parts.limits, parts.disk);
        let (context, services) = (shards.context.clone(), parts.services.map(Rc::new));
        let reads = Rc::new(Reads::new(&shards));
        let writer = |lane| LaneWriter::new(&context, lane, disk.clone(), &limits);
        let (log, bypass) = match parts.lane {
            CoreLane::Own(lane) => (Some(Rc::new(writer(lane))), None),
            CoreLane::Remote(bypass) => (None, Some(bypass)),
        };
        Self {
            writes: Writes::new(&parts.participant, reads.clone(), &limits),
            reads,
            leases: Leases::new(&shards),
            watches: Rc::new(Watches::new(&shards)),
            maintenance: Maintenance::new(&shards),
            log,
            bypass,
            cluster: Cluster::new(context.clone(), disk.clone(), services.clone()),
            leader: Leader::new(&shards),
            accounts: AccountRequests::new(&shards),
            context,
            about: parts.about,
            disk,
            shards,
            services,
            participant: parts.participant,
            report: RefCell::default(),
            log_observer: Rc::default(),
            attached: OnceCell::new(),
        }
    }

    /// Spawns this core's tasks, which run until the node stops. Call only once all cores are
    /// prepared, or their writes could use the space that another lane needs to open.
    pub fn run(self: &Rc<Self>) {
        self.time_log();
        self.log.iter().for_each(|log| log.run());
        self.owned().for_each(Shard::spawn_tasks);
        spawn_as(
            Activity::Request,
            self.watches.clone().catch_up(Lag::Awaited),
        );
        spawn_as(Activity::Events, self.watches.clone().catch_up(Lag::Behind));
        spawn(self.watches.clone().notify_progress());
        spawn(self.clone().poll());
        spawn(self.clone().run_ticks());
        if let Some(services) = &self.services {
            services.run();
            spawn(lag::measure(
                self.context.clone(),
                self.shards.confirmation.clone(),
            ));
        }
    }

    /// Stops this core: fails all pending, queued and parked requests, closes the log, and has
    /// the witness record its end.
    pub async fn stop(&self) {
        self.context.stop(&Error::Stopped);
        self.services.iter().for_each(|it| it.stop());
        self.owned().for_each(|shard| shard.stop());
        if let Some(log) = &self.log {
            log.close().await;
        }
        if let Some(bypass) = &self.bypass {
            within(CLOSE_MAX, bypass.idle()).await;
        }
        self.log.iter().for_each(|log| log.note_end());
        self.owned().for_each(|shard| shard.note_committed());
        self.context.note_settled();
        if let Some(Err(error)) = within(CLOSE_MAX, self.context.witness.write(&self.disk)).await {
            tracing::warn!(%error, "cannot record the end of the log");
        }
    }

    /// This node's identity.
    pub fn about(&self) -> &About {
        &self.about
    }

    /// Counts, by name, what this core holds for calls. All are zero once no call is open.
    #[cfg(any(test, feature = "testing"))]
    pub fn held_for_calls(&self) -> Vec<(&'static str, usize)> {
        let mut held = self.context.held_for_calls();
        held.extend(self.owned().flat_map(|shard| shard.held_for_calls()));
        held
    }

    /// The shards this core owns.
    pub fn owned(&self) -> impl Iterator<Item = &Rc<Shard>> {
        self.shards.owned()
    }

    /// The lane that this core writes, if any. For metrics.
    pub fn lane(&self) -> Option<&Lane> {
        self.log.as_ref().map(|log| &log.lane)
    }

    /// Calls `observer` at the start and end of each write that this core makes to the WAL.
    pub fn observe_log(&self, observer: Observer) {
        self.log_observer.replace(Some(observer));
    }

    /// Times this core's writes to the WAL for the member's distances.
    fn time_log(&self) {
        let (distances, other) = (self.context.distances.clone(), self.log_observer.clone());
        let began_ns = Cell::new(0);
        let observer: Observer = Rc::new(move |stage| {
            match stage {
                Stage::RoundBegins => began_ns.set(now_ns()),
                Stage::Written => {}
                Stage::RoundEnds { bytes, .. } => {
                    distances.note_sync(Duration::from_nanos(now_ns() - began_ns.get()), bytes);
                }
            }
            other.borrow().iter().for_each(|observe| observe(stage));
        });
        self.lane().inspect(|lane| lane.observe(observer.clone()));
        self.bypass.as_ref().inspect(|it| it.observe(observer));
    }

    /// State shared by this core and its shards.
    pub fn context(&self) -> &Rc<CoreContext> {
        &self.context
    }

    /// The settled revision.
    pub fn revision(&self) -> i64 {
        self.context.order.settled()
    }

    /// Lets other cores call a part of the server. All cores attach the same type.
    pub fn attach<T: 'static>(&self, part: Weak<T>) {
        assert!(self.attached.set(part).is_ok(), "one part is attached");
    }

    /// What `core` has attached. While it has nothing, a call fails with [`Error::NoLeader`].
    pub fn attached_to<T: 'static>(&self, core: CoreId) -> Remote<'_, T> {
        Remote::new(&self.context.mailbox, core, Target::Attached)
    }

    /// Registers the callback that publishes this core's metrics on request.
    pub fn on_report(&self, report: Rc<dyn Fn()>) {
        *self.report.borrow_mut() = Some(report);
    }

    /// Makes every core publish its current metrics.
    ///
    /// # Errors
    /// Too many requests are in flight, or the node is stopping.
    pub async fn report_all(&self) -> Result<(), Error> {
        let cores = Remotes::<Self>::on_all_cores(&self.context.mailbox, Target::Core);
        let reported = cores.limited(0).with(|core| {
            let report = core.report.borrow().clone();
            report.inspect(|report| report());
        });
        reported.await.map(drop)
    }

    /// Handles a message from any core, including this one.
    pub fn receive(self: &Rc<Self>, message: Message) {
        match message {
            Message::Ask {
                from,
                token,
                activity,
                ask,
            } => {
                turn::enter(activity, || {
                    self.answer(ask, Responder::Remote { core: from, token })
                });
            }
            Message::Notify(ask) => self.answer(ask, Responder::Nobody),
            Message::FreeMemory => self.free_memory(),
            Message::Answer { token, answer } => self.context.mailbox.answered(token, answer),
            Message::Append(append) => {
                if let Some(log) = &self.log {
                    log.remote_appends.append(append);
                }
            }
            Message::Appended(answer) => {
                let shard = self.shards.get(answer.shard);
                if let Some(lane) = shard.and_then(|shard| shard.lane.remote.as_ref()) {
                    lane.receive(answer);
                }
            }
            Message::Settled => self.context.settler.settle(),
            Message::Peer { from, message } => self.receive_peer(from, message),
            Message::Node(event) => {
                if let Some(services) = &self.services {
                    services.on_event(event);
                }
            }
        }
    }

    /// Task that reports this core's vitals, and retries the work that ran out of disk space.
    async fn poll(self: Rc<Self>) {
        let (context, mut is_log_waiting) = (&self.context, false);
        let mut obstacles = ObstacleWatch::default();
        loop {
            (context.vitals).report(context.core, is_log_waiting, context.clock.now_ns());
            let still_waits = || is_log_waiting && self.log.iter().any(|log| log.is_unchanged());
            obstacles.wait_for_poll(context, still_waits).await;
            if context.stopped().is_some() {
                return;
            }
            is_log_waiting = self.log.as_ref().is_some_and(|log| log.poll());
            self.bypass.iter().for_each(|it| it.close_former());
            self.owned().for_each(|shard| shard.retry_upkeep());
            self.owned().for_each(|shard| shard.note_committed());
            self.services.iter().for_each(|it| it.poll_memory());
            self.free_memory();
            let needs_checkpoint = self
                .services
                .as_ref()
                .is_some_and(|it| it.needs_checkpoint());
            context.report_obstacle(obstacles.poll(&self.shards, needs_checkpoint));
            // Raise the alarm again if it was disarmed too early.
            if context.space.is_full() && !context.alarms.no_space() {
                context.raise_no_space();
            }
        }
    }

    /// Fits this core's caches and buffers to the ledger.
    fn free_memory(&self) {
        let context = &self.context;
        context.relief.note_freed();
        // What the heap has freed goes back before anything that is cached.
        if context.memory.pressure() >= Pressure::Scarce {
            context.watching.with(Hub::forget_recent);
            context.memory.release();
        }
        self.owned().for_each(|shard| shard.free_memory());
    }

    /// Has caches give way if memory is scarce. Call it where memory grows outside the engine.
    pub fn relieve_memory(&self) {
        self.context.relief.relieve();
    }

    /// Task that has this core's groups repeat what may have been lost, and notice stalls. While
    /// they are all at rest, it waits for their next message and only looks now and then.
    async fn run_ticks(self: Rc<Self>) {
        let (context, deliveries) = (&self.context, DeliveryWatch::default());
        while context.stopped().is_none() {
            context.member_view.wait_for_others().await;
            let is_busy = !self.owned().all(|shard| shard.is_at_rest()) || {
                let later = pin!(next_period(REPORT_INTERVAL, context.core));
                matches!(
                    select(pin!(context.group_traffic.notified()), later).await,
                    Either::Left(_)
                )
            };
            if is_busy {
                sleep(context.timing.heartbeat()).await;
            }
            let groups = self.owned().map(|shard| &shard.group);
            let stall = deliveries.tick(
                context.timing,
                groups.map(|group| group.followers().delivery()),
            );
            self.owned().for_each(|shard| shard.tick(stall));
        }
    }

    /// Handles a peer message, forwarding it to the responsible core if necessary.
    pub fn receive_peer(self: &Rc<Self>, from: MemberId, message: PeerMessage) {
        let meetings = self.context.meetings();
        match (&message, self.context.acquaintances.refusal(from)) {
            (PeerMessage::Standing(theirs), _) => return meetings.meet(from, theirs),
            // Two members may refuse each other.
            (PeerMessage::WentBack { .. }, _) | (_, None) => {}
            (_, Some(refusal)) => return meetings.refuse(from, refusal),
        }
        let id = message.shard();
        if id.0 >= self.context.shards {
            return;
        }
        let Some(shard) = self.shards.get(id) else {
            let owner = self.shards.owner(id);
            return self
                .context
                .mailbox
                .send(owner, Message::Peer { from, message });
        };
        match (message, &self.services) {
            (PeerMessage::Log(_, message), _) => {
                if message.ends_receivers_rest() {
                    self.context.group_traffic.notify();
                }
                shard.group.inbound.receive(from, message);
            }
            (PeerMessage::Repair(_, token, it), _) => shard.repairer.receive(from, token, it),
            (message, Some(services)) if id == ShardId(0) => services.receive(from, message),
            (message, _) => self.shards.confirmation.receive(from, message),
        }
    }

    fn answer(self: &Rc<Self>, ask: Ask, responder: Responder) {
        let mailbox = &self.context.mailbox;
        match ask {
            Ask::Shard(shard, request) => self.shards.own(shard).submit(request, responder),
            Ask::Core(request) => self.serve(request, responder),
            Ask::Call(target, call) => match (self.find(target), call) {
                (Ok(it), Call::AtOnce(run)) => mailbox.respond(responder, Ok(run(it).erase())),
                (Ok(it), Call::InTask(run)) => mailbox.respond_later(responder, run(it)),
                (Err(error), _) => mailbox.respond(responder, Err(error)),
            },
        }
    }

    /// The argument for a closure from another core.
    fn find(self: &Rc<Self>, target: Target) -> Result<Rc<dyn Any>, Error> {
        Ok(match target {
            Target::Core => self.clone(),
            Target::Context => self.context.clone(),
            Target::Shards => self.shards.clone(),
            Target::Shard(shard) => self.shards.own(shard).clone(),
            Target::LaneWriter => self.log.clone().expect("the layout gives this core a lane"),
            Target::Attached => self
                .attached
                .get()
                .and_then(Weak::upgrade)
                .ok_or(Error::NoLeader)?,
            Target::Services => self.services().clone(),
            Target::Reign => self.services().leadership.serving_reign()?,
        })
    }

    /// The services, for a request that came to core 0.
    fn services(&self) -> &Rc<Services> {
        // The caller may have seen a revision that another core has only just settled.
        self.context.settler.take_metas();
        self.services.as_ref().expect("this is core 0")
    }

    fn serve(self: &Rc<Self>, request: CoreRequest, responder: Responder) {
        let mailbox = &self.context.mailbox;
        match request {
            CoreRequest::Pick(ask) => {
                let it = self.shards.clone();
                let work = async move { ask.asker.while_present(own::pick(&it, &ask)).await };
                mailbox.respond_soon(responder, work);
            }
            CoreRequest::Encode(ask) => {
                let it = self.shards.clone();
                let work = async move { ask.asker.while_present(own::encode(&it, &ask)).await };
                mailbox.respond_soon(responder, work);
            }
            CoreRequest::Batch(ask) => {
                let it = self.shards.clone();
                let work = async move { ask.asker.while_present(shares::read(&it, &ask)).await };
                mailbox.respond_soon(responder, work);
            }
            CoreRequest::Txn(txn) => here::serve(self.shards.clone(), txn, responder),
            CoreRequest::Step(ask) => {
                let it = self.participant.clone();
                let work = async move { Ok(it.evaluate(&ask).await) };
                mailbox.respond_soon(responder, work);
            }
            CoreRequest::Release(ReleaseClaim(write)) => {
                self.participant.release(write);
                mailbox.respond(responder, Ok(().erase()));
            }
            CoreRequest::ConfirmLeader(ask) => {
                let it = self.shards.confirmation.clone();
                let work = async move { it.confirm_relayed(ask.0).await };
                mailbox.respond_soon(responder, work);
            }
            CoreRequest::VouchFor(ask) => {
                let it = self.shards.confirmation.clone();
                let work = async move { Ok(it.vouch(ask.0).await) };
                mailbox.respond_soon(responder, work);
            }
            CoreRequest::ReachPosition(ask) => {
                let it = self.shards.confirmation.clone();
                let work = async move { it.in_time(it.reach(ask.0)).await };
                mailbox.respond_soon(responder, work);
            }
            CoreRequest::Checkpoint(_) => {
                let it = self.services().checkpoints.clone();
                mailbox.respond_later(responder, async move { it.make().await });
            }
        }
    }
}
