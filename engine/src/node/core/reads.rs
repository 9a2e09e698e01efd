//! Linearizable and serializable reads over all shards at one settled revision
//! (protocol.md, rule 5).

use std::rc::Rc;

use crate::env::Env;
use crate::error::{Error, check_response_size};
use crate::event::KeyValue;
use crate::format::kv_wire::KvFields;
use crate::ids::ShardId;
use crate::keys::KeyRange;
use crate::limits::{HELD_PAGES_BYTES, READ_TURN_KEYS};
use crate::mvcc::pages::HeldPages;
use crate::mvcc::read::{Extent, Run};
use crate::node::context::CoreContext;
use crate::node::core::heavy::with_permit;
use crate::node::core::read_index::ReadIndex;
use crate::node::cost::{ReadCost, large_reads_of_txn};
use crate::node::message::{GetInShard, MeasureReads, size};
use crate::node::read::{Pairs, RangeRead};
use crate::node::request::{
    Compare, CompareTarget, Op, OpReply, RangeReply, RangeRequest, ReadStrategy, TxnReply,
    TxnRequest,
};
use crate::node::route::shard_of;
use crate::node::shard::read;
use crate::node::shards::Shards;
use crate::node::txn::{evaluate, program};
use crate::node::{check, counts};

/// A read's result, or `Err` with its cost if it needs a permit, or a larger one.
type Found<T> = Result<T, ReadCost>;

/// Runs the ranges and read-only transactions of a core's clients.
pub struct Reads<E: Env> {
    context: Rc<CoreContext>,
    shards: Rc<Shards<E>>,
    read_index: Rc<ReadIndex<E>>,
}

impl<E: Env> Reads<E> {
    pub(super) fn new(shards: &Rc<Shards<E>>, read_index: Rc<ReadIndex<E>>) -> Self {
        Self {
            context: shards.context.clone(),
            shards: shards.clone(),
            read_index,
        }
    }

    /// Reads keys.
    ///
    /// # Errors
    /// The same as etcd; see [`Error`].
    pub async fn range(self: &Rc<Self>, request: &RangeRequest) -> Result<RangeReply, Error> {
        check::range(request)?;
        counts::add(&self.context.counts.ranges, 1);
        if let (KeyRange::One(key), ReadStrategy::ByKey) = (&request.range, request.way()) {
            return self.get(shard_of(key, self.context.shards), request).await;
        }
        let bytes = |request: &RangeRequest| size::alone(&request.range);
        let read = async |reads: &Self, request: &_, permit: Option<ReadCost>| {
            reads.try_range(request, permit.is_some()).await
        };
        // Boxed, so that the future of a call that only reads a key stays small.
        Box::pin(self.permitted(request.clone(), bytes, read)).await
    }

    /// Estimates the bytes that `reads` would return now. Reads no values, and does not confirm
    /// the leader.
    pub async fn measure(&self, reads: Vec<RangeRequest>) -> usize {
        if reads.len() > READ_TURN_KEYS {
            return usize::MAX;
        }
        let holders = self
            .shards
            .holders_of_any(reads.iter().map(|read| &read.range));
        let ask = MeasureReads {
            shards: holders.len(),
            reads: reads.into(),
            current: self.context.order.settled(),
        };
        let Ok(shards) = self.shards.ask_each(holders, || ask.clone()).await else {
            return usize::MAX;
        };
        let bytes = ask.reads.iter().enumerate().map(|(at, read)| {
            let parts = shards.iter().map(|extents| extents[at]);
            Extent::joined_bytes(parts, read.limit())
        });
        bytes.fold(0, usize::saturating_add)
    }

    /// Reads one key from any core's shard, and allocates nothing but the reply.
    async fn get(&self, shard: ShardId, request: &RangeRequest) -> Result<RangeReply, Error> {
        loop {
            self.context.check_running()?;
            let current = self.newest(request.serializable).await?;
            let at = self.read_revision(request, current)?;
            let found = match self
                .shards
                .get(shard)
                .map(|own| read::get(own, request, at))
            {
                Some(Ok(found)) => Ok(found),
                _ => {
                    let request = request.clone();
                    self.shards.ask(shard, GetInShard { request, at }).await
                }
            };
            match found {
                Err(Error::Compacted) if request.revision <= 0 => {}
                found => return found.map(|it| reply(current, [it.run], false, it.count)),
            }
        }
    }

