//! One core of the node. It owns some shards, routes local and cross-core requests to them, and
//! serves its client connections. The server holds one in an `Rc` on each executor.

pub mod changes;
mod cluster;
pub mod context;
pub(crate) mod estimate;
pub mod forward;
mod full_disk;
mod hashes;
pub mod heavy;
mod known_members;
pub mod leader_revision;
pub mod load;
pub(crate) mod log_usage;
mod metas;
pub mod node_requests;
pub mod permits;
pub mod reads;
pub mod shards;
pub mod status;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use crate::env::Env;
use crate::error::Error;
use crate::ids::{CoreId, ShardId};
use crate::node::coordinator::Coordinator;
use crate::node::core::context::CoreContext;
use crate::node::core::shards::Shards;
use crate::node::core::status::About;
use crate::node::message::{
    Ask, CoreRequest, DropVoid, EndLeadership, EnterEpoch, InterestBarrier, Message, NodeEvent,
    NodeRequest, NoteCompaction, NoteLeader, PeerMessage, PublishCounts, PublishLeases, ReleaseLog,
    Reply, Request, Responder, ShardRequest, UpdateMembers,
};
use crate::node::options::Limits;
use crate::node::shard::Shard;
use crate::node::shard::store::Leases;
use crate::node::upkeep::shortage::SpaceShortage;
use crate::wal::{Lane, Lsn};

pub(crate) struct CoreParts<E: Env> {
    pub limits: Limits,
    pub about: About,
    pub shards: Rc<Shards<E>>,
    pub leases: Leases,
    pub lane: Option<Lane<E::Disk>>,
    pub disk: E::Disk,
    pub coordinator: Option<Coordinator<E>>,
}

/// Handle to one core, and the entry point for its clients' requests.
pub struct Core<E: Env> {
    pub(crate) context: Rc<CoreContext>,
    pub(crate) limits: Limits,
    pub(crate) about: About,
    pub(crate) lane: Option<Lane<E::Disk>>,
    released: Cell<Lsn>,
    /// Shortage of space for a log segment.
    log_lack: SpaceShortage,
    disk: E::Disk,
    pub(crate) shards: Rc<Shards<E>>,
    /// On core 0 only.
    pub(crate) coordinator: Option<Rc<Coordinator<E>>>,
    leases: Leases,
    report: RefCell<Option<Rc<dyn Fn()>>>,
}

impl<E: Env> Core<E> {
    pub(crate) fn new(parts: CoreParts<E>) -> Self {
        Self {
            context: parts.shards.context.clone(),
            limits: parts.limits,
            about: parts.about,
            released: Cell::new(parts.lane.as_ref().map_or(Lsn(0), Lane::next)),
            lane: parts.lane,
            log_lack: SpaceShortage::default(),
            disk: parts.disk,
            shards: parts.shards,
            coordinator: parts.coordinator.map(Rc::new),
            leases: parts.leases,
            report: RefCell::default(),
        }
    }

    /// The shards this core owns.
    pub fn owned(&self) -> impl Iterator<Item = &Rc<Shard<E>>> {
        self.shards.owned()
    }

    /// All shards of the cluster.
    pub fn all_shards(&self) -> impl Iterator<Item = ShardId> + use<E> {
        self.shards.all()
    }

    /// This core's log, for metrics. `None` if the core owns no shards.
    pub fn lane(&self) -> Option<&Lane<E::Disk>> {
        self.lane.as_ref()
    }

    /// State shared by this core and its shards.
    pub fn context(&self) -> &Rc<CoreContext> {
        &self.context
    }

    /// The settled revision.
    pub fn revision(&self) -> i64 {
        self.context.order.settled()
    }

    /// Sends a request to a shard on any core and waits for the reply.
    ///
    /// # Errors
    /// The shard returned an error, too many requests are in flight, or the node is stopping.
    pub fn ask<R: Request<Erased = ShardRequest>>(
        &self,
        shard: ShardId,
        request: R,
    ) -> impl Future<Output = Result<R::Reply, Error>> {
        self.shards.ask(shard, request)
    }

    /// Drops queued and parked requests at shutdown so that their callers get an error.
    pub(crate) fn let_go(&self) {
        self.coordinator.iter().for_each(|it| it.let_go());
        for shard in self.owned() {
            shard.parked.borrow_mut().clear();
        }
    }

    /// Sends a node-wide request to core 0 and waits for the reply.
    ///
    /// # Errors
    /// The request failed, too many requests are in flight, or the node is stopping.
    pub(crate) async fn ask_node<R: Request<Erased = NodeRequest>>(
        &self,
        request: R,
    ) -> Result<R::Reply, Error> {
        let receiver = self.context.ask(CoreId(0), Ask::Node(request.erase()))?;
        R::Reply::restore(receiver.await.map_err(|_| Error::Stopped)??)
    }

    /// Registers the callback that publishes this core's metrics on request.
    pub fn on_report(&self, report: Rc<dyn Fn()>) {
        *self.report.borrow_mut() = Some(report);
    }

