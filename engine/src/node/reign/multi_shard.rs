//! Multi-shard operations. Core 0 runs them in rounds, for which it pauses the shards involved. It
//! evaluates an operation on each shard, takes one revision and sends each shard its part. The
//! result is one revision with several parts, without two-phase commit (protocol.md, rule 3).

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use crate::env::Env;
use crate::env::signal::Signal;
use crate::error::{AuthError, Error, check_response_size};
use crate::ids::{LeaseId, ShardId};
use crate::limits::HEAVY_BYTES;
use crate::node::reign::leases::Leases;
use crate::node::reign::proposals::Proposal;
use crate::node::reign::queue::{MultiShardOp, Queue, Waiting};
use crate::node::reign::term::Term;

use crate::node::cost::ReadCost;
use crate::node::counts;
use crate::node::message::migration::{CopiedChange, CopiedRevision};
use crate::node::message::{
    Answer, Changed, CommitParts, CompareInShard, PauseShard, Permitted, PlanOps, PlanRevoke,
    Reply, Request, Responder, ResumeShard, RevokeLease, ShardRequest, Verdicts,
};
use crate::node::request::{Compare, DeleteReply, DeleteRequest, TxnReply, TxnRequest};
use crate::node::route::shard_of;
use crate::node::shard::admission::{admit_to_node, planned_bytes};
use crate::node::shard::head::{self, Cut};
use crate::node::txn::evaluate;
use crate::node::txn::program::{self, FlatOp, Plan};
use crate::node::txn::range_reply::Part;

/// How often a transaction that backpressure holds back looks whether it may run.
const BACKPRESSURE_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The pause between two rounds of revoking expired leases, as in etcd.
const EXPIRE_EVERY: Duration = Duration::from_millis(500);

/// A wake-up this late counts as a stall. Shorter delays are too small to cost a client its lease.
const STALL_NS: u64 = 250_000_000;

/// Parameters of a running multi-shard operation.
struct Work {
    shards: Vec<ShardId>,
    /// Memory budget per shard.
    budget: ReadCost,
    /// Version of the accounts that authorized the operation, or 0 if it was not checked.
    stamp: u64,
}

/// How an operation ended, with the revision that must settle before responding.
enum Ended {
    Unchanged(i64, Answer),
    Changed(i64, Answer),
    /// With the lease and its removal.
    Revoked(i64, i64, Proposal),
    /// The lease to revoke is not granted yet, or is already being revoked.
    Unknown(i64),
}

impl Ended {
    fn of(is_changed: bool, revision: i64, answer: Answer) -> Self {
        match is_changed {
            true => Self::Changed(revision, answer),
            false => Self::Unchanged(revision, answer),
        }
    }
}

pub(super) struct MultiShard<E: Env> {
    term: Rc<Term<E>>,
    leases: Rc<Leases<E>>,
    queue: RefCell<Queue>,
    queued: Signal,
}

impl<E: Env> MultiShard<E> {
    pub fn new(term: &Rc<Term<E>>, leases: &Rc<Leases<E>>) -> Self {
        Self {
            term: term.clone(),
            leases: leases.clone(),
            queue: RefCell::default(),
            queued: Signal::default(),
        }
    }

    pub fn push(&self, op: MultiShardOp, budget: ReadCost, responder: Responder) {
        assert!(!self.term.has_ended(), "nobody would answer");
        let waiting = Waiting {
            op,
            budget,
            responder,
        };
        let now = self.term.context.clock.now_ns();
        self.queue.borrow_mut().push(waiting, now);
        self.queued.notify();
    }

    /// Task that runs the operations, one round at a time, and refuses those that are left when the
    /// term ends.
    pub async fn run(self: Rc<Self>) {
        let term = &self.term;
        while let Ok(round) = term.during(self.next_round()).await {
            let shards: Vec<_> = round.iter().map(|it| self.shards_of(&it.op)).collect();
            let paused: BTreeSet<ShardId> = shards.iter().flatten().copied().collect();
            // Nothing needs to be awaited: a shard gets these and the round's requests in order.
            for shard in &paused {
                term.shards.tell(*shard, PauseShard);
            }
            let round = round.into_iter().zip(shards);
            join_all(round.map(|(waiting, shards)| self.run_one(waiting, shards))).await;
            for shard in paused {
                term.shards.tell(shard, ResumeShard);
            }
        }
        for waiting in self.queue.take().drain() {
            term.context.respond(waiting.responder, Err(term.ended()));
        }
    }

