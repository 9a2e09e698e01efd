//! Multi-shard operations. Core 0 runs them in rounds, for which it pauses the shards involved. It
//! evaluates an operation on each shard, takes one revision and sends each shard its part. The
//! result is one revision with several parts, without two-phase commit (protocol.md, rule 3).

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::join_all;

use crate::env::Env;
use crate::error::{AuthError, Error, check_response_size};
use crate::format::effects::Meta;
use crate::ids::{LeaseId, ShardId};
use crate::limits::HEAVY_BYTES;
use crate::node::coordinator::Coordinator;
use crate::node::coordinator::queue::{MultiShardOp, Waiting};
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
use crate::node::shard::read;
use crate::node::txn::evaluate;
use crate::node::txn::program::{self, Branch, FlatOp, Plan};
use crate::node::txn::range_reply::Part;

/// How often a transaction that backpressure holds back looks whether it may run.
const BACKPRESSURE_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Parameters of a running multi-shard operation.
struct Work {
    shards: Vec<ShardId>,
    /// Memory budget per shard.
    budget: ReadCost,
    /// Version of the accounts that authorized the operation, or 0 if it was not checked.
    stamp: u64,
    /// Epoch in which the operation started. If the epoch changes, the data it read may be void.
    epoch: u64,
}

/// How an operation ended, with the revision that must settle before responding.
enum Ended {
    Unchanged(i64, Answer),
    Changed(i64, Answer),
    /// The receiver resolves once the lease is removed.
    Revoked(i64, oneshot::Receiver<()>),
}

impl Ended {
    fn of(is_changed: bool, revision: i64, answer: Answer) -> Self {
        match is_changed {
            true => Self::Changed(revision, answer),
            false => Self::Unchanged(revision, answer),
        }
    }
}

/// A lease to remove together with an operation's changes, and who waits for that.
type Revoked = (i64, oneshot::Sender<()>);

impl<E: Env> Coordinator<E> {
    /// Task that runs multi-shard operations, one round at a time.
    pub async fn run_multi_shard_ops(self: Rc<Self>) {
        loop {
            let round = self.next_round().await;
            let shards: Vec<_> = round.iter().map(|it| self.shards_of(&it.op)).collect();
            let paused: BTreeSet<ShardId> = shards.iter().flatten().copied().collect();
            // Nothing needs to be awaited: a shard gets these and the round's requests in order.
            for shard in &paused {
                self.shards.tell(*shard, PauseShard);
            }
            let round = round.into_iter().zip(shards);
            join_all(round.map(|(waiting, shards)| self.run_multi_shard(waiting, shards))).await;
            for shard in paused {
                self.shards.tell(shard, ResumeShard);
            }
        }
    }

    fn shards_of(&self, op: &MultiShardOp) -> Vec<ShardId> {
        match op {
            MultiShardOp::Txn(txn) => self.shards.of_txn(txn),
            MultiShardOp::Delete(_) | MultiShardOp::Revoke(_) => self.shards.all().collect(),
        }
    }

    /// Waits for operations that can run together. Transactions are held back while any shard
    /// applies backpressure.
    async fn next_round(&self) -> Vec<Waiting> {
        loop {
            let next = poll_fn(|cx| {
                let now = self.context.clock.now_ns();
                let mut waiting = self.multi_shard.borrow_mut();
                if waiting.is_empty() {
                    *self.multi_shard_waker.borrow_mut() = Some(cx.waker().clone());
                    return Poll::Pending;
                }
                Poll::Ready(waiting.next_round(now, self.context.status.is_behind()))
            });
            match next.await {
                Some(next) => return next,
                None => E::sleep(BACKPRESSURE_POLL_INTERVAL).await,
            }
        }
    }

    pub(crate) fn queue_multi_shard(
        &self,
        op: MultiShardOp,
        budget: ReadCost,
        responder: Responder,
    ) {
        let waiting = Waiting {
            op,
            budget,
            responder,
        };
        let now = self.context.clock.now_ns();
        self.multi_shard.borrow_mut().push(waiting, now);
        if let Some(waker) = self.multi_shard_waker.borrow_mut().take() {
            waker.wake();
        }
    }

    /// Runs one operation without waiting for its revision to settle. The response is deferred
    /// until then.
    async fn run_multi_shard(self: &Rc<Self>, waiting: Waiting, shards: Vec<ShardId>) {
        let Waiting {
            op,
            budget,
            responder,
        } = waiting;
        let revoked = match &op {
            MultiShardOp::Revoke(revoke) => Some(revoke.id),
            MultiShardOp::Txn(_) | MultiShardOp::Delete(_) => None,
        };
        let context = &self.context;
        match self.try_multi_shard(op, shards, budget).await {
            Ok(Ended::Unchanged(revision, answer)) => {
                context.respond_unchanged::<E>(revision, responder, answer);
            }
            Ok(Ended::Changed(revision, answer)) => context.respond_at(revision, responder, answer),
            Ok(Ended::Revoked(revision, removed)) => {
                counts::add(&context.counts.leases_revoked, 1);
                self.answer_later(responder, async move |this| {
                    this.context.settled(revision).await?;
                    let removed = this.context.committed::<E, _, _>(removed).await?;
                    removed.map(|()| revision).map_err(|_| Error::LeaderChanged)
                });
            }
            Err(error) => match revoked.filter(|lease| self.is_revoking(*lease)) {
                Some(lease) if !matches!(responder, Responder::Nobody) => {
                    self.answer_later(responder, async move |this| {
                        this.wait_for_revoke(lease).await?;
                        Err::<i64, _>(Error::LeaseNotFound)
                    });
                }
                _ => context.respond(responder, Err(error)),
            },
        }
    }

