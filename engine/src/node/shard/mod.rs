//! One shard: its data, head and Raft group. It evaluates puts, takes revisions, stages the
//! changes, proposes them in batches and publishes them on commit.

pub(crate) mod admission;
pub(crate) mod background;
pub(crate) mod backpressure;
pub(crate) mod head;
mod history;
pub(crate) mod lane;
pub(crate) mod large;
mod lead;
pub(crate) mod read;
pub(crate) mod replicate;
mod staging;
pub mod upkeep;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;

use crate::env::Env;
use crate::error::{Error, Limit};
use crate::event::KeyValue;
use crate::format::effects::{Change, Put};
use crate::format::identity::Identity;
use crate::group::Group;
use crate::ids::ShardId;
use crate::limits::PAGE_BYTES;
use crate::memory::ShardShare;
use crate::mvcc::PageId;
use crate::mvcc::hash::keeps_any;
use crate::mvcc::pages::{Access, Pinned, cached_image};
use crate::node::claims::Footprint;
use crate::node::context::CoreContext;
use crate::node::cost::ReadCost;
use crate::node::counts;
use crate::node::message::{
    Answer, CloseDump, HashKeeps, LeaseKeys, ReadProgress, Reply, Responder, ShardRequest,
    ShardWait, WeighReads,
};
use crate::node::options::Limits;
use crate::node::request::{PutReply, PutRequest};
use crate::node::shard::head::Head;
use crate::node::shard::lane::ShardLane;
use crate::node::shard::large::LargePut;
use crate::node::shard::lead::Lead;
use crate::node::shard::staging::StagingLimits;
use crate::node::shard::upkeep::state::Upkeep;
use crate::node::shared::watchers::Interest;
use crate::node::shared::writes::SentPart;
use crate::node::store::{Store, Wanted, pair};
use crate::node::txn::effort::Stop;
use crate::node::txn::range_reply::PENDING;
use crate::wal::Lsn;
use crate::watch::{EventBatch, Part};

/// When to respond after an attempt.
enum Outcome {
    /// Once this revision is settled.
    At(i64, Answer),
    Now(Answer),
    /// The request must run in a background task.
    Background,
}

impl Outcome {
    fn now(reply: impl Reply) -> Self {
        Self::Now(reply.erase())
    }
}

/// One shard of this core.
pub struct Shard<E: Env> {
    pub id: ShardId,
    /// State shared with the core's other shards.
    pub context: Rc<CoreContext>,
    pub store: RefCell<Store<E::Disk>>,
    /// Background maintenance state.
    pub upkeep: Upkeep,
    pub(crate) staging: StagingLimits,
    pub(crate) disk: E::Disk,
    pub(crate) lane: ShardLane,
    /// Cluster and member ids written into the shard's files.
    pub(crate) identity: Identity,
    /// The oldest lane frame that this shard's group needs. `None` retains all frames.
    pub(crate) needed: Cell<Option<Lsn>>,
    pub(crate) head: RefCell<Head>,
    pub(crate) group: RefCell<Option<Group>>,
    /// A large put that is being applied.
    pub(crate) large: RefCell<LargePut>,
    /// A settled revision and an epoch. Nothing at or below the one, or from before the other, is
    /// applied.
    pub(crate) floor: Cell<(i64, u64)>,
    pub(crate) epoch: Cell<u64>,
    /// What an entry last had to wait for.
    pub(crate) waits_for: Cell<ShardWait>,
    pub(crate) lead: Lead,
    /// Writes waiting on backpressure. Bounded by the cores' in-flight limits.
    pub(crate) parked: RefCell<VecDeque<(ShardRequest, Responder)>>,
    /// Another round of `admit_parked` is scheduled.
    pub(crate) admits_soon: Cell<bool>,
}