    /// Runs `read`, retrying with a permit if it turns out to be heavy. `bytes` returns the memory
    /// that the request holds while waiting for the permit. `read` is given the permit's size.
    async fn permitted<Q: 'static, R: 'static>(
        self: &Rc<Self>,
        request: Q,
        bytes: impl Fn(&Q) -> usize,
        read: impl AsyncFn(&Self, &Q, Option<ReadCost>) -> Result<Found<R>, Error> + 'static,
    ) -> Result<R, Error> {
        let mut cost = match read(self, &request, None).await? {
            Ok(reply) => return Ok(reply),
            Err(cost) => cost,
        };
        let request_bytes = bytes(&request);
        let shared = Rc::new((request, read));
        loop {
            let (this, shared) = (self.clone(), shared.clone());
            let work = async move || {
                let (request, read) = &*shared;
                read(&this, request, Some(cost)).await
            };
            match with_permit::<E, _>(&self.context, cost, request_bytes, work).await? {
                Ok(reply) => return Ok(reply),
                Err(more) => cost = more.max(cost.doubled()),
            }
        }
    }

    async fn try_range(
        &self,
        request: &RangeRequest,
        is_heavy: bool,
    ) -> Result<Found<RangeReply>, Error> {
        loop {
            let current = self.newest(request.serializable).await?;
            let at = self.read_revision(request, current)?;
            match self.read(request, at, current, is_heavy, None).await {
                // A compaction passed `current` during the read. Retry at a newer revision.
                Err(Error::Compacted) if request.revision <= 0 => {}
                done => return done,
            }
        }
    }

    fn read_revision(&self, request: &RangeRequest, current: i64) -> Result<i64, Error> {
        if request.revision > current {
            return Err(Error::FutureRevision);
        }
        let at = if request.revision <= 0 {
            current
        } else {
            request.revision
        };
        if at < self.context.order.oldest_readable() && request.revision > 0 {
            return Err(Error::Compacted);
        }
        Ok(at)
    }

    /// The revision for a read of the latest state.
    async fn newest(&self, is_serializable: bool) -> Result<i64, Error> {
        // A sole member needs no leadership confirmation.
        match is_serializable || self.context.is_alone() && self.context.order.is_open() {
            true => Ok(self.context.order.settled()),
            false => self.read_index.revision().await,
        }
    }

    async fn read(
        &self,
        request: &RangeRequest,
        at: i64,
        current: i64,
        is_heavy: bool,
        held: Option<&HeldPages>,
    ) -> Result<Found<RangeReply>, Error> {
        let found = self.pairs(request, at, is_heavy, held).await?;
        Ok(found.map(|it| reply(current, it.runs, it.more, it.count)))
    }

    async fn pairs(
        &self,
        request: &RangeRequest,
        at: i64,
        is_heavy: bool,
        held: Option<&HeldPages>,
    ) -> Result<Found<Pairs>, Error> {
        let shards = &*self.shards;
        RangeRead {
            shards,
            request,
            at,
            is_heavy,
            held,
        }
        .run()
        .await
    }

    /// Runs a read-only transaction, with all compares and reads at one settled revision.
    pub(super) async fn read_txn(self: &Rc<Self>, request: TxnRequest) -> Result<TxnReply, Error> {
        let ranges = request.compare.len() + request.success.len().max(request.failure.len());
        let held = (ranges > 1).then(|| HeldPages::new(HELD_PAGES_BYTES));
        self.permitted(
            request,
            check::txn_bytes,
            async move |reads, request, permit| {
                if let (Some(held), Some(permit)) = (&held, permit) {
                    held.widen(permit.bytes());
                }
                reads.try_read_txn(request, permit, held.as_ref()).await
            },
        )
        .await
    }

