//! Client writes. Validates each request, estimates its cost, and runs it on the shards that
//! may have its keys. An attempt that halts has changed nothing, and is repeated: with a permit
//! like a large read (see `heavy`), when a shard has room, or on all shards.

use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use crate::error::{AuthError, Error};
use crate::ids::Epoch;
use crate::keys::KeyRange;
use crate::limits::WRITE_ATTEMPTS_MAX;
use crate::memory::Charge;
use crate::mvcc::index::{Each, LOOKUPS, prefetch_each};
use crate::node::cores::context::mailbox::Receiver;
use crate::node::cores::context::{CoreContext, counts};
use crate::node::cores::message::{Reply, Responder, RunTxn, WaitForRoom, Written, size};
use crate::node::execution::shards::Shards;
use crate::node::execution::write::participant::Participant;
use crate::node::execution::write::{across, here, replay};
use crate::node::frontend::heavy::{self, with_permit};
use crate::node::frontend::quota;
use crate::node::frontend::reads::Reads;
use crate::node::options::Limits;
use crate::node::shard::attempt::{Miss, Swap};
use crate::request::budget::{Demand, Grant};
use crate::request::cost::{ReadCost, may_be_large};
use crate::request::origin::Warrant;
use crate::request::route::{ShardList, shard_of};
use crate::request::txn::job::{Deletes, Halt, WriteLimits};
use crate::request::txn::plan::{FlatOp, Invalid, TxnPlan};
use crate::request::wait::Wait;
use crate::request::{
    DeleteReply, DeleteRequest, OpReply, PutReply, PutRequest, RangeRequest, TxnReply, TxnRequest,
    check,
};

/// A put or a swap that has its revision.
pub enum Staged {
    Awaited(StagedPut),
    /// With that revision. Its sender finds it in the log, and needs nothing more.
    Unanswered(i64),
}

/// A put that has its revision. It ends once that is settled, or its outcome has become unknown.
pub struct StagedPut(Receiver);

impl Future for StagedPut {
    type Output = Result<PutReply, Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = Pin::new(&mut self.0).poll(cx);
        answer.map(|answer| PutReply::restore(answer?))
    }
}

/// Why a plan is evaluated.
#[derive(Clone, Copy)]
enum Purpose {
    /// To take effect. `yields` is as in [`WriteLimits`].
    Run { warrant: Warrant, yields: bool },
    /// For the response alone. It has taken effect at this revision.
    Replay(i64),
}

/// Runs the puts, deletes and transactions of a core's clients.
pub struct Writes {
    context: Rc<CoreContext>,
    shards: Rc<Shards>,
    participant: Rc<Participant>,
    reads: Rc<Reads>,
    txn_ops_max: usize,
    large_delete_keys: u32,
}

impl Writes {
    pub(super) fn new(participant: &Rc<Participant>, reads: Rc<Reads>, limits: &Limits) -> Self {
        let shards = &participant.shards;
        Self {
            participant: participant.clone(),
            context: shards.context.clone(),
            shards: shards.clone(),
            reads,
            txn_ops_max: limits.txn_ops_max,
            large_delete_keys: limits.large_delete_keys as u32,
        }
    }

    /// This node's `--max-txn-ops`.
    pub fn txn_ops_max(&self) -> usize {
        self.txn_ops_max
    }

    /// Checks and plans a transaction, with the limit of the member that took the request.
    ///
    /// # Errors
    /// The errors of etcd, with the same precedence.
    pub fn plan(&self, request: TxnRequest, ops_max: usize) -> Result<TxnPlan, Invalid> {
        TxnPlan::new(request, ops_max, self.context.shards)
    }

    /// The error for an invalid transaction. As in etcd, that of the quota comes first.
    pub async fn refuse(&self, txn: Invalid) -> Error {
        counts::add(&self.context.counts.txns, 1);
        let within_quota = quota::check(&self.shards, txn.quota_bytes).await;
        within_quota.err().unwrap_or(txn.error)
    }

    /// Runs the checks of a put that do not involve a shard.
    ///
    /// # Errors
    /// See [`Writes::put`].
    pub async fn check_put(&self, request: &PutRequest) -> Result<(), Error> {
        quota::check(&self.shards, check::put_cost(request)).await?;
        check::put(request)?;
        self.check_alarms(true)
    }

    /// The same for a transaction that may write.
    ///
    /// # Errors
    /// See [`Writes::run`].
    pub async fn check_txn(&self, plan: &TxnPlan) -> Result<(), Error> {
        quota::check(&self.shards, plan.quota_bytes).await?;
        // As in etcd, reject even if the branch that would run has no put.
        self.check_alarms(plan.quota_bytes > 0)
    }