    /// Task that queues the revokes of expired leases.
    pub async fn expire_leases(self: Rc<Self>) {
        let (term, context) = (&self.term, &self.term.context);
        while context.stopped().is_none() {
            let began_ns = context.clock.now_ns();
            E::sleep(EXPIRE_EVERY).await;
            let (now, most) = (context.clock.now_ns(), term.limits.expire_max);
            let leases = &mut term.state.borrow_mut().leases;
            let late_ns = now.saturating_sub(began_ns + EXPIRE_EVERY.as_nanos() as u64);
            if late_ns >= STALL_NS {
                // This core could not process renewals.
                leases.extend_deadlines(began_ns, late_ns);
            }
            // Let queued revokes drain first, or the same leases would be queued repeatedly.
            // Expire nothing while the order is closed: renewals wait during a transfer.
            if self.queue.borrow().deletes() < most && context.order.is_open() {
                for lease in leases.expired(now, most) {
                    counts::add(&context.counts.leases_expired, 1);
                    self.push(
                        MultiShardOp::Expire(lease.0),
                        ReadCost::TURN,
                        Responder::Nobody,
                    );
                }
            }
        }
    }

    fn shards_of(&self, op: &MultiShardOp) -> Vec<ShardId> {
        match op {
            MultiShardOp::Txn(txn) => self.term.shards.of_txn(txn),
            _ => self.term.shards.all().collect(),
        }
    }

    /// Waits for operations that can run together. Transactions are held back while any shard
    /// applies backpressure.
    async fn next_round(&self) -> Vec<Waiting> {
        let context = &self.term.context;
        loop {
            let has_any = || (!self.queue.borrow().is_empty()).then_some(());
            self.queued.until(has_any).await;
            let (now, is_behind) = (context.clock.now_ns(), context.status.is_behind());
            if let Some(round) = { self.queue.borrow_mut().next_round(now, is_behind) } {
                return round;
            }
            E::sleep(BACKPRESSURE_POLL_INTERVAL).await;
        }
    }

    /// Runs one operation without waiting for its revision to settle. The response is deferred
    /// until then.
    async fn run_one(&self, waiting: Waiting, shards: Vec<ShardId>) {
        let (context, responder) = (&self.term.context, waiting.responder);
        let ended = self
            .term
            .during(self.try_one(waiting.op, shards, waiting.budget));
        match ended.await.flatten() {
            Ok(Ended::Unchanged(revision, answer)) => {
                context.respond_unchanged::<E>(revision, responder, answer);
            }
            Ok(Ended::Changed(revision, answer)) => context.respond_at(revision, responder, answer),
            Ok(Ended::Revoked(revision, id, removal)) => {
                counts::add(&context.counts.leases_revoked, 1);
                let leases = self.leases.clone();
                let removed = async move { leases.outcome(id, removal).await.map(|()| revision) };
                context.respond_later::<E, _>(responder, removed);
            }
            Ok(Ended::Unknown(id)) => {
                let leases = self.leases.clone();
                context.respond_later::<E, i64>(responder, async move {
                    leases.wait_for_outcome(id).await?;
                    Err(Error::LeaseNotFound)
                });
            }
            Err(error) => context.respond(responder, Err(error)),
        }
    }

    async fn try_one(
        &self,
        op: MultiShardOp,
        shards: Vec<ShardId>,
        budget: ReadCost,
    ) -> Result<Ended, Error> {
        let work = |stamp| Work {
            shards,
            budget,
            stamp,
        };
        match op {
            MultiShardOp::Txn(txn) => self.txn_paused(&work(txn.stamp), txn).await,
            MultiShardOp::Delete(it) => self.delete_paused(&work(it.stamp), it).await,
            MultiShardOp::Revoke(it) => self.revoke_paused(&work(it.stamp), it).await,
            MultiShardOp::Expire(id) => {
                let now = self.term.context.clock.now_ns();
                // It may have been revoked, and its id granted again.
                if !self.term.state.borrow().leases.is_expired(LeaseId(id), now) {
                    return Err(Error::LeaseNotFound);
                }
                self.revoke_paused(&work(0), RevokeLease::by_node(id)).await
            }
        }
    }

