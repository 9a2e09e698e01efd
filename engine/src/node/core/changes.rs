//! Client writes. Validates each request, estimates its cost, and routes it to the shard that owns
//! all its keys, or to core 0 if it spans shards. A request that turns out to need a large response
//! or many pages is returned unapplied and retried with a permit, like a large read (see `heavy`).

use std::rc::Rc;

use crate::env::Env;
use crate::error::{Error, check_response_size};
use crate::ids::ShardId;
use crate::keys::KeyRange;
use crate::node::check;
use crate::node::core::Core;
use crate::node::core::estimate;
use crate::node::counts;
use crate::node::message::{
    Changed, DeleteAcrossShards, DeleteInShard, TxnAcrossShards, TxnInShard, cost,
};
use crate::node::request::{
    DeleteReply, DeleteRequest, PutReply, PutRequest, RangeRequest, TxnReply, TxnRequest,
};
use crate::node::route::shard_of;
use crate::node::txn::effort::TURN_BUDGET_BYTES;
use crate::node::txn::program;

impl<E: Env> Core<E> {
    /// This node's `--max-txn-ops`.
    pub fn txn_ops_max(&self) -> usize {
        self.limits.txn_ops_max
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
    /// See [`Core::put`].
    pub async fn check_put(&self, request: &PutRequest) -> Result<(), Error> {
        self.check_quota(check::put_cost(request)).await?;
        check::put(request)?;
        self.check_not_corrupt()
    }

    /// Sets a key.
    ///
    /// # Errors
    /// The same as etcd; see [`Error`].
    pub async fn put(&self, request: &PutRequest) -> Result<PutReply, Error> {
        self.check_put(request).await?;
        let shard = shard_of(&request.key, self.context.shards);
        self.ask(shard, request.clone()).await
    }

    /// Deletes keys.
    ///
    /// # Errors
    /// The same as etcd; see [`Error`].
    pub async fn delete(self: &Rc<Self>, request: DeleteRequest) -> Result<DeleteReply, Error> {
        check::delete(&request)?;
        self.check_not_corrupt()?;
        let reads = estimate::of_delete(&request).into_iter().collect();
        let cost = self.cost_of(reads).await?;
        self.change(request, cost, cost::of_delete, Self::delete_now)
            .await
    }

    /// Runs a transaction.
    ///
    /// # Errors
    /// The same as etcd; see [`Error`].
    pub async fn txn(self: &Rc<Self>, request: TxnRequest) -> Result<TxnReply, Error> {
        self.txn_within(request, self.txn_ops_max()).await
    }

    /// As [`Core::txn`], with the limit of the member that took the request.
    ///
    /// # Errors
    /// The same as etcd; see [`Error`].
    pub async fn txn_within(
        self: &Rc<Self>,
        request: TxnRequest,
        ops_max: usize,
    ) -> Result<TxnReply, Error> {
        counts::add(&self.context.counts.txns, 1);
        let cost = check::txn_cost(&request);
        self.check_quota(cost).await?;
        if !self.check_txn(&request, ops_max)? {
            return self.read_txn(request).await;
        }
        self.check_not_corrupt()?;
        // As in etcd, reject even if the branch that would run has no put.
        if cost > 0 && self.context.order.no_space() {
            return Err(Error::NoSpace);
        }
        let cost = self.cost_of(estimate::of_txn(&request)).await?;
        let request = Box::new(request);
        let reply = self
            .change(request, cost, |txn| check::txn_bytes(txn), Self::txn_now)
            .await?;
        Ok(*reply)
    }

    /// Estimates the memory in bytes needed by the reads within a write request.
    async fn cost_of(&self, reads: Vec<RangeRequest>) -> Result<u64, Error> {
        if reads.is_empty() {
            return Ok(0);
        }
        let cost = self.weigh(reads.into()).await?;
        // The cost is twice the response size (see `read::cost`). Reject an oversized response
        // before writing; etcd applies the write and then fails to respond.
        check_response_size(cost / 2)?;
        Ok(cost)
    }

    /// Runs a write whose response may need `cost` bytes, acquiring a heavy permit if necessary.
    /// `bytes` returns the memory that the request holds meanwhile.
    async fn change<Q: 'static, R: 'static, F>(
        self: &Rc<Self>,
        mut request: Q,
        mut cost: u64,
        bytes: impl Fn(&Q) -> usize,
        run: fn(Rc<Self>, Q, u64) -> F,
    ) -> Result<R, Error>
    where
        F: Future<Output = Result<Changed<Q, R>, Error>> + 'static,
    {
        loop {
            let changed = match cost <= TURN_BUDGET_BYTES {
                true => run(self.clone(), request, TURN_BUDGET_BYTES).await?,
                false => {
                    let request_bytes = bytes(&request);
                    let work = move |core| run(core, request, cost);
                    self.heavy(cost, request_bytes, work).await?
                }
            };
            match changed {
                Changed::Done(reply) => return Ok(reply),
                // Evaluation stopped early, so `bytes` is only a lower bound.
                Changed::NeedsPermit(again, bytes) => {
                    (request, cost) = (
                        again,
                        bytes.max(cost).max(TURN_BUDGET_BYTES).saturating_mul(2),
                    );
                }
            }
        }
    }

    async fn txn_now(
        core: Rc<Self>,
        request: Box<TxnRequest>,
        room: u64,
    ) -> Result<Changed<Box<TxnRequest>, Box<TxnReply>>, Error> {
        let shard = match core.shards.of_txn(&request).as_slice() {
            [] => ShardId(0),
            [shard] => *shard,
            _ => return core.ask_node(TxnAcrossShards { request, room }).await,
        };
        core.ask(shard, TxnInShard { request, room }).await
    }

    async fn delete_now(
        core: Rc<Self>,
        request: DeleteRequest,
        room: u64,
    ) -> Result<Changed<DeleteRequest, DeleteReply>, Error> {
        let shard = match &request.range {
            KeyRange::One(key) => shard_of(key, core.context.shards),
            _ if core.context.shards == 1 => ShardId(0),
            _ => return core.ask_node(DeleteAcrossShards { request, room }).await,
        };
        core.ask(shard, DeleteInShard { request, room }).await
    }
}