    fn check_alarms(&self, has_puts: bool) -> Result<(), Error> {
        self.context.alarms.check_writable()?;
        if has_puts && self.context.alarms.no_space() {
            return Err(Error::NoSpace);
        }
        Ok(())
    }

    /// Sets a key.
    ///
    /// # Errors
    /// The errors of etcd; see [`Error`].
    pub async fn put(&self, request: &PutRequest) -> Result<PutReply, Error> {
        self.check_put(request).await?;
        if self.follows_accounts(request.warrant.stamp) {
            let (warrant, yields) = (request.warrant, true);
            let purpose = Purpose::Run { warrant, yields };
            return Box::pin(self.put_as_txn(request.clone(), purpose)).await;
        }
        let shard = shard_of(&request.key, self.context.shards);
        let _waiting = Wait::Commit.begin();
        self.shards.ask(shard, request.clone()).await
    }

    async fn put_as_txn(&self, request: PutRequest, purpose: Purpose) -> Result<PutReply, Error> {
        let plan = TxnPlan {
            bytes: check::put_cost(&request) as usize,
            ..TxnPlan::of_ops([FlatOp::Put(request)], self.context.shards)
        };
        let mut reply = self.change(&Arc::new(plan), purpose).await?;
        match reply.responses.pop() {
            Some(OpReply::Put(reply)) => Ok(reply),
            other => Err(Error::Internal(format!("a put ended in {other:?}"))),
        }
    }

    /// Whether a write with `stamp` may be the first after a change of the accounts, which the
    /// other members have to apply before they show the write (protocol.md, rule 8).
    fn follows_accounts(&self, stamp: u64) -> bool {
        !self.context.auth.is_ordered(stamp) && !self.context.is_alone()
    }

    /// Whether this core has the shard of `key`.
    pub fn is_here(&self, key: &[u8]) -> bool {
        self.shards
            .get(shard_of(key, self.context.shards))
            .is_some()
    }