impl<E: Env> Shard<E> {
    /// Creates a shard from a checkpoint. `floor` is the checkpoint's revision and epoch.
    pub(crate) fn new(
        id: ShardId,
        context: Rc<CoreContext>,
        (disk, lane): (E::Disk, ShardLane),
        identity: Identity,
        store: Store<E::Disk>,
        limits: &Limits,
        floor: (i64, u64),
    ) -> Self {
        let memory = ShardShare::new(context.memory.clone(), context.shards);
        Self {
            id,
            context,
            disk,
            lane,
            identity,
            needed: Cell::new(None),
            store: RefCell::new(store),
            upkeep: Upkeep::default(),
            staging: StagingLimits::new(limits, memory),
            head: RefCell::new(Head::new(limits.batch_bytes_max)),
            group: RefCell::new(None),
            large: RefCell::default(),
            floor: Cell::new(floor),
            epoch: Cell::new(floor.1),
            waits_for: Cell::new(ShardWait::Epoch(floor.1)),
            lead: Lead::default(),
            parked: RefCell::default(),
            admits_soon: Cell::new(false),
        }
    }

    /// The Raft group, or `None` before it is opened.
    pub fn group(&self) -> Option<Group> {
        self.group.borrow().clone()
    }

    /// Describes the state of the shard and its group for diagnostics.
    #[cfg(any(test, feature = "testing"))]
    pub fn describe(&self) -> String {
        let group = self.group().map(|group| group.describe());
        format!(
            "shard {}: epoch {}, last wait {:?}, {}",
            self.id,
            self.epoch.get(),
            self.waits_for.get(),
            group.unwrap_or_default()
        )
    }

    /// Handles a request and replies to `responder`, possibly later.
    pub fn submit(self: &Rc<Self>, request: ShardRequest, responder: Responder) {
        self.submit_with(None, request, responder);
    }

    /// The same, and keeps the page that an earlier attempt lacked.
    fn submit_with(
        self: &Rc<Self>,
        page: Option<Pinned>,
        request: ShardRequest,
        responder: Responder,
    ) {
        let claim = match &request {
            ShardRequest::Put(put) => self
                .context
                .claims
                .claim_if_taken(|| Footprint::of_put(put)),
            _ => None,
        };
        let Some(claim) = claim else {
            return self.run(request, responder);
        };
        if !self.context.order.is_open() {
            return self
                .context
                .mailbox
                .respond(responder, Err(Error::NoLeader));
        }
        let shard = self.clone();
        E::spawn(async move {
            match claim.granted().await {
                Ok(()) => shard.run(request, responder),
                Err(error) => shard.context.mailbox.respond(responder, Err(error)),
            }
            drop(page);
        });
    }

    fn run(self: &Rc<Self>, request: ShardRequest, responder: Responder) {
        match self.attempt(&request) {
            Ok(Outcome::At(revision, answer)) => {
                self.context.settler.respond_at(revision, responder, answer)
            }
            Ok(Outcome::Now(answer)) => self.context.mailbox.respond(responder, Ok(answer)),
            Ok(Outcome::Background) => self.background(request, responder),
            Err(Stop::Refused(_, error)) => self.context.mailbox.respond(responder, Err(error)),
            Err(Stop::Behind) => self.parked.borrow_mut().push_back((request, responder)),
            Err(Stop::Missing(pages)) => self.load_and_retry(pages, request, responder),
            Err(Stop::Heavy(_)) => unreachable!("one key needs no permit"),
        }
    }

