//! Sends requests from one core to any shard, or to all cores.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use futures::future::join_all;
use smallvec::{SmallVec, smallvec};

use crate::env::Env;
use crate::error::Error;
use crate::ids::{CoreId, LeaseId, ShardId, ShardMask};
use crate::keys::KeyRange;
use crate::node::context::CoreContext;
use crate::node::cost::ReadCost;
use crate::node::message::{
    Ask, AttachedLeases, CoreRequest, LeaseKeys, ReadProgress, Reply, Request, ShardRequest,
    WeighReads,
};
use crate::node::request::{RangeRequest, TxnRequest};
use crate::node::route::{ShardList, shard_of};
use crate::node::shard::Shard;

/// Shards by their owners, ascending.
pub(crate) type ByCore = SmallVec<[(CoreId, ShardList); 4]>;

/// The node's shards as one core reaches them: its own directly, the others by mail.
pub struct Shards<E: Env> {
    pub(crate) context: Rc<CoreContext>,
    /// By shard; `None` for those of other cores.
    own: Vec<Option<Rc<Shard<E>>>>,
}

impl<E: Env> Shards<E> {
    pub(crate) fn new(context: Rc<CoreContext>, own: Vec<Option<Rc<Shard<E>>>>) -> Self {
        assert_eq!(
            own.len(),
            usize::from(context.shards),
            "every shard has a place"
        );
        Self { context, own }
    }

    /// The shards this core owns.
    pub fn owned(&self) -> impl Iterator<Item = &Rc<Shard<E>>> {
        self.own.iter().flatten()
    }

    /// All shards of the cluster.
    pub fn all(&self) -> impl Iterator<Item = ShardId> + use<E> {
        (0..self.context.shards).map(ShardId)
    }

    pub(crate) fn owner(&self, shard: ShardId) -> CoreId {
        self.context.layout.owner(shard)
    }

    /// The shard, if this core owns it.
    pub(crate) fn get(&self, shard: ShardId) -> Option<&Rc<Shard<E>>> {
        self.own.get(usize::from(shard.0))?.as_ref()
    }

    /// A shard that this core is known to own.
    pub(crate) fn own(&self, shard: ShardId) -> &Rc<Shard<E>> {
        self.get(shard).expect("requests go to the shard's owner")
    }

    /// The shards that may have versions of keys in `range` now.
    pub(crate) fn holders(&self, range: &KeyRange) -> ShardList {
        let context = &self.context;
        match range {
            KeyRange::One(key) => smallvec![shard_of(key, context.shards)],
            _ if context.shards == 1 => smallvec![ShardId(0)],
            _ => context
                .directories
                .holders(range)
                .among(context.shards)
                .collect(),
        }
    }

    /// The same for a read of revision `from` or later ones.
    ///
    /// # Errors
    /// That is compacted. A shard that has swept its keys is no holder, and so could not say so.
    pub(crate) fn holders_since(&self, range: &KeyRange, from: i64) -> Result<ShardList, Error> {
        let holders = self.holders(range);
        match from < self.context.order.compacted() {
            true => Err(Error::Compacted),
            false => Ok(holders),
        }
    }

