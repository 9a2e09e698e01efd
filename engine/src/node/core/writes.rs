//! Client writes. Validates each request, estimates its cost, and routes it to the shard that owns
//! all its keys, or to core 0 if it spans shards. A request that turns out to need a large response
//! or many pages is returned unapplied and retried with a permit, like a large read (see `heavy`).

use std::rc::Rc;

use crate::env::Env;
use crate::error::Error;
use crate::ids::ShardId;
use crate::keys::KeyRange;
use crate::node::check;
use crate::node::context::CoreContext;
use crate::node::core::heavy::with_permit;
use crate::node::core::quota;
use crate::node::core::reads::Reads;
use crate::node::cost::{ReadCost, large_read_of_delete, large_reads_of_txn};
use crate::node::counts;
use crate::node::message::{
    Changed, DeleteAcrossShards, DeleteInShard, TxnAcrossShards, TxnInShard, size,
};
use crate::node::request::{
    DeleteReply, DeleteRequest, PutReply, PutRequest, RangeRequest, TxnReply, TxnRequest,
};
use crate::node::route::shard_of;
use crate::node::shards::Shards;
use crate::node::txn::program;
use crate::node::wait::Wait;

/// Runs the puts, deletes and transactions of a core's clients.
pub struct Writes<E: Env> {
    context: Rc<CoreContext>,
    shards: Rc<Shards<E>>,
    reads: Rc<Reads<E>>,
    txn_ops_max: usize,
}

impl<E: Env> Writes<E> {
    pub(super) fn new(shards: &Rc<Shards<E>>, reads: Rc<Reads<E>>, txn_ops_max: usize) -> Self {
        Self {
            context: shards.context.clone(),
            shards: shards.clone(),
            reads,
            txn_ops_max,
        }
    }

    /// This node's `--max-txn-ops`.
    pub fn txn_ops_max(&self) -> usize {
        self.txn_ops_max
    }

    /// Validates a transaction and returns whether it can write.
    ///
    /// # Errors
    /// See [`check::txn`].
    pub fn check_txn(&self, request: &TxnRequest, ops_max: usize) -> Result<bool, Error> {
        check::txn(request, ops_max)?;
        Ok(!program::is_read_only(request))
    }

    /// Runs the checks of a put that do not involve a shard.
    ///
    /// # Errors
    /// See [`Writes::put`].
    pub async fn check_put(&self, request: &PutRequest) -> Result<(), Error> {
        quota::check(&self.shards, check::put_cost(request)).await?;
        check::put(request)?;
        self.context.alarms.check_writable()
    }

    /// Sets a key.
    ///
    /// # Errors
    /// The same as etcd; see [`Error`].
    pub async fn put(&self, request: &PutRequest) -> Result<PutReply, Error> {
        self.check_put(request).await?;
        let shard = shard_of(&request.key, self.context.shards);
        let _waiting = Wait::Commit.begin();
        self.shards.ask(shard, request.clone()).await
    }

    /// Deletes keys.
    ///
    /// # Errors
    /// The same as etcd; see [`Error`].
    pub async fn delete(&self, request: DeleteRequest) -> Result<DeleteReply, Error> {
        check::delete(&request)?;
        self.context.alarms.check_writable()?;
        let reads = large_read_of_delete(&request).into_iter().collect();
        let cost = self.cost_of(reads).await?;
        self.change(request, cost, size::of_delete, Self::delete_now)
            .await
    }

    /// Runs a transaction.
    ///
    /// # Errors
    /// The same as etcd; see [`Error`].
    pub async fn txn(&self, request: TxnRequest) -> Result<TxnReply, Error> {
        self.txn_within(request, self.txn_ops_max()).await
    }

    /// As [`Writes::txn`], with the limit of the member that took the request.
    ///
    /// # Errors
    /// The same as etcd; see [`Error`].
    pub async fn txn_within(&self, request: TxnRequest, ops_max: usize) -> Result<TxnReply, Error> {
        counts::add(&self.context.counts.txns, 1);
        let cost = check::txn_cost(&request);
        quota::check(&self.shards, cost).await?;
        if !self.check_txn(&request, ops_max)? {
            return self.reads.read_txn(request).await;
        }
        self.context.alarms.check_writable()?;
        // As in etcd, reject even if the branch that would run has no put.
        if cost > 0 && self.context.alarms.no_space() {
            return Err(Error::NoSpace);
        }
        let cost = self.cost_of(large_reads_of_txn(&request)).await?;
        let request = Box::new(request);
        let reply = self
            .change(request, cost, |txn| check::txn_bytes(txn), Self::txn_now)
            .await?;
        Ok(*reply)
    }

    /// Estimates the cost of the reads within a write request.
    async fn cost_of(&self, reads: Vec<RangeRequest>) -> Result<ReadCost, Error> {
        if reads.is_empty() {
            return Ok(ReadCost::default());
        }
        let cost = self.shards.weigh(reads).await?;
        cost.check_estimated_response()?;
        Ok(cost)
    }

    /// Runs a write whose response is estimated at `cost`, acquiring a permit if necessary. `bytes`
    /// returns the memory that the request holds meanwhile.
    async fn change<Q: 'static, R: 'static, F>(
        &self,
        mut request: Q,
        mut cost: ReadCost,
        bytes: impl Fn(&Q) -> usize,
        run: fn(Rc<Shards<E>>, Q, ReadCost) -> F,
    ) -> Result<R, Error>
    where
        F: Future<Output = Result<Changed<Q, R>, Error>> + 'static,
    {
        loop {
            let shards = self.shards.clone();
            let changed = match cost.needs_permit() {
                false => {
                    let _waiting = Wait::Commit.begin();
                    run(shards, request, ReadCost::TURN).await?
                }
                true => {
                    let request_bytes = bytes(&request);
                    let work = async move || run(shards, request, cost).await;
                    with_permit::<E, _>(&self.context, cost, request_bytes, work).await?
                }
            };
            match changed {
                Changed::Done(reply) => return Ok(reply),
                // Evaluation stopped early, so `least` is only a lower bound.
                Changed::NeedsPermit(again, least) => {
                    (request, cost) = (again, least.max(cost).max(ReadCost::TURN).doubled());
                }
            }
        }
    }

    async fn txn_now(
        shards: Rc<Shards<E>>,
        request: Box<TxnRequest>,
        budget: ReadCost,
    ) -> Result<Changed<Box<TxnRequest>, Box<TxnReply>>, Error> {
        let shard = match shards.of_txn(&request).as_slice() {
            [] => ShardId(0),
            [shard] => *shard,
            _ => {
                return shards
                    .context
                    .ask_node(TxnAcrossShards { request, budget })
                    .await;
            }
        };
        shards.ask(shard, TxnInShard { request, budget }).await
    }

    async fn delete_now(
        shards: Rc<Shards<E>>,
        request: DeleteRequest,
        budget: ReadCost,
    ) -> Result<Changed<DeleteRequest, DeleteReply>, Error> {
        let shard = match &request.range {
            KeyRange::One(key) => shard_of(key, shards.context.shards),
            _ if shards.context.shards == 1 => ShardId(0),
            _ => {
                return shards
                    .context
                    .ask_node(DeleteAcrossShards { request, budget })
                    .await;
            }
        };
        shards.ask(shard, DeleteInShard { request, budget }).await
    }
}
