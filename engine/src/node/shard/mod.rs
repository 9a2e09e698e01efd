//! One shard: its data, head and Raft group. It evaluates requests, takes revisions, stages the
//! changes, proposes them in batches and publishes them on commit.

pub(crate) mod admission;
pub(crate) mod background;
pub(crate) mod backpressure;
pub(crate) mod head;
pub(crate) mod lane;
pub(crate) mod large;
mod lead;
mod outcome;
pub(crate) mod read;
pub(crate) mod replicate;
pub mod upkeep;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;

use crate::env::Env;
use crate::error::Error;
use crate::format::effects::{Change, Put};
use crate::format::identity::Identity;
use crate::group::Group;
use crate::ids::ShardId;
use crate::mvcc::PageId;
use crate::mvcc::hash::keeps_any;
use crate::node::context::CoreContext;
use crate::node::cost::ReadCost;
use crate::node::counts;
use crate::node::message::{
    Changed, CloseDump, CommitParts, CompareInShard, HashKeeps, LeaseKeys, OpenDump, Permitted,
    PlanOps, PlanRevoke, ReadProgress, Responder, ShardPlan, ShardRequest, ShardWait, WeighReads,
};
use crate::node::request::{DeleteRequest, PutReply, PutRequest, TxnRequest};
use crate::node::shard::admission::planned_bytes;
use crate::node::shard::head::Head;
use crate::node::shard::lane::ShardLane;
use crate::node::shard::large::LargePut;
use crate::node::shard::lead::Lead;
use crate::node::shard::outcome::{needs_permit, refusal};
use crate::node::shard::upkeep::state::Upkeep;
use crate::node::shared::watchers::Interest;
use crate::node::store::{Store, Wanted, pair};
use crate::node::txn::effort::{Attempts, Stop};
use crate::node::txn::evaluate::Evaluation;
use crate::node::txn::program::{self, FlatOp};
use crate::node::txn::range_reply::Part;
use crate::wal::Lsn;

pub(crate) use crate::node::shard::outcome::Outcome;