    /// Has the CPU fetch the index's nodes for up to [`LOOKUPS`] `keys` that are about to be put.
    pub fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        let own = keys.filter_map(|key| {
            let shard = self.shards.get(shard_of(key, self.context.shards))?;
            Some((shard.store.borrow(), key))
        });
        let own = Each::from_iter(own.take(LOOKUPS));
        let lookups = own.iter().map(|(store, key)| (&store.index, *key));
        prefetch_each(&Each::from_iter(lookups));
    }

    /// Begins a put within this call. `None` if it needs [`Writes::put`], and then nothing has
    /// happened: it would wait or go to another core, or its refusal would have to be confirmed.
    pub fn stage_put(&self, request: &PutRequest) -> Option<Result<Staged, Error>> {
        check::put(request).ok()?;
        let cost = check::put_cost(request);
        self.stage(request.into(), (cost, cost as usize))
    }

    /// The same for a transaction that compares one key and puts it, if its compare holds.
    /// [`TxnReply::of_swap`] makes its reply.
    pub fn stage_swap(&self, plan: &TxnPlan, warrant: Warrant) -> Option<Result<Staged, Error>> {
        let (compare, put) = plan.as_swap()?;
        let compare = Some(compare);
        let swap = Swap {
            compare,
            put,
            warrant,
        };
        let staged = self.stage(swap, (plan.quota_bytes, plan.bytes))?;
        counts::add(&self.context.counts.txns, 1);
        Some(staged)
    }

    fn stage(
        &self,
        mut swap: Swap<'_>,
        (quota_bytes, bytes): (u64, usize),
    ) -> Option<Result<Staged, Error>> {
        let context = &self.context;
        let shard = self.shards.get(shard_of(&swap.put.key, context.shards))?;
        if context.space.exceeds_quota(quota_bytes)
            || self.check_alarms(true).is_err()
            || self.follows_accounts(swap.warrant.stamp)
        {
            return None;
        }
        let channel = match swap.warrant.origin.as_mut().filter(|_| !swap.put.prev_kv) {
            Some(origin) => {
                origin.id.is_unanswered = true;
                None
            }
            None => match context.mailbox.local(Some(bytes)) {
                Ok(channel) => Some(channel),
                Err(error) => return Some(Err(error)),
            },
        };
        match (shard.attempt(swap, false), channel) {
            (Ok(reply), None) => Some(Ok(Staged::Unanswered(reply.revision))),
            (Ok(reply), Some(channel)) => Some(Ok(Staged::Awaited(self.await_put(reply, channel)))),
            (Err(Miss::Refused(error)), _) if is_final(&error) => Some(Err(error)),
            (Err(_), _) => None,
        }
    }

    fn await_put(
        &self,
        reply: PutReply,
        (responder, receiver): (Responder, Receiver),
    ) -> StagedPut {
        (self.context.settler).respond_at(reply.revision, responder, reply.erase());
        StagedPut(receiver)
    }

    /// Awaits a write that was [`Staged::Unanswered`] at `revision`, if this node still assigns the
    /// revisions of its `epoch`.
    pub fn await_unanswered(&self, epoch: Epoch, revision: i64) -> Option<StagedPut> {
        let (order, prev) = (&self.context.order, None);
        (order.is_open() && order.epoch() == epoch).then_some(())?;
        let channel = self.context.mailbox.local(None).ok()?;
        Some(self.await_put(PutReply { revision, prev }, channel))
    }

    /// Deletes keys.
    ///
    /// # Errors
    /// The errors of etcd; see [`Error`].
    pub async fn delete(&self, request: DeleteRequest) -> Result<DeleteReply, Error> {
        check::delete(&request)?;
        self.context.alarms.check_writable()?;
        let yields = matches!(request.range, KeyRange::One(_)) || self.context.shards == 1;
        let warrant = request.warrant;
        let purpose = Purpose::Run { warrant, yields };
        self.delete_as_txn(request, purpose).await
    }

    async fn delete_as_txn(
        &self,
        request: DeleteRequest,
        purpose: Purpose,
    ) -> Result<DeleteReply, Error> {
        let plan = TxnPlan {
            bytes: size::alone(&request.range),
            ..TxnPlan::of_ops([FlatOp::Delete(request)], self.context.shards)
        };
        match self.change(&Arc::new(plan), purpose).await?.responses.pop() {
            Some(OpReply::Delete(reply)) => Ok(reply),
            other => Err(Error::Internal(format!("a delete ended in {other:?}"))),
        }
    }

    /// Plans and runs a transaction, with this member's limit.
    #[cfg(any(test, feature = "testing"))]
    pub async fn txn(&self, request: TxnRequest) -> Result<TxnReply, Error> {
        match self.plan(request, self.txn_ops_max) {
            Ok(plan) => self.run(&Arc::new(plan), Warrant::default()).await,
            Err(invalid) => Err(self.refuse(invalid).await),
        }
    }

    /// Runs a transaction. The `warrant` is checked only if it may write.
    ///
    /// # Errors
    /// The errors of etcd; see [`Error`].
    pub async fn run(&self, plan: &Arc<TxnPlan>, warrant: Warrant) -> Result<TxnReply, Error> {
        counts::add(&self.context.counts.txns, 1);
        if !plan.may_write {
            return Box::pin(self.reads.read_txn(plan.clone())).await;
        }
        self.check_txn(plan).await?;
        self.change(
            plan,
            Purpose::Run {
                warrant,
                yields: true,
            },
        )
        .await
    }

    /// The reply to a transaction that has taken effect at the settled `revision`.
    ///
    /// # Errors
    /// The revision before is compacted, or there is no memory for what the transaction read.
    pub async fn replay(&self, plan: TxnPlan, revision: i64) -> Result<TxnReply, Error> {
        self.change(&Arc::new(plan), Purpose::Replay(revision))
            .await
    }

    /// The same for a put.
    ///
    /// # Errors
    /// See [`Writes::replay`].
    pub async fn replay_put(&self, request: PutRequest, revision: i64) -> Result<PutReply, Error> {
        match request.prev_kv {
            true => self.put_as_txn(request, Purpose::Replay(revision)).await,
            false => Ok(PutReply {
                revision,
                prev: None,
            }),
        }
    }

    /// The same for a delete.
    ///
    /// # Errors
    /// See [`Writes::replay`].
    pub async fn replay_delete(
        &self,
        request: DeleteRequest,
        revision: i64,
    ) -> Result<DeleteReply, Error> {
        self.delete_as_txn(request, Purpose::Replay(revision)).await
    }

    /// Estimates the cost of the reads within a write.
    async fn cost_of(&self, plan: &TxnPlan) -> Result<ReadCost, Error> {
        let cost = self.shards.weigh(large_reads(plan).collect()).await?;
        cost.check_estimated_response()?;
        Ok(cost)
    }

    async fn change(&self, plan: &Arc<TxnPlan>, purpose: Purpose) -> Result<TxnReply, Error> {
        let (warrant, yields, replays_at) = match purpose {
            Purpose::Run { warrant, yields } => (warrant, yields, None),
            Purpose::Replay(revision) => (Warrant::default(), false, Some(revision - 1)),
        };
        let (mut cost, mut was_stale, bytes) = (ReadCost::default(), false, plan.bytes);
        // An estimate takes a visit to each shard. So a write first tries without one, and its
        // shards divide the budget.
        let mut lacks_estimate = plan.span_count > 0 && large_reads(plan).next().is_some();
        let (mut estimate, mut reserved) = (ReadCost::default(), None);
        let mut deletes = if plan.span_count > 0 {
            Deletes::PlanBelow(self.large_delete_keys)
        } else {
            Deletes::Plan
        };
        for _ in 0..WRITE_ATTEMPTS_MAX {
            let follows_accounts = self.follows_accounts(warrant.stamp);
            let shards: ShardList = match was_stale || deletes == Deletes::Skip || follows_accounts
            {
                true => self.shards.ids().collect(),
                false => self.shards.of_txn(plan),
            };
            let budget = cost.max(ReadCost::TURN);
            let limits = WriteLimits {
                budget,
                shard_budget: budget.divided(if lacks_estimate { shards.len() } else { 1 }),
                reserved: reserved.as_ref().map_or(0, Charge::bytes),
                yields,
                defers_values: shards.len() > 1,
                deletes,
                follows_accounts,
                replays_at,
            };
            let txn = RunTxn {
                plan: plan.clone(),
                warrant,
                shards,
                limits,
            };
            let written = if cost.needs_permit() {
                let own = self.participant.clone();
                let work = async move |_: &Grant| attempt_large(&own, txn, estimate).await;
                let demand = Demand {
                    // A cost is twice the response.
                    response_bytes: cost.bytes() as usize / 2,
                    permit: Some(cost),
                };
                Box::pin(with_permit(
                    &self.context,
                    heavy::Kind::Write,
                    demand,
                    bytes,
                    work,
                ))
                .await?
            } else {
                let _waiting = Wait::Commit.begin();
                attempt(&self.participant, txn).await?
            };
            match written {
                Ok(reply) => return Ok(*reply),
                Err(Halt::Heavy(least)) if lacks_estimate => {
                    estimate = Box::pin(self.cost_of(plan)).await?;
                    cost = least.max(estimate);
                    lacks_estimate = false;
                }
                // Evaluation stopped early, so `least` is only a lower bound.
                Err(Halt::Heavy(least)) => cost = least.max(limits.budget).doubled(),
                Err(Halt::Behind(shard)) => {
                    let _waiting = Wait::Commit.begin();
                    self.shards.ask(shard, WaitForRoom(bytes)).await?;
                }
                Err(Halt::LargeDelete) => deletes = Deletes::Skip,
                Err(Halt::StaleShardSet) => {
                    assert!(!was_stale, "nothing escapes a write on all shards");
                    was_stale = true;
                }
                Err(Halt::Failed(refusal @ Error::NoMemoryToDelete { bytes })) => {
                    reserved.take();
                    let room = self.context.relief.reserve(bytes, refusal);
                    reserved = Some(Box::pin(room).await?);
                }
                Err(Halt::Failed(error)) => return Err(error),
                Err(Halt::Missing) => unreachable!("a core loads its own pages"),
            }
        }
        Err(Error::TooManyRequests)
    }
}

