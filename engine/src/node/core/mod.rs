//! One core of the node. It owns some shards, routes local and cross-core requests to them, and
//! serves its client connections. The server holds one in an `Rc` on each executor.

pub mod changes;
pub mod context;
pub(crate) mod estimate;
mod full_disk;
pub mod heavy;
mod known_members;
pub mod leader_revision;
pub mod load;
mod metas;
pub mod node_requests;
pub mod permits;
pub mod reads;
pub mod status;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use futures::channel::oneshot;
use futures::future::join_all;
use futures::lock::Mutex;

use crate::env::Env;
use crate::error::Error;
use crate::format::effects::Meta;
use crate::ids::{CoreId, ShardId};
use crate::node::coordinator::queue::Queue;
use crate::node::coordinator::state::{Checkpoints, Leadership};
use crate::node::core::context::CoreContext;
use crate::node::core::status::About;
use crate::node::message::{
    Ask, CoreRequest, DropVoid, EndLeadership, EnterEpoch, InterestBarrier, Message, NodeRequest,
    NoteCompaction, NoteLeader, PeerMessage, PublishCounts, PublishLeases, ReleaseLog, Reply,
    Request, Responder, ShardRequest, UpdateMembers,
};
use crate::node::options::Limits;
use crate::node::shard::Shard;
use crate::node::shard::store::Leases;
use crate::node::upkeep::state::Space;
use crate::wal::{Lane, Lsn};

pub(crate) struct CoreParts<E: Env> {
    pub context: Rc<CoreContext>,
    pub limits: Limits,
    pub about: About,
    pub shards: Vec<Option<Rc<Shard<E>>>>,
    pub leases: Leases,
    pub lane: Option<Lane<E::Disk>>,
    pub disk: E::Disk,
    pub checkpoints: Checkpoints,
    pub leadership: Option<Leadership>,
}

/// Handle to one core, and the entry point for its clients' requests.
pub struct Core<E: Env> {
    pub(crate) context: Rc<CoreContext>,
    pub(crate) limits: Limits,
    pub(crate) about: About,
    pub(crate) lane: Option<Lane<E::Disk>>,
    pub(crate) released: Cell<Lsn>,
    pub(crate) disk: E::Disk,
    pub(crate) space: Space<E::Disk>,
    pub(crate) checkpoints: Mutex<Checkpoints>,
    /// On core 0 only.
    pub(crate) leadership: Option<Leadership>,
    shards: Vec<Option<Rc<Shard<E>>>>,
    leases: Leases,
    pub(crate) multi_shard: RefCell<Queue>,
    pub(crate) multi_shard_waker: RefCell<Option<std::task::Waker>>,
    /// Queued compactions decided by another member. The first is in progress. Core 0 only.
    pub(crate) compactions: RefCell<VecDeque<i64>>,
    report: RefCell<Option<Rc<dyn Fn()>>>,
}

impl<E: Env> Core<E> {
    pub(crate) fn new(parts: CoreParts<E>) -> Self {
        assert_eq!(
            parts.shards.len(),
            parts.context.shards as usize,
            "every shard has a place"
        );
        Self {
            context: parts.context,
            limits: parts.limits,
            about: parts.about,
            released: Cell::new(parts.lane.as_ref().map_or(Lsn(0), Lane::next)),
            lane: parts.lane,
            space: Space::new(parts.disk.clone()),
            disk: parts.disk,
            checkpoints: Mutex::new(parts.checkpoints),
            leadership: parts.leadership,
            shards: parts.shards,
            leases: parts.leases,
            multi_shard: RefCell::default(),
            multi_shard_waker: RefCell::default(),
            compactions: RefCell::default(),
            report: RefCell::default(),
        }
    }

    /// The shards this core owns.
    pub fn owned(&self) -> impl Iterator<Item = &Rc<Shard<E>>> {
        self.shards.iter().flatten()
    }