    /// Tries to complete a request synchronously.
    fn attempt(self: &Rc<Self>, request: &ShardRequest) -> Result<Outcome, Stop> {
        let refused = |why| Stop::Refused(0, why);
        Ok(match request {
            ShardRequest::Put(_) | ShardRequest::WaitForRoom(_)
                if self.upkeep.has_backpressure() =>
            {
                return Err(Stop::Behind);
            }
            ShardRequest::Put(request) => return self.put(request),
            ShardRequest::WaitForRoom(_) => Outcome::now(()),
            ShardRequest::Get(get) => Outcome::now(read::get(self, &get.request, get.at)?),
            ShardRequest::Measure(ask) => Outcome::now(read::measure(self, ask)),
            ShardRequest::Weigh(WeighReads { reads, shards }) => {
                let store = self.store.borrow();
                let costs = reads
                    .iter()
                    .map(|read| ReadCost::of_range(&store, read, *shards));
                Outcome::now(costs.sum::<ReadCost>())
            }
            ShardRequest::LeaseKeys(LeaseKeys(leases)) => {
                read::lease_keys(self, leases).map_or(Outcome::Background, Outcome::now)
            }
            ShardRequest::SampleLease(it) => {
                Outcome::now(self.store.borrow().sample_lease(it.id, it.many))
            }
            ShardRequest::ReadKeys(it) => Outcome::now(self.store.borrow().keys_of(&it.0)),
            ShardRequest::ReadCached(it) => {
                let pages = &self.store.borrow().pages;
                Outcome::now(cached_image(pages, it.file, it.range.clone()))
            }
            ShardRequest::WeighLease(lease) => {
                Outcome::now(ReadCost::of_lease(&self.store.borrow(), lease.0))
            }
            ShardRequest::AttachedLeases(_) => {
                Outcome::now(self.store.borrow().index.attached_leases())
            }
            ShardRequest::OpenDump(open) => Outcome::now(self.open_dump(open).map_err(refused)?),
            ShardRequest::CloseDump(CloseDump(id)) => {
                self.close_dump(*id);
                Outcome::now(())
            }
            ShardRequest::Progress(ReadProgress) => {
                Outcome::now(self.group().map(|it| it.progress()).unwrap_or_default())
            }
            ShardRequest::HashKeeps(HashKeeps { at, compacting }) => {
                Outcome::now(keeps_any(&self.store.borrow().index, *at, *compacting))
            }
            _ => Outcome::Background,
        })
    }

    fn load_and_retry(
        self: &Rc<Self>,
        pages: Vec<PageId>,
        request: ShardRequest,
        responder: Responder,
    ) {
        let shard = self.clone();
        E::spawn(async move {
            match shard.load(&pages).await {
                Ok(page) => shard.submit_with(page, request, responder),
                Err(error) => {
                    tracing::error!(%error, "failed to read page");
                    shard.context.mailbox.respond(responder, Err(error));
                }
            }
        });
    }

    fn background(self: &Rc<Self>, request: ShardRequest, responder: Responder) {
        let shard = self.clone();
        E::spawn(async move {
            let answer = shard.slow(request).await;
            shard.context.mailbox.respond(responder, answer);
        });
    }

    /// The hot path: no list of operations is built.
    fn put(&self, request: &PutRequest) -> Result<Outcome, Stop> {
        let (context, key) = (&self.context, &request.key);
        let (put, prev) = self.plan_put(request)?;
        let (parts, creates) = (
            head::parts_of_put(key.len(), put.value.len()),
            put.version == 1,
        );
        if creates {
            self.store.borrow_mut().index.list(key);
        }
        let revision = context.order.take(parts);
        let is_earlier = |sent, part: &SentPart| part.shard == self.id && sent < revision;
        for (earlier, part) in context.writes.parts.take(context.core, is_earlier) {
            self.stage_part(earlier, part);
        }
        let change = Change {
            sub: 0,
            key: key.clone(),
            put: Some(put),
        };
        self.stage(revision, 0, parts, &mut [change]);
        if creates {
            self.store.borrow_mut().index.unlist(key);
        }
        Ok(Outcome::At(revision, PutReply { revision, prev }.erase()))
    }

