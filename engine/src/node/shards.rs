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
use crate::limits::STEP_KEYS;
use crate::node::confirmation::Confirmation;
use crate::node::context::CoreContext;
use crate::node::cost::ReadCost;
use crate::node::message::{
    Ask, AttachedLeases, CoreRequest, LeaseKeys, LeaseSample, ReadProgress, Reply, Request,
    SampleLease, ShardRequest, WeighLease, WeighReads,
};
use crate::node::request::RangeRequest;
use crate::node::route::{ShardList, shard_of};
use crate::node::shard::Shard;
use crate::node::txn::plan::TxnPlan;

/// Shards by their owners, ascending.
pub(crate) type ByCore = SmallVec<[(CoreId, ShardList); 4]>;

/// The node's shards as one core reaches them: its own directly, the others by mail.
pub struct Shards<E: Env> {
    pub(crate) context: Rc<CoreContext>,
    pub(crate) confirmation: Rc<Confirmation<E>>,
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
        let owned = own.iter().flatten().cloned().collect();
        let confirmation = Rc::new(Confirmation::new(context.clone(), owned));
        Self {
            context,
            confirmation,
            own,
        }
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
            _ => self.mask(range).among(context.shards).collect(),
        }
    }

    /// At least those shards.
    pub(crate) fn mask(&self, range: &KeyRange) -> ShardMask {
        match range {
            KeyRange::One(key) => ShardMask::of(shard_of(key, self.context.shards)),
            _ if self.context.shards == 1 => ShardMask::ALL,
            _ => self.context.directories.holders(range),
        }
    }

    /// The holders for a read of revision `from` or later ones.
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
        let all: ShardMask = ranges.map(|range| self.mask(range)).collect();
        all.among(self.context.shards).collect()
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
                let (responder, receiver) = self.context.mailbox.local(request.reserved_bytes())?;
                own.submit(request, responder);
                receiver
            }
            None => {
                let ask = Ask::Shard(shard, request);
                self.context.mailbox.ask(self.owner(shard), ask)?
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
            .mailbox
            .all_cores()
            .map(|core| self.context.mailbox.ask_core(core, request()));
        join_all(asked).await.into_iter().collect()
    }

    /// Returns the keys attached to a lease, sorted. Empty if the lease does not exist.
    ///
    /// # Errors
    /// Too many requests are in flight, or the node is stopping.
    pub(crate) async fn lease_keys(&self, id: i64) -> Result<Vec<Bytes>, Error> {
        let mut keys = self.keys_of_leases(&[id]).await?;
        keys.sort();
        Ok(keys)
    }

    /// The keys of several leases in no order, with one visit to each shard.
    pub(crate) async fn keys_of_leases(&self, ids: &[i64]) -> Result<Vec<Bytes>, Error> {
        let keys = self.ask_each(self.lease_holders(ids), || LeaseKeys(ids.to_vec()));
        Ok(keys.await?.into_iter().flatten().collect())
    }

    pub(crate) async fn sample_lease(&self, id: i64, many: usize) -> Result<LeaseSample, Error> {
        let parts = self
            .ask_each(self.lease_holders(&[id]), || SampleLease { id, many })
            .await?;
        let is_whole = parts.iter().all(|it| it.is_whole);
        let mut keys = Vec::from_iter(parts.into_iter().flat_map(|it| it.keys));
        keys.sort();
        keys.dedup();
        Ok(LeaseSample { keys, is_whole })
    }

    pub(crate) async fn weigh_lease(&self, id: i64) -> Result<ReadCost, Error> {
        let costs = self.ask_each(self.lease_holders(&[id]), || WeighLease(id));
        Ok(costs.await?.into_iter().sum())
    }

    /// The shards that may have keys of these leases. Only a leader can rule any out.
    fn lease_holders(&self, ids: &[i64]) -> ShardList {
        let of = |id: &i64| self.context.writes.leases.shards(LeaseId(*id));
        let holders = match self.context.order.is_open() {
            true => ShardMask(ids.iter().fold(0, |all, id| all | of(id).0)),
            false => ShardMask::ALL,
        };
        holders.among(self.context.shards).collect()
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
    pub(crate) fn of_txn(&self, txn: &TxnPlan) -> ShardList {
        match txn.span_count {
            0 => txn.key_shards.clone(),
            1..=STEP_KEYS => {
                let holders: ShardMask = txn.spans().map(|range| self.mask(range)).collect();
                let has_key = |shard| txn.key_shards.binary_search(&shard).is_ok();
                self.all()
                    .filter(|it| holders.has(*it) || has_key(*it))
                    .collect()
            }
            // Its commit would look all of them up again while other cores wait.
            _ => self.all().collect(),
        }
    }
}