    /// All shards of the cluster.
    pub fn all_shards(&self) -> impl Iterator<Item = ShardId> + use<E> {
        (0..self.context.shards).map(ShardId)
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

    fn owner(&self, shard: ShardId) -> CoreId {
        shard.core(self.context.lanes)
    }

    pub(crate) fn shard(&self, shard: ShardId) -> Option<&Rc<Shard<E>>> {
        self.shards.get(shard.0 as usize)?.as_ref()
    }

    /// Sends a request to a shard on any core and waits for the reply.
    ///
    /// # Errors
    /// The shard returned an error, too many requests are in flight, or the node is stopping.
    pub async fn ask<R: Request<Erased = ShardRequest>>(
        &self,
        shard: ShardId,
        request: R,
    ) -> Result<R::Reply, Error> {
        let request = request.erase();
        let receiver = match self.shard(shard) {
            Some(own) => {
                let (responder, receiver) = self.context.local(&request)?;
                own.submit(request, responder);
                receiver
            }
            None => {
                let ask = Ask::Shard(shard, request);
                self.context.ask(self.owner(shard), ask)?
            }
        };
        R::Reply::restore(receiver.await.map_err(|_| Error::Stopped)??)
    }

    /// Sends a request to all shards concurrently. Returns the replies in shard order.
    ///
    /// # Errors
    /// See [`Core::ask`].
    pub(crate) async fn ask_all<R: Request<Erased = ShardRequest>>(
        &self,
        request: impl Fn() -> R,
    ) -> Result<Vec<R::Reply>, Error> {
        let all = self.all_shards().map(|shard| self.ask(shard, request()));
        join_all(all).await.into_iter().collect()
    }

    /// Sends a one-way request to a shard. Never rejected.
    pub(crate) fn tell(&self, shard: ShardId, request: impl Request<Erased = ShardRequest>) {
        let request = request.erase();
        match self.shard(shard) {
            Some(own) => own.submit(request, Responder::Nobody),
            None => self.context.tell(self.owner(shard), shard, request),
        }
    }

    /// Drops queued and parked requests at shutdown so that their callers get an error.
    pub(crate) fn let_go(&self) {
        self.multi_shard.borrow_mut().clear();
        for shard in self.owned() {
            shard.parked.borrow_mut().clear();
        }
    }

    /// Sends a request to every core, including this one, and collects the replies.
    ///
    /// # Errors
    /// The node is stopping.
    pub(crate) async fn ask_cores<R: Request<Erased = CoreRequest>>(
        &self,
        request: impl Fn() -> R,
    ) -> Result<Vec<R::Reply>, Error> {
        let asked = self.context.all_cores().map(|core| {
            let receiver = self.context.ask(core, Ask::Core(request().erase()));
            async { R::Reply::restore(receiver?.await.map_err(|_| Error::Stopped)??) }
        });
        join_all(asked).await.into_iter().collect()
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
        self.ask_cores(|| PublishCounts).await.map(drop)
    }

    /// Handles a message from any core, including this one.
    pub fn receive(self: &Rc<Self>, message: Message) {
        match message {
            Message::Ask { from, token, ask } => {
                let responder = Responder::Remote { core: from, token };
                match ask {
                    Ask::Shard(shard, request) => match self.shard(shard) {
                        Some(own) => own.submit(request, responder),
                        None => self.context.respond(responder, Err(Error::Stopped)),
                    },
                    Ask::Core(request) => self.serve(request, responder),
                    Ask::Node(request) => self.serve_node(request, responder),
                }
            }
            Message::Tell { shard, request } => {
                if let Some(own) = self.shard(shard) {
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
            Message::Leads { shard, term } => self.leads_group(shard, term),
            Message::Reached { shard, epoch } => self.reached_epoch(shard, epoch),
            Message::Abdicate => self.abdicate(),
            Message::Members(members) => self.members_committed(members),
            Message::Compacted(revision) => self.follow_compaction(revision),
        }
    }

    /// Handles a peer message, forwarding it to the responsible core if necessary.
    pub fn receive_peer(self: &Rc<Self>, from: u64, message: PeerMessage) {
        let owner = match &message {
            PeerMessage::Log(shard, _) if shard.0 >= self.context.shards => return,
            PeerMessage::Log(shard, _) => self.owner(*shard),
            _ => CoreId(0),
        };
        if owner != self.context.core {
            return self.context.send(owner, Message::Peer { from, message });
        }
        match message {
            PeerMessage::Log(shard, message) => {
                let group = self.shard(shard).and_then(|shard| shard.group());
                group.inspect(|group| group.receive(from, message));
            }
            message => self.receive_for_node(from, message),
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
                self.owned().for_each(|shard| shard.refuse_parked());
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

    /// Number of queued multi-shard deletes and revokes. Core 0 only.
    pub(crate) fn deletes_waiting(&self) -> usize {
        self.multi_shard.borrow().deletes()
    }

    /// Adds a change without a revision to group 0's log; on core 0 only.
    pub(crate) fn propose_meta(&self, after: i64, meta: Meta, done: Option<oneshot::Sender<()>>) {
        if let Some(shard) = self.shard(ShardId(0)) {
            shard.propose_meta(after, meta, done);
        }
    }

    /// Rejects writes while the CORRUPT alarm is active.
    pub(crate) fn check_not_corrupt(&self) -> Result<(), Error> {
        match self.context.order.corrupt() {
            true => Err(Error::Corrupt),
            false => Ok(()),
        }
    }
}