    /// Makes every core publish its current metrics.
    ///
    /// # Errors
    /// The node is stopping.
    pub async fn report_all(&self) -> Result<(), Error> {
        self.shards.ask_cores(|| PublishCounts).await.map(drop)
    }

    /// Handles a message from any core, including this one.
    pub fn receive(self: &Rc<Self>, message: Message) {
        match message {
            Message::Ask { from, token, ask } => {
                let responder = Responder::Remote { core: from, token };
                match ask {
                    Ask::Shard(shard, request) => match self.shards.get(shard) {
                        Some(own) => own.submit(request, responder),
                        None => self.context.respond(responder, Err(Error::Stopped)),
                    },
                    Ask::Core(request) => self.serve(request, responder),
                    Ask::Node(request) => match &self.coordinator {
                        Some(coordinator) => coordinator.serve(request, responder),
                        None => self.context.respond(responder, Err(Error::Stopped)),
                    },
                }
            }
            Message::Tell { shard, request } => {
                if let Some(own) = self.shards.get(shard) {
                    own.submit(request, Responder::Nobody);
                }
            }
            Message::NotifyCore(request) => self.serve(request, Responder::Nobody),
            Message::Answer { token, answer } => self.context.answered(token, answer),
            Message::Events {
                from,
                epoch,
                events,
            } => self.context.take_event_batch(from, epoch, events),
            Message::Settled => self.context.settle(),
            Message::Peer { from, message } => self.receive_peer(from, message),
            Message::Node(event) => self.tell_coordinator(event),
        }
    }

    fn tell_coordinator(&self, event: NodeEvent) {
        let Some(coordinator) = &self.coordinator else {
            return;
        };
        match event {
            NodeEvent::Reached { shard, epoch } => coordinator.reached_epoch(shard, epoch),
            NodeEvent::GroupLost { shard, reign } => coordinator.on_group_lost(shard, reign),
            NodeEvent::Compacted(revision) => coordinator.follow_compaction(revision),
            NodeEvent::Abdicate => coordinator.abdicate(),
        }
    }

    /// Task that has this core's groups repeat what may have been lost.
    pub(crate) async fn run_ticks(self: Rc<Self>) {
        let context = &self.context;
        while context.stopped().is_none() {
            let has_others = || (!context.is_alone()).then_some(());
            context.members_changed.until(has_others).await;
            E::sleep(context.timing.heartbeat()).await;
            self.owned().for_each(|shard| shard.tick());
        }
    }

    /// Handles a peer message, forwarding it to the responsible core if necessary.
    pub fn receive_peer(self: &Rc<Self>, from: u64, message: PeerMessage) {
        let owner = match &message {
            PeerMessage::Log(shard, _) if shard.0 >= self.context.shards => return,
            PeerMessage::Log(shard, _) => self.shards.owner(*shard),
            _ => CoreId(0),
        };
        if owner != self.context.core {
            return self.context.send(owner, Message::Peer { from, message });
        }
        match message {
            PeerMessage::Log(shard, message) => {
                let group = self.shards.get(shard).and_then(|shard| shard.group());
                group.inspect(|group| group.receive(from, message));
            }
            message => {
                if let Some(coordinator) = &self.coordinator {
                    coordinator.receive(from, message);
                }
            }
        }
    }

    fn serve(self: &Rc<Self>, request: CoreRequest, responder: Responder) {
        match request {
            CoreRequest::InterestBarrier(InterestBarrier) => {}
            CoreRequest::PublishLeases(PublishLeases { leases, is_all }) => {
                let mut known = self.leases.borrow_mut();
                if is_all {
                    known.clear();
                }
                known.extend(leases.iter());
            }
            CoreRequest::DropVoid(DropVoid(settled)) => {
                self.owned().for_each(|shard| shard.drop_void(settled));
                self.context.drop_void_metas();
                self.context.fail_waiting();
            }
            CoreRequest::EnterEpoch(EnterEpoch(epoch)) => {
                self.owned().for_each(|shard| shard.enter(epoch));
            }
            CoreRequest::NoteLeader(NoteLeader) => self.context.leader_changed.notify(),
            CoreRequest::UpdateMembers(UpdateMembers(members)) => self.context.meet(members),
            CoreRequest::EndLeadership(EndLeadership) => {
                self.owned().for_each(|shard| shard.stop_leading());
                self.context.fail_waiting();
            }
            CoreRequest::NoteCompaction(NoteCompaction(revision)) => {
                self.context.watching.with(|hub| hub.compacted(revision));
            }
            CoreRequest::PublishCounts(PublishCounts) => {
                let report = self.report.borrow().clone();
                report.inspect(|report| report());
            }
            CoreRequest::ReleaseLog(ReleaseLog) => return self.release_log(responder),
        }
        self.context.respond(responder, Ok(().erase()));
    }

    /// Rejects writes while the CORRUPT alarm is active.
    pub(crate) fn check_not_corrupt(&self) -> Result<(), Error> {
        match self.context.order.corrupt() {
            true => Err(Error::Corrupt),
            false => Ok(()),
        }
    }
}