    /// Checks a put. Returns the key's next state, and its last one if that is asked for.
    fn plan_put(&self, request: &PutRequest) -> Result<(Put, Option<KeyValue>), Stop> {
        let store = self.store.borrow();
        let refuse = |error| Stop::Refused(0, error);
        self.context.check_stamp(request.stamp).map_err(refuse)?;
        if !store.admit_lease(request.lease, self.id) {
            return Err(refuse(Error::LeaseNotFound));
        }
        let previous = self.context.watchers.interest_of_any() == Interest::Previous;
        let before = store
            .index
            .newest(&request.key)
            .filter(|version| !version.is_delete());
        let before = before.as_deref();
        let wants = request.prev_kv || request.ignore_value;
        let value = match before {
            Some(version) if wants || previous => store.value(version, Access::Once),
            _ => Ok(Bytes::new()),
        };
        let value = value.map_err(|page| Stop::Missing(vec![page]))?;
        if before.is_none() && (request.ignore_value || request.ignore_lease) {
            return Err(refuse(Error::KeyNotFound));
        }
        self.admit(request.key.len() + request.value.len())
            .map_err(refuse)?;
        if admission::put_needs_memory(&request.key) {
            admission::admit_to_index(&self.context).map_err(refuse)?;
        }
        if wants && value.len() > PAGE_BYTES && value.len() as u64 > self.context.memory.room() {
            return Err(refuse(self.context.memory.refuse(Limit::Memory).into()));
        }
        let prev = match before {
            Some(version) if request.prev_kv => {
                Some(pair(request.key.clone(), version, value.clone()))
            }
            _ => None,
        };
        let kept_lease = before.map_or(0, |version| version.lease);
        let (create, version) = before.map_or((PENDING, 1), |v| (v.create_revision, v.version + 1));
        let value = match request.ignore_value {
            true => value,
            false => request.value.clone(),
        };

        let put = Put {
            create_revision: create,
            version,
            lease: if request.ignore_lease {
                kept_lease
            } else {
                request.lease
            },
            value,
        };
        Ok((put, prev))
    }

    pub(crate) fn stage_part(&self, revision: i64, mut sent: SentPart) {
        if sent.revoked.is_empty() {
            return self.stage(revision, sent.part, sent.parts, &mut sent.changes);
        }
        let deletes = self.store.borrow().deletes(&sent.revoked);
        let events = self.add_to_store(revision, sent.parts, &deletes);
        self.head.borrow_mut().revoke(revision, sent, events);
        // All parts are staged in one turn, so the cache cannot wait to be asked.
        self.store.borrow().pages.shrink_cache();
    }

    fn stage(&self, revision: i64, part: u32, parts: u32, changes: &mut [Change]) {
        for put in changes.iter_mut().filter_map(|change| change.put.as_mut()) {
            if put.create_revision == PENDING {
                put.create_revision = revision;
            }
        }

        if part == 0 && parts > 1 {
            counts::add(&self.context.counts.multi_part, 1);
        }
        let events = self.add_to_store(revision, parts, changes);
        self.head
            .borrow_mut()
            .part(revision, part, parts, changes, events);
    }

    /// Stages the changes of one part, and returns their events if anybody watches.
    fn add_to_store(&self, revision: i64, parts: u32, changes: &[Change]) -> Option<Part> {
        self.context.counts.changes(changes);
        let (mut store, mut wanted) = (self.store.borrow_mut(), self.wanted_events());
        if wanted.is_some() && parts > 1 && !admission::events_fit(&self.context, parts, changes) {
            self.context.settler.leave_to_history(revision);
            wanted = None;
        }
        let events: Vec<_> = changes
            .iter()
            .filter_map(|change| store.stage(revision, change, wanted))
            .collect();
        (!events.is_empty()).then(|| EventBatch::new(events).into())
    }

    /// The level of event detail that watchers on any core need.
    fn wanted_events(&self) -> Option<Wanted> {
        match self.context.watchers.interest_of_any() {
            Interest::None => None,
            Interest::Events => Some(Wanted::Event),
            Interest::Previous => Some(Wanted::Previous),
        }
    }
}