/// Whether a refusal may go to the client as it is: neither confirmed nor authorized again.
fn is_final(refusal: &Error) -> bool {
    !refusal.rests_on_state() && *refusal != AuthError::StalePermit.into()
}

fn large_reads(plan: &TxnPlan) -> impl Iterator<Item = RangeRequest> {
    let reads = plan.ops.iter().filter_map(FlatOp::read);
    reads.filter(may_be_large)
}

async fn attempt_large(
    own: &Participant,
    txn: RunTxn,
    estimate: ReadCost,
) -> Result<Written, Error> {
    let context = &own.shards.context;
    context
        .relief
        .wait_for_room(estimate.bytes(), Error::NoMemoryForValues)
        .await?;
    attempt(own, txn).await
}

async fn attempt(own: &Participant, txn: RunTxn) -> Result<Written, Error> {
    let (shards, context) = (&own.shards, &own.shards.context);
    if let Some(base) = txn.limits.replays_at {
        return Ok(Box::pin(replay::run(shards, &txn, base)).await);
    }
    let core = txn
        .shards
        .first()
        .map_or(context.core, |it| shards.owner(*it));
    let takes_one_turn = txn.limits.deletes != Deletes::Skip
        && !txn.limits.follows_accounts
        && txn.shards.iter().all(|it| shards.owner(*it) == core);
    if takes_one_turn && core != context.core {
        return context.mailbox.ask_core(core, txn).await;
    }
    let (responder, written) = context.mailbox.local(Some(txn.plan.bytes))?;
    match takes_one_turn {
        true => here::serve(shards.clone(), txn, responder),
        false => Box::pin(across::serve(own, &txn, responder)).await,
    }
    Written::restore(written.await?)
}
