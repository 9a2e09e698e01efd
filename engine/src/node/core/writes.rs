//! Client writes. Validates each request, estimates its cost, and runs it on the shards that
//! may have its keys. An attempt that halts has changed nothing, and is repeated: with a permit
//! like a large read (see `heavy`), when a shard has room, or on all shards.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use crate::env::Env;
use crate::error::Error;
use crate::keys::KeyRange;
use crate::node::check;
use crate::node::context::CoreContext;
use crate::node::core::heavy::with_permit;
use crate::node::core::quota;
use crate::node::core::reads::Reads;
use crate::node::cost::{ReadCost, large_reads_of_txn};
use crate::node::counts;
use crate::node::message::{Reply, RunTxn, WaitForRoom, Written, size};
use crate::node::request::{
    DeleteReply, DeleteRequest, Op, OpReply, PutReply, PutRequest, RangeRequest, TxnReply,
    TxnRequest,
};
use crate::node::route::{ShardList, shard_of};
use crate::node::shards::Shards;
use crate::node::txn::job::{Halt, Terms};
use crate::node::txn::program;
use crate::node::wait::Wait;
use crate::node::write::participant::Participant;
use crate::node::write::{across, here};

/// Runs the puts, deletes and transactions of a core's clients.
pub struct Writes<E: Env> {
    context: Rc<CoreContext>,
    shards: Rc<Shards<E>>,
    participant: Rc<Participant<E>>,
    reads: Rc<Reads<E>>,
    txn_ops_max: usize,
}

impl<E: Env> Writes<E> {
    pub(super) fn new(
        participant: &Rc<Participant<E>>,
        reads: Rc<Reads<E>>,
        txn_ops_max: usize,
    ) -> Self {
        let shards = &participant.shards;
        Self {
            participant: participant.clone(),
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
        let (bytes, stamp) = (size::alone(&request.range), request.stamp);
        let yields = matches!(request.range, KeyRange::One(_)) || self.context.shards == 1;
        let success = vec![Op::Delete {
            request,
            raw_end: Bytes::new(),
        }];
        let txn = TxnRequest {
            success,
            stamp,
            ..TxnRequest::default()
        };
        match self.change(txn, bytes, yields).await?.responses.pop() {
            Some(OpReply::Delete(reply)) => Ok(reply),
            other => Err(Error::Internal(format!("a delete ended in {other:?}"))),
        }
    }

    /// As [`Writes::txn_within`], with this member's limit.
    #[cfg(any(test, feature = "testing"))]
    pub async fn txn(&self, request: TxnRequest) -> Result<TxnReply, Error> {
        self.txn_within(request, self.txn_ops_max()).await
    }

    /// Runs a transaction, with the limit of the member that took the request.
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
        let bytes = check::txn_bytes(&request);
        self.change(request, bytes, true).await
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

    /// Runs a write that holds `bytes` of memory. `yields` is as in [`Terms`].
    async fn change(
        &self,
        request: TxnRequest,
        bytes: usize,
        yields: bool,
    ) -> Result<TxnReply, Error> {
        let mut cost = self.cost_of(large_reads_of_txn(&request)).await?;
        let (request, mut is_outrun) = (Arc::new(request), false);
        loop {
            let shards: ShardList = match is_outrun {
                true => self.shards.all().collect(),
                false => self.shards.of_txn(&request),
            };
            let terms = Terms {
                budget: cost.max(ReadCost::TURN),
                yields,
                defers_values: shards.len() > 1,
            };
            let txn = RunTxn {
                request: request.clone(),
                shards,
                terms,
                bytes,
            };
            let written = if cost.needs_permit() {
                let own = self.participant.clone();
                let work = async move || attempt(&own, txn).await;
                Box::pin(with_permit::<E, _>(&self.context, cost, bytes, work)).await?
            } else {
                let _waiting = Wait::Commit.begin();
                attempt(&self.participant, txn).await?
            };
            match written {
                Ok(reply) => return Ok(*reply),
                // Evaluation stopped early, so `least` is only a lower bound.
                Err(Halt::Heavy(least)) => cost = least.max(terms.budget).doubled(),
                Err(Halt::Behind(shard)) => {
                    let _waiting = Wait::Commit.begin();
                    self.shards.ask(shard, WaitForRoom(bytes)).await?;
                }
                Err(Halt::Outrun) => is_outrun = true,
                Err(Halt::Failed(error)) => return Err(error),
                Err(Halt::Missing) => unreachable!("a core loads its own pages"),
            }
        }
    }
}

async fn attempt<E: Env>(own: &Participant<E>, txn: RunTxn) -> Result<Written, Error> {
    let (shards, context) = (&own.shards, &own.shards.context);
    let core = txn
        .shards
        .first()
        .map_or(context.core, |it| shards.owner(*it));
    let is_on_one_core = txn.shards.iter().all(|it| shards.owner(*it) == core);
    if is_on_one_core && core != context.core {
        return context.ask_core(core, txn).await;
    }
    let (responder, written) = context.local(Some(txn.bytes))?;
    match is_on_one_core {
        true => here::serve(shards.clone(), txn, responder),
        false => Box::pin(across::serve(own, &txn, responder)).await,
    }
    Written::restore(written.await?)
}