    async fn revoke_paused(&self, work: &Work, revoke: RevokeLease) -> Result<Ended, Error> {
        let id = revoke.id;
        if !self.term.has_lease(id) || self.leases.is_in_flight(id) {
            return Ok(Ended::Unknown(id));
        }
        // More keys may have been attached since the permission check.
        if let Some(permitted) = revoke.keys
            && permitted != self.term.shards.lease_keys(id).await?
        {
            return Err(AuthError::StalePermit.into());
        }
        let plans = self.ask_each(work, || PlanRevoke(id)).await?;
        let plans = Permitted::all(plans).map_err(|_| Error::TooManyRequests)?;
        let plans: Result<Vec<Plan>, _> = plans.into_iter().collect();
        let plans = plans.map_err(|(_, error)| error)?;
        let (revision, _, _, removal) = self.commit_parts(work, plans, Some(id))?;
        Ok(Ended::Revoked(
            revision,
            id,
            removal.expect("it was asked for"),
        ))
    }

    async fn txn_paused(&self, work: &Work, txn: Box<TxnRequest>) -> Result<Ended, Error> {
        let again = |txn, cost| {
            let answer = Changed::<Box<TxnRequest>, Box<TxnReply>>::NeedsPermit(txn, cost);
            Ok(Ended::Unchanged(0, answer.erase()))
        };
        let compares: Arc<[Compare]> = program::compares(&txn).into();
        let compare = || CompareInShard {
            compares: compares.clone(),
            budget: work.budget,
        };
        let verdicts = match compares.is_empty() {
            true => Vec::new(),
            false => self.ask_each(work, compare).await?,
        };
        let verdicts = match Permitted::all(verdicts) {
            Ok(verdicts) => conclude(&compares, &verdicts),
            Err(cost) => return again(txn, cost),
        };
        let (branch, flat) = program::decide((*txn).clone(), &verdicts);
        let flat: Arc<[FlatOp]> = flat.into();
        let plans = match self.plans(work, &flat).await? {
            Ok(plans) => plans,
            Err(cost) => return again(txn, cost),
        };
        let (revision, parts, changed, _) = self.commit_parts(work, plans, None)?;
        let parts = program::group_parts(flat.len(), parts);
        let reply = program::assemble(&branch, &flat, parts, &changed, revision);
        let answer = Changed::<Box<TxnRequest>, _>::Done(Box::new(reply));
        Ok(Ended::of(!changed.is_empty(), revision, answer.erase()))
    }

    async fn delete_paused(&self, work: &Work, request: DeleteRequest) -> Result<Ended, Error> {
        let flat: Arc<[FlatOp]> = Arc::new([FlatOp::Delete(request.clone())]);
        let plans = match self.plans(work, &flat).await? {
            Ok(plans) => plans,
            Err(cost) => {
                let answer = Changed::<_, DeleteReply>::NeedsPermit(request, cost);
                return Ok(Ended::Unchanged(0, answer.erase()));
            }
        };
        let (revision, parts, changed, _) = self.commit_parts(work, plans, None)?;
        let parts = parts.into_iter().map(|(_, part)| part).collect();
        let reply = program::delete_reply(parts, revision, revision);
        let answer = Changed::<DeleteRequest, _>::Done(reply);
        Ok(Ended::of(!changed.is_empty(), revision, answer.erase()))
    }

    /// Stages the next revision of a standby, unless it would turn out otherwise than in the
    /// source. A standby has no other writes, so no shard is paused.
    pub async fn stage_copy(&self, copy: &CopiedRevision) -> Result<(), Error> {
        let shard = |change: &CopiedChange| shard_of(&change.key, self.term.context.shards);
        let shards: BTreeSet<ShardId> = copy.changes.iter().map(shard).collect();
        let work = Work {
            shards: shards.into_iter().collect(),
            budget: ReadCost::from_bytes(HEAVY_BYTES),
            stamp: 0,
        };
        let ops = copy.changes.iter().map(CopiedChange::op).collect();
        let plans = self.plans(&work, &ops).await?;
        let plans = plans.map_err(|_| Error::RequestTooLarge)?;
        self.term.check_open()?;
        if copy.number != self.term.context.order.last() + 1 || !copy.matches(&plans) {
            return Err(Error::CopyDiffers(copy.number));
        }
        self.commit_parts(&work, plans, None).map(drop)
    }