    async fn try_multi_shard(
        &self,
        op: MultiShardOp,
        shards: Vec<ShardId>,
        budget: ReadCost,
    ) -> Result<Ended, Error> {
        let work = Work {
            shards,
            budget,
            stamp: match &op {
                MultiShardOp::Txn(txn) => txn.stamp,
                MultiShardOp::Delete(delete) => delete.stamp,
                MultiShardOp::Revoke(revoke) => revoke.stamp,
            },
            epoch: self.context.order.epoch(),
        };
        let work = &work;
        match op {
            MultiShardOp::Txn(txn) => self.txn_paused(work, txn).await,
            MultiShardOp::Delete(request) => self.delete_paused(work, request).await,
            MultiShardOp::Revoke(RevokeLease {
                id: lease, keys, ..
            }) => {
                if !self.lease_is_granted(lease) || self.is_revoking(lease) {
                    return Err(Error::LeaseNotFound);
                }
                // More keys may have been attached since the permission check.
                if let Some(permitted) = keys
                    && permitted != self.shards.lease_keys(lease).await?
                {
                    return Err(AuthError::StalePermit.into());
                }
                let plans = self.ask_each(work, || PlanRevoke(lease)).await?;
                let plans = Permitted::all(plans).map_err(|_| Error::TooManyRequests)?;
                let plans: Result<Vec<Plan>, _> = plans.into_iter().collect();
                let plans = plans.map_err(|(_, error)| error)?;
                // From here on a renewal has to wait for the outcome.
                self.state.borrow_mut().leases.recall(LeaseId(lease));
                let (done, removed) = oneshot::channel();
                let (revision, ..) = self.commit_parts(work, plans, Some((lease, done)))?;
                self.state.borrow_mut().revoking.insert(lease);
                Ok(Ended::Revoked(revision, removed))
            }
        }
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
        let (revision, parts, changed, done) = self.commit_parts(work, plans, None)?;
        let reply = answer_txn(&branch, &flat, parts, &changed, revision);
        let answer = Changed::<Box<TxnRequest>, _>::Done(Box::new(reply));
        Ok(Ended::of(done, revision, answer.erase()))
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
        let (revision, parts, _, done) = self.commit_parts(work, plans, None)?;
        let parts = parts.into_iter().map(|(_, part)| part).collect();
        let reply = program::delete_reply(parts, revision, revision);
        let answer = Changed::<DeleteRequest, _>::Done(reply);
        Ok(Ended::of(done, revision, answer.erase()))
    }

    /// Stages the next revision of a standby, unless it would turn out otherwise than in the
    /// source. A standby has no other writes, so no shard is paused.
    pub(super) async fn stage_copy(&self, copy: &CopiedRevision, epoch: u64) -> Result<(), Error> {
        let shard = |change: &CopiedChange| shard_of(&change.key, self.context.shards);
        let shards: BTreeSet<ShardId> = copy.changes.iter().map(shard).collect();
        let work = Work {
            shards: shards.into_iter().collect(),
            budget: ReadCost::from_bytes(HEAVY_BYTES),
            stamp: 0,
            epoch,
        };
        let ops = copy.changes.iter().map(CopiedChange::op).collect();
        let plans = self.plans(&work, &ops).await?;
        let plans = plans.map_err(|_| Error::RequestTooLarge)?;
        if self.context.order.epoch() != epoch || !self.context.order.is_open() {
            return Err(Error::NoLeader);
        }
        if copy.number != self.context.order.last() + 1 || !copy.matches(&plans) {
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
        let order = &self.context.order;
        refused.extend(read::check_revisions(ops, order.last(), order.compacted()));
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
        revoked: Option<Revoked>,
    ) -> Result<(i64, Vec<(usize, Part)>, Vec<usize>, bool), Error> {
        self.context.check_stamp(work.stamp)?;
        if self.context.order.epoch() != work.epoch {
            return Err(Error::NoLeader);
        }
        let mut changed: Vec<usize> = plans
            .iter()
            .flat_map(|plan| plan.changes.iter().map(|c| c.op))
            .collect();
        changed.sort_unstable();
        let order = &self.context.order;
        if changed.is_empty() && revoked.is_none() {
            let found = plans.into_iter().flat_map(|plan| plan.parts).collect();
            return Ok((order.last(), found, changed, false));
        }
        // Each shard has admitted its share, and accepts only this round's changes until resumed.
        let bytes = plans.iter().map(planned_bytes).sum();
        admit_to_node(&self.context, bytes)?;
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
        let revoked = revoked.map(|(id, done)| {
            self.shard
                .propose_meta(revision, Meta::Revoke { id }, Some(done));
            id
        });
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
            self.shards.tell(*shard, Box::new(commit));
        }
        let found = plans.into_iter().flat_map(|plan| plan.parts).collect();
        Ok((revision, found, changed, true))
    }

    async fn ask_each<R: Request<Erased = ShardRequest>>(
        &self,
        work: &Work,
        request: impl Fn() -> R,
    ) -> Result<Vec<R::Reply>, Error> {
        let replies = work
            .shards
            .iter()
            .map(|shard| self.shards.ask(*shard, request()));
        join_all(replies).await.into_iter().collect()
    }
}

fn conclude(compares: &[Compare], all: &[Verdicts]) -> Vec<bool> {
    let one = |(at, compare): (usize, &Compare)| {
        evaluate::conclude(compare, all.iter().map(|verdicts| verdicts[at]))
    };
    compares.iter().enumerate().map(one).collect()
}

fn answer_txn(
    branch: &Branch,
    flat: &[FlatOp],
    parts: Vec<(usize, Part)>,
    changed: &[usize],
    revision: i64,
) -> TxnReply {
    program::assemble(
        branch,
        flat,
        program::group_parts(flat.len(), parts),
        changed,
        revision,
    )
}