    pub(crate) fn holders_of_any<'a>(
        &self,
        ranges: impl Iterator<Item = &'a KeyRange>,
    ) -> ShardList {
        distinct(ranges.flat_map(|range| self.holders(range)).collect())
    }

    pub(crate) fn by_core(&self, shards: &[ShardId]) -> ByCore {
        let mut groups: ByCore = SmallVec::new();
        for shard in shards {
            let core = self.owner(*shard);
            match groups.binary_search_by_key(&core, |group| group.0) {
                Ok(at) => groups[at].1.push(*shard),
                Err(at) => groups.insert(at, (core, smallvec![*shard])),
            }
        }
        groups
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
        let receiver = match self.get(shard) {
            Some(own) => {
                let (responder, receiver) = self.context.local(request.reserved_bytes())?;
                own.submit(request, responder);
                receiver
            }
            None => {
                let ask = Ask::Shard(shard, request);
                self.context.ask(self.owner(shard), ask)?
            }
        };
        R::Reply::restore(receiver.await?)
    }

    /// Sends a request to all shards concurrently. Returns the replies in shard order.
    ///
    /// # Errors
    /// See [`Shards::ask`].
    pub(crate) async fn ask_all<R: Request<Erased = ShardRequest>>(
        &self,
        request: impl Fn() -> R,
    ) -> Result<Vec<R::Reply>, Error> {
        self.ask_each(self.all().collect(), request).await
    }

    /// The same for some shards.
    pub(crate) async fn ask_each<R: Request<Erased = ShardRequest>>(
        &self,
        shards: ShardList,
        request: impl Fn() -> R,
    ) -> Result<Vec<R::Reply>, Error> {
        let all = shards.into_iter().map(|shard| self.ask(shard, request()));
        join_all(all).await.into_iter().collect()
    }

    /// Sends a request to every core, including this one, and collects the replies.
    ///
    /// # Errors
    /// The node is stopping.
    pub(crate) async fn ask_cores<R: Request<Erased = CoreRequest>>(
        &self,
        request: impl Fn() -> R,
    ) -> Result<Vec<R::Reply>, Error> {
        let asked = self
            .context
            .all_cores()
            .map(|core| self.context.ask_core(core, request()));
        join_all(asked).await.into_iter().collect()
    }

    /// Returns the keys attached to a lease, sorted. Empty if the lease does not exist.
    ///
    /// # Errors
    /// Too many requests are in flight, or the node is stopping.
    pub(crate) async fn lease_keys(&self, id: i64) -> Result<Vec<Bytes>, Error> {
        // Only a leader knows the holders.
        let holders = match self.context.order.is_open() {
            true => self.context.writes.leases.shards(LeaseId(id)),
            false => ShardMask::ALL,
        };
        let holders = holders.among(self.context.shards).collect();
        let keys = self.ask_each(holders, || LeaseKeys(id)).await?;
        let mut keys: Vec<Bytes> = keys.into_iter().flatten().collect();
        keys.sort();
        Ok(keys)
    }

    /// The leases that have keys.
    pub(crate) async fn attached_leases(&self) -> Result<BTreeSet<i64>, Error> {
        Ok(self
            .ask_all(|| AttachedLeases)
            .await?
            .into_iter()
            .flatten()
            .collect())
    }

    /// Each member's entries, added up over all logs.
    pub(crate) async fn progress(&self) -> Result<BTreeMap<u64, u64>, Error> {
        let mut sums = BTreeMap::new();
        for (member, len) in self.ask_all(|| ReadProgress).await?.into_iter().flatten() {
            *sums.entry(member).or_default() += len;
        }
        Ok(sums)
    }

    /// Estimates the cost of `reads` across all shards.
    ///
    /// # Errors
    /// Too many requests are in flight, or the node is stopping.
    pub(crate) async fn weigh(&self, reads: Vec<RangeRequest>) -> Result<ReadCost, Error> {
        let holders = self.holders_of_any(reads.iter().map(|read| &read.range));
        let weigh = WeighReads {
            reads: reads.into(),
            shards: holders.len(),
        };
        let costs = self.ask_each(holders, || weigh.clone()).await?;
        Ok(costs.into_iter().sum())
    }

    /// Shards that a transaction may read or write, ascending.
    pub(crate) fn of_txn(&self, txn: &TxnRequest) -> ShardList {
        let mut all = ShardList::new();
        txn.each_range(&mut |range| all.extend_from_slice(&self.holders(range)));
        distinct(all)
    }
}

fn distinct(mut shards: ShardList) -> ShardList {
    shards.sort_unstable();
    shards.dedup();
    shards
}