    /// Plans `ops` on every shard involved. The inner `Err` holds the cost if that needs
    /// a permit. As in etcd, the error of the first failing operation wins.
    async fn plans(
        &self,
        work: &Work,
        ops: &Arc<[FlatOp]>,
    ) -> Result<Result<Vec<Plan>, ReadCost>, Error> {
        let plan = || PlanOps {
            ops: ops.clone(),
            budget: work.budget,
        };
        let found = match Permitted::all(self.ask_each(work, plan).await?) {
            Ok(found) => found,
            Err(cost) => return Ok(Err(cost)),
        };
        let mut plans = Vec::with_capacity(found.len());
        let mut refused = Vec::new();
        for plan in found {
            match plan {
                Ok(plan) => plans.push(plan),
                Err(refusal) => refused.push(refusal),
            }
        }
        let order = &self.term.context.order;
        refused.extend(program::check_revisions(
            ops,
            order.last(),
            order.oldest_readable(),
        ));
        match refused.into_iter().min_by_key(|(op, _)| *op) {
            Some((_, error)) => Err(error),
            None => {
                let response_cost: ReadCost = plans.iter().map(|plan| plan.response_cost).sum();
                check_response_size(response_cost.bytes())?;
                Ok(if response_cost > work.budget {
                    Err(response_cost)
                } else {
                    Ok(plans)
                })
            }
        }
    }

    /// Takes the revision and sends each shard its part. Nothing may await or fail once the
    /// revision is taken.
    ///
    /// A revoked lease's removal goes into log 0 ahead of a part of the revision, so the deletion
    /// of its keys cannot settle without it (protocol.md, rule 8).
    #[allow(clippy::type_complexity)]
    fn commit_parts(
        &self,
        work: &Work,
        mut plans: Vec<Plan>,
        revoked: Option<i64>,
    ) -> Result<(i64, Vec<(usize, Part)>, Vec<usize>, Option<Proposal>), Error> {
        self.term.context.check_stamp(work.stamp)?;
        let mut changed: Vec<usize> = plans
            .iter()
            .flat_map(|plan| plan.changes.iter().map(|c| c.op))
            .collect();
        changed.sort_unstable();
        let order = &self.term.context.order;
        if changed.is_empty() && revoked.is_none() {
            let found = plans.into_iter().flat_map(|plan| plan.parts).collect();
            return Ok((order.last(), found, changed, None));
        }
        // Each shard has admitted its share, and accepts only this round's changes until resumed.
        let bytes = plans.iter().map(planned_bytes).sum();
        admit_to_node(&self.term.context, bytes)?;
        let revision = if changed.is_empty() { order.last() } else { 0 };
        let cuts_of = |plan: &Plan| head::cuts(plan.changes.iter().map(|c| &c.change));
        let mut cuts: Vec<Vec<Cut>> = plans.iter().map(cuts_of).collect();
        if revoked.is_some() && !changed.is_empty() && cuts[0].is_empty() {
            cuts[0].push(Cut::EMPTY_PART);
        }
        let parts = cuts.iter().flatten().map(|cut| cut.parts).sum();
        let revision = if parts > 0 {
            order.take(parts)
        } else {
            revision
        };
        program::number(&mut plans.iter_mut().collect::<Vec<_>>(), revision);
        let removal = revoked.map(|id| self.leases.propose_revoke(id, revision));
        let mut part = 0;
        for ((shard, plan), cuts) in work.shards.iter().zip(&mut plans).zip(cuts) {
            let mut changes = plan.changes.drain(..).map(|planned| planned.change);
            let mut pieces = Vec::with_capacity(cuts.len());
            for cut in cuts {
                pieces.push((part, changes.by_ref().take(cut.changes).collect()));
                part += cut.parts;
            }
            drop(changes);
            let commit = CommitParts {
                revision,
                parts,
                pieces,
                revoked,
            };
            self.term.shards.tell(*shard, Box::new(commit));
        }
        let found = plans.into_iter().flat_map(|plan| plan.parts).collect();
        Ok((revision, found, changed, removal))
    }

    async fn ask_each<R: Request<Erased = ShardRequest>>(
        &self,
        work: &Work,
        request: impl Fn() -> R,
    ) -> Result<Vec<R::Reply>, Error> {
        let replies = work
            .shards
            .iter()
            .map(|shard| self.term.shards.ask(*shard, request()));
        join_all(replies).await.into_iter().collect()
    }
}

fn conclude(compares: &[Compare], all: &[Verdicts]) -> Vec<bool> {
    let one = |(at, compare): (usize, &Compare)| {
        evaluate::conclude(compare, all.iter().map(|verdicts| verdicts[at]))
    };
    compares.iter().enumerate().map(one).collect()
}