    async fn try_read_txn(
        &self,
        request: &TxnRequest,
        permit: Option<ReadCost>,
        held: Option<&HeldPages>,
    ) -> Result<Found<TxnReply>, Error> {
        loop {
            let is_serializable = program::is_serializable(request);
            let current = self.newest(is_serializable).await?;
            match self.read_txn_at(request, current, permit, held).await {
                Err(Error::Compacted) if current < self.context.order.oldest_readable() => {}
                done => return done,
            }
        }
    }

    async fn read_txn_at(
        &self,
        request: &TxnRequest,
        current: i64,
        permit: Option<ReadCost>,
        held: Option<&HeldPages>,
    ) -> Result<Found<TxnReply>, Error> {
        let is_heavy = permit.is_some();
        let mut succeeded = true;
        for compare in &request.compare {
            match self.compare_at(compare, current, is_heavy, held).await? {
                Ok(holds) => succeeded &= holds,
                // The permit must also cover the other compares and whichever branch follows.
                Err(_) => {
                    let compares = request.compare.iter().map(read_of);
                    let reads = compares.chain(large_reads_of_txn(request)).collect();
                    return Ok(Err(self.shards.weigh(reads).await?));
                }
            }
        }
        let branch = if succeeded {
            &request.success
        } else {
            &request.failure
        };
        let mut responses = Vec::with_capacity(branch.len());
        let (mut bytes, mut cost) = (0, None);
        for (done, op) in branch.iter().enumerate() {
            if let Op::Range(range) = op {
                if range.revision < 0 && range.revision < self.context.order.oldest_readable() {
                    return Err(Error::Compacted);
                }
                let at = self.read_revision(range, current)?;
                match self.read(range, at, current, is_heavy, held).await? {
                    Ok(reply) => {
                        bytes += reply.kvs.iter().map(|kvs| kvs.len() as u64).sum::<u64>();
                        responses.push(OpReply::Range(reply));
                    }
                    // One permit covers all reads in the branch.
                    Err(more) => cost = Some(more + cost.unwrap_or_default()),
                }
                check_response_size(bytes)?;
                let read = ReadCost::from_bytes(bytes);
                if read.outgrows(permit, branch.len() - done - 1) {
                    let so_far = read + cost.unwrap_or_default();
                    return Ok(Err(so_far.extrapolated(done + 1, branch.len())));
                }
            }
        }
        if let Some(cost) = cost {
            return Ok(Err(cost));
        }
        Ok(Ok(TxnReply {
            revision: current,
            succeeded,
            responses,
        }))
    }

    async fn compare_at(
        &self,
        compare: &Compare,
        at: i64,
        is_heavy: bool,
        held: Option<&HeldPages>,
    ) -> Result<Found<bool>, Error> {
        let found = self.pairs(&read_of(compare), at, is_heavy, held).await?;
        Ok(found.map(|Pairs { runs, .. }| {
            let pairs = runs.iter().flat_map(Run::fields).map(pair);
            evaluate::conclude_pairs(compare, pairs)
        }))
    }
}

/// The read that evaluates `compare`.
pub fn read_of(compare: &Compare) -> RangeRequest {
    // `keys_only` also omits the lease, so lease compares need full pairs.
    let target = &compare.target;
    RangeRequest {
        keys_only: !matches!(target, CompareTarget::Value(_) | CompareTarget::Lease(_)),
        ..RangeRequest::all(compare.range.clone())
    }
}

fn reply(revision: i64, runs: impl IntoIterator<Item = Run>, more: bool, count: i64) -> RangeReply {
    let mut len = 0;
    let runs = runs.into_iter().filter(|run| !run.is_empty());
    let kvs = runs
        .inspect(|run| len += run.len())
        .map(|run| run.bytes.into())
        .collect();
    RangeReply {
        revision,
        kvs,
        len,
        more,
        count,
    }
}

fn pair(fields: KvFields<'_>) -> KeyValue {
    KeyValue {
        key: bytes::Bytes::copy_from_slice(fields.key),
        value: bytes::Bytes::copy_from_slice(fields.value),
        create_revision: fields.create_revision,
        mod_revision: fields.mod_revision,
        version: fields.version,
        lease: fields.lease,
    }
}