/// One shard of this core.
pub struct Shard<E: Env> {
    pub id: ShardId,
    /// State shared with the core's other shards.
    pub context: Rc<CoreContext>,
    pub store: RefCell<Store<E::Disk>>,
    /// Background maintenance state.
    pub upkeep: Upkeep,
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
    lead: Lead,
    paused: Cell<bool>,
    /// Writes waiting on a pause or backpressure. Bounded by the cores' in-flight limits.
    pub(crate) parked: RefCell<VecDeque<(Attempts, ShardRequest, Responder)>>,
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
        (store, head): (Store<E::Disk>, Head),
        floor: (i64, u64),
    ) -> Self {
        Self {
            id,
            context,
            disk,
            lane,
            identity,
            needed: Cell::new(None),
            store: RefCell::new(store),
            upkeep: Upkeep::default(),
            head: RefCell::new(head),
            group: RefCell::new(None),
            large: RefCell::default(),
            floor: Cell::new(floor),
            epoch: Cell::new(floor.1),
            waits_for: Cell::new(ShardWait::Epoch(floor.1)),
            lead: Lead::default(),
            paused: Cell::new(false),
            parked: RefCell::default(),
            admits_soon: Cell::new(false),
        }
    }

    /// The Raft group, or `None` before it is opened.
    pub fn group(&self) -> Option<Group> {
        self.group.borrow().clone()
    }

    /// Describes the state of the shard and its group for diagnostics.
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
        self.submit_again(Attempts::default(), request, responder);
    }

    /// Like `submit`, with the state of earlier attempts in `before`.
    pub(crate) fn submit_again(
        self: &Rc<Self>,
        mut before: Attempts,
        request: ShardRequest,
        responder: Responder,
    ) {
        let evaluates = matches!(
            request,
            ShardRequest::Put(_) | ShardRequest::Delete(_) | ShardRequest::Txn(_)
        );
        if evaluates && (self.paused.get() || self.upkeep.has_backpressure()) {
            let mut parked = self.parked.borrow_mut();
            parked.push_back((before, request, responder));
            return;
        }
        match self.attempt(&request, &mut before) {
            Ok(Outcome::At(revision, answer)) => {
                self.context.respond_at(revision, responder, answer);
            }
            Ok(Outcome::Unchanged(revision, answer)) => {
                self.context
                    .respond_unchanged::<E>(revision, responder, answer);
            }
            Ok(Outcome::Now(answer)) => self.context.respond(responder, Ok(answer)),
            Ok(Outcome::Background) => self.background(request, responder),
            Err(Stop::Refused(op, error)) => {
                let answer = refusal(&request, op, error);
                self.context.respond(responder, answer);
            }
            Err(Stop::Heavy(cost)) => {
                let answer = needs_permit(request, cost);
                self.context.respond(responder, answer);
            }
            Err(Stop::Missing(pages)) => self.load_and_retry(pages, before, request, responder),
        }
    }

    /// Tries to complete a request synchronously.
    fn attempt(
        self: &Rc<Self>,
        request: &ShardRequest,
        before: &mut Attempts,
    ) -> Result<Outcome, Stop> {
        let refused = |why| Stop::Refused(0, why);
        Ok(match request {
            ShardRequest::Put(request) => return self.put(request),
            ShardRequest::Delete(delete) => return self.delete(&delete.request, delete.budget),
            ShardRequest::Txn(txn) => return self.txn(&txn.request, txn.budget, before),
            ShardRequest::Get(get) => Outcome::now(read::get(self, &get.request, get.at)?),
            ShardRequest::Measure(ask) => Outcome::now(read::measure(self, ask)),
            ShardRequest::Weigh(WeighReads { reads, shards }) => {
                let store = self.store.borrow();
                let costs = reads
                    .iter()
                    .map(|read| ReadCost::of_range(&store, read, *shards));
                Outcome::now(costs.sum::<ReadCost>())
            }
            ShardRequest::Pause(_) | ShardRequest::Resume(_) => {
                self.paused.set(matches!(request, ShardRequest::Pause(_)));
                self.admit_parked();
                Outcome::now(())
            }
            ShardRequest::Compare(CompareInShard { compares, budget }) => {
                let store = self.store.borrow();
                let verdicts = self.evaluation(&store, *budget).compare(compares, before)?;
                Outcome::now(Permitted::Done(verdicts))
            }
            ShardRequest::Plan(PlanOps { ops, budget }) => {
                let plan = self.evaluation(&self.store.borrow(), *budget).plan(ops)?;
                Outcome::now(Permitted::<ShardPlan>::Done(Ok(self.admit_plan(plan)?)))
            }
            ShardRequest::PlanRevoke(PlanRevoke(lease)) => {
                let store = self.store.borrow();
                let plan = self
                    .evaluation(&store, ReadCost::TURN)
                    .plan_revoke(*lease)?;
                Outcome::now(Permitted::<ShardPlan>::Done(Ok(self.admit_plan(plan)?)))
            }
            ShardRequest::CommitParts(commit) => {
                self.commit_parts(commit);
                Outcome::now(())
            }
            ShardRequest::LeaseKeys(LeaseKeys(lease)) => {
                Outcome::now(self.store.borrow().attached_keys(*lease))
            }
            ShardRequest::AttachedLeases(_) => Outcome::now(self.store.borrow().attached_leases()),
            ShardRequest::OpenDump(OpenDump(id)) => {
                Outcome::now(self.open_dump(*id).map_err(refused)?)
            }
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
        mut before: Attempts,
        request: ShardRequest,
        responder: Responder,
    ) {
        let shard = self.clone();
        E::spawn(async move {
            let store = shard.store.borrow().pages.clone();
            match read::load(&store, &pages).await {
                Ok(pinned) => {
                    before.hold(pinned);
                    shard.submit_again(before, request, responder);
                }
                Err(error) => {
                    tracing::error!(%error, "failed to read page");
                    shard.context.respond(responder, Err(error));
                }
            }
        });
    }

    fn background(self: &Rc<Self>, request: ShardRequest, responder: Responder) {
        let shard = self.clone();
        E::spawn(async move {
            let answer = shard.slow(request).await;
            shard.context.respond(responder, answer);
        });
    }

    fn evaluation<'a>(
        &self,
        store: &'a Store<E::Disk>,
        budget: ReadCost,
    ) -> Evaluation<'a, E::Disk> {
        let previous = self.context.watchers.interest_of_any() == Interest::Previous;
        Evaluation::new(store, self.id, self.context.shards, previous, budget)
    }

    /// The hot path: no list of operations is built.
    fn put(&self, request: &PutRequest) -> Result<Outcome, Stop> {
        let mut store = self.store.borrow_mut();
        let refuse = |error| Stop::Refused(0, error);
        self.context.check_stamp(request.stamp).map_err(refuse)?;
        if request.lease != 0 && !store.lease_exists(request.lease) {
            return Err(refuse(Error::LeaseNotFound));
        }
        let previous = self.context.watchers.interest_of_any() == Interest::Previous;
        let mut missing = Vec::new();
        let before = store
            .index
            .newest(&request.key)
            .filter(|version| !version.is_delete());
        let wants = request.prev_kv || request.ignore_value;
        let value = match before {
            Some(version) if wants || previous => store.value(version, &mut missing),
            _ => Bytes::new(),
        };
        if !missing.is_empty() {
            return Err(Stop::Missing(missing));
        }
        if before.is_none() && (request.ignore_value || request.ignore_lease) {
            return Err(refuse(Error::KeyNotFound));
        }
        self.admit(request.key.len() + request.value.len())
            .map_err(refuse)?;
        let prev = match before {
            Some(version) if request.prev_kv => {
                Some(pair(request.key.clone(), version, value.clone()))
            }
            _ => None,
        };
        let kept_lease = before.map_or(0, |version| version.lease);
        let (create, version) = before.map_or((0, 1), |v| (v.create_revision, v.version + 1));
        let value = match request.ignore_value {
            true => value,
            false => request.value.clone(),
        };
        let parts = head::parts_of_put(request.key.len(), value.len());
        let revision = self.context.order.take(parts);
        let put = Put {
            create_revision: if version == 1 { revision } else { create },
            version,
            lease: if request.ignore_lease {
                kept_lease
            } else {
                request.lease
            },
            value,
        };
        let change = Change {
            sub: 0,
            key: request.key.clone(),
            put: Some(put),
        };
        self.stage(&mut store, revision, 0, parts, &[change]);
        Ok(Outcome::at(revision, PutReply { revision, prev }))
    }

    fn delete(&self, request: &DeleteRequest, budget: ReadCost) -> Result<Outcome, Stop> {
        let permitted = self.context.check_stamp(request.stamp);
        permitted.map_err(|error| Stop::Refused(0, error))?;
        let ops = [FlatOp::Delete(request.clone())];
        let (revision, parts, changed) = self.run(&ops, budget, |_| None)?;
        let is_changed = !changed.is_empty();
        let parts = parts.into_iter().map(|(_, part)| part).collect();
        let reply = program::delete_reply(parts, revision, revision);
        let reply = Changed::<DeleteRequest, _>::Done(reply);
        Ok(Outcome::of(is_changed, revision, reply))
    }

    fn txn(
        &self,
        request: &TxnRequest,
        budget: ReadCost,
        before: &mut Attempts,
    ) -> Result<Outcome, Stop> {
        let permitted = self.context.check_stamp(request.stamp);
        permitted.map_err(|error| Stop::Refused(0, error))?;
        let compares = program::compares(request);
        let verdicts = self
            .evaluation(&self.store.borrow(), budget)
            .compare(&compares, before)?;
        let verdicts: Vec<bool> = compares
            .iter()
            .zip(verdicts)
            .map(|(compare, verdict)| {
                crate::node::txn::evaluate::conclude(compare, [verdict].into_iter())
            })
            .collect();
        let (branch, flat) = program::decide(request.clone(), &verdicts);
        let order = &self.context.order;
        let (revision, parts, changed) = self.run(&flat, budget, |flat| {
            program::check_revisions(flat, order.last(), order.oldest_readable())
        })?;
        let grouped = program::group_parts(flat.len(), parts);
        let reply = program::assemble(&branch, &flat, grouped, &changed, revision);
        let reply = Changed::<Box<TxnRequest>, _>::Done(Box::new(reply));
        Ok(Outcome::of(!changed.is_empty(), revision, reply))
    }

    /// Plans `flat` and, if it changes anything, takes a revision and stages it. Returns the
    /// response's revision, the results, and the indexes of the operations that wrote.
    #[allow(clippy::type_complexity)]
    fn run(
        &self,
        flat: &[FlatOp],
        budget: ReadCost,
        check: impl FnOnce(&[FlatOp]) -> Option<(usize, Error)>,
    ) -> Result<(i64, Vec<(usize, Part)>, Vec<usize>), Stop> {
        let mut store = self.store.borrow_mut();
        let plan = self.evaluation(&store, budget).plan(flat);
        // etcd checks operations in order, so the earliest failure wins.
        let mut plan = match (plan, check(flat)) {
            (Err(Stop::Refused(first, why)), Some((op, _))) if first < op => {
                return Err(Stop::Refused(first, why));
            }
            (_, Some((op, why))) => return Err(Stop::Refused(op, why)),
            (plan, None) => plan?,
        };
        let changed: Vec<usize> = plan.changes.iter().map(|planned| planned.op).collect();
        if plan.changes.is_empty() {
            return Ok((self.context.order.last(), plan.parts, changed));
        }
        let bytes = planned_bytes(&plan);
        let admitted = self.admit_length(&plan).and_then(|()| self.admit(bytes));
        admitted.map_err(|error| Stop::Refused(0, error))?;
        // The number of parts must be known when the revision is taken.
        let cuts = head::cuts(plan.changes.iter().map(|planned| &planned.change));
        let count = cuts.iter().map(|cut| cut.parts).sum();
        let revision = self.context.order.take(count);
        program::number(&mut [&mut plan], revision);
        let changes: Vec<Change> = plan.changes.into_iter().map(|p| p.change).collect();
        let mut rest = &changes[..];
        let mut part = 0;
        for cut in cuts {
            let (piece, more) = rest.split_at(cut.changes);
            self.stage(&mut store, revision, part, count, piece);
            part += cut.parts;
            rest = more;
        }
        Ok((revision, plan.parts, changed))
    }

    fn stage(
        &self,
        store: &mut Store<E::Disk>,
        revision: i64,
        part: u32,
        parts: u32,
        changes: &[Change],
    ) {
        let wanted = self.wanted_events();
        self.context.counts.changes(changes);
        if part == 0 && parts > 1 {
            counts::add(&self.context.counts.multi_part, 1);
        }
        let events = changes
            .iter()
            .filter_map(|change| store.stage(revision, change, wanted))
            .collect();
        self.head
            .borrow_mut()
            .part(revision, part, parts, changes, events);
    }

    /// The level of event detail that watchers on any core need.
    pub(crate) fn wanted_events(&self) -> Option<Wanted> {
        match self.context.watchers.interest_of_any() {
            Interest::None => None,
            Interest::Events => Some(Wanted::Event),
            Interest::Previous => Some(Wanted::Previous),
        }
    }

    fn commit_parts(&self, commit: &CommitParts) {
        let mut store = self.store.borrow_mut();
        for (part, piece) in &commit.pieces {
            self.stage(&mut store, commit.revision, *part, commit.parts, piece);
        }
        if let Some(lease) = commit.revoked {
            store.forget_lease(lease);
        }
    }

    /// Whether a multi-shard operation has paused this shard.
    pub(crate) fn is_paused(&self) -> bool {
        self.paused.get()
    }
}
