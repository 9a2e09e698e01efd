//! Sends requests from one core to any shard, or to all cores.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::env::activity::Activity;
use crate::env::turn;
use crate::error::Error;
use crate::ids::{CoreId, LeaseId, MemberId, ShardId, ShardMask};
use crate::keys::KeyRange;
use crate::limits::STEP_KEYS;
use crate::node::cores::context::CoreContext;
use crate::node::cores::context::remote::{Remote, Remotes};
use crate::node::cores::message::{Ask, Reply, Request, ShardRequest, Target};
use crate::node::execution::confirmation::Confirmation;
use crate::node::shard::selection::lease_span;
use crate::node::shard::store::LeaseSample;
use crate::node::shard::{Shard, read};
use crate::request::RangeRequest;
use crate::request::cost::ReadCost;
use crate::request::route::{ShardList, shard_of};
use crate::request::txn::plan::TxnPlan;

/// Shards by their owners, ascending.
pub(crate) type ByCore = SmallVec<(CoreId, ShardList), 4>;

/// The node's shards as one core reaches them: its own directly, the others by mail.
pub struct Shards {
    pub(crate) context: Rc<CoreContext>,
    pub(crate) confirmation: Rc<Confirmation>,
    /// By shard; `None` for those of other cores.
    own: Vec<Option<Rc<Shard>>>,
}

impl Shards {
    pub(crate) fn new(context: Rc<CoreContext>, own: Vec<Option<Rc<Shard>>>) -> Self {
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
    pub fn owned(&self) -> impl Iterator<Item = &Rc<Shard>> {
        self.own.iter().flatten()
    }

    /// All shards of the cluster.
    pub fn ids(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.context.shards).map(ShardId)
    }

    pub(crate) fn owner(&self, shard: ShardId) -> CoreId {
        self.context.layout.owner(shard)
    }

    /// The shard, if this core owns it.
    pub(crate) fn get(&self, shard: ShardId) -> Option<&Rc<Shard>> {
        self.own.get(usize::from(shard.0))?.as_ref()
    }

    /// A shard that this core is known to own.
    pub(crate) fn own(&self, shard: ShardId) -> &Rc<Shard> {
        self.get(shard).expect("requests go to the shard's owner")
    }

    /// The shards that may have versions of keys in `range` now.
    pub(crate) fn holders(&self, range: &KeyRange) -> ShardList {
        let context = &self.context;
        match range {
            KeyRange::One(key) => SmallVec::from([shard_of(key, context.shards)]),
            _ => self.mask(range).among(context.shards).collect(),
        }
    }

    /// A superset of the shards that may have keys in `range`.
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
    /// `from` is compacted. A shard that has swept its keys is no holder, and so could not say so.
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
                Err(at) => groups.insert(at, (core, SmallVec::from([*shard]))),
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
        let bytes = Some(request.reserved_bytes());
        let receiver = match self.get(shard) {
            Some(own) => {
                let (responder, receiver) = self.context.mailbox.local(bytes)?;
                own.submit(request, responder);
                receiver
            }
            None => {
                let ask = Ask::Shard(shard, request);
                self.context.mailbox.ask(self.owner(shard), ask, bytes)?
            }
        };
        R::Reply::restore(receiver.await?)
    }

    /// A shard on any core, to call it with a closure.
    pub(crate) fn at(&self, shard: ShardId) -> Remote<'_, Shard> {
        let (mailbox, own) = (&self.context.mailbox, self.get(shard).map(Rc::as_ref));
        Remote::new(mailbox, self.owner(shard), Target::Shard(shard)).or_own(own)
    }

    pub(crate) fn each(&self, shards: impl IntoIterator<Item = ShardId>) -> Remotes<'_, Shard> {
        Remotes(shards.into_iter().map(|shard| self.at(shard)).collect())
    }

    pub(crate) fn every(&self) -> Remotes<'_, Shard> {
        self.each(self.ids())
    }

    /// The shards of each core. Those of this one are reached by mail too.
    pub(crate) fn cores(&self) -> Remotes<'_, Self> {
        Remotes::on_all_cores(&self.context.mailbox, Target::Shards)
    }

    /// The same for the core that owns `shard`.
    pub(crate) fn core_of(&self, shard: ShardId) -> Remote<'_, Self> {
        Remote::new(&self.context.mailbox, self.owner(shard), Target::Shards)
    }

    /// Waits until every core has ended its current turn, and has handled this one's earlier mail.
    pub(crate) async fn barrier(&self) -> Result<(), Error> {
        self.cores().with(|_| ()).await.map(drop)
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

    /// The keys of several leases in no order, with one visit to each shard, or two if memory is
    /// short.
    pub(crate) async fn keys_of_leases(&self, ids: &[i64]) -> Result<Vec<Bytes>, Error> {
        let (holders, sent) = (self.lease_holders(ids), Arc::<[i64]>::from(ids));
        let at_hand = holders.with(move |shard| read::lease_keys(shard, &sent));
        if let Ok(keys) = Result::<Vec<_>, _>::from_iter(at_hand.await?) {
            return Ok(keys.into_iter().flatten().collect());
        }
        let (holders, ids) = (self.lease_holders(ids), Arc::<[i64]>::from(ids));
        let keys = holders.call(async move |shard| read::wait_for_lease_keys(&shard, &ids).await);
        Ok(keys.await?.into_iter().flatten().collect())
    }

    pub(crate) async fn sample_lease(&self, id: i64, many: usize) -> Result<LeaseSample, Error> {
        let parts = self
            .lease_holders(&[id])
            .with(move |shard| shard.store.borrow().few_lease_keys(id, many))
            .await?;
        let few = Option::<Vec<_>>::from_iter(parts);
        let is_whole = few.is_some();
        let parts = match few {
            Some(parts) => parts,
            None => {
                let spans = self
                    .lease_holders(&[id])
                    .call(async move |shard| Ok(lease_span(&shard, id).await));
                Box::pin(turn::scope(Activity::LargeWrite, spans)).await?
            }
        };
        let mut keys = Vec::from_iter(parts.into_iter().flatten());
        keys.sort();
        keys.dedup();
        Ok(LeaseSample { keys, is_whole })
    }

    /// The shards that may have keys of these leases. Only a leader can rule any out.
    fn lease_holders(&self, ids: &[i64]) -> Remotes<'_, Shard> {
        let of = |id: &i64| self.context.writes.leases.shards(LeaseId(*id));
        let holders = match self.context.order.is_open() {
            true => ShardMask(ids.iter().fold(0, |all, id| all | of(id).0)),
            false => ShardMask::ALL,
        };
        self.each(holders.among(self.context.shards)).limited(0)
    }

    /// For each shard, the leases that have keys there.
    pub(crate) async fn attached_leases(&self) -> Result<Vec<Vec<i64>>, Error> {
        self.every()
            .with(|shard| shard.store.borrow().index.attached_leases())
            .await
    }

    /// For each log, the number of entries that each member has stored. A follower knows only how
    /// many it has applied itself.
    pub(crate) async fn progress_by_log(&self) -> Result<Vec<BTreeMap<MemberId, u64>>, Error> {
        self.every()
            .with(|shard| shard.group.followers().progress())
            .await
    }

    /// Each member's entries, added up over all logs.
    pub(crate) async fn progress(&self) -> Result<BTreeMap<MemberId, u64>, Error> {
        let mut sums = BTreeMap::new();
        for (member, len) in self.progress_by_log().await?.into_iter().flatten() {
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
        let (reads, count) = (Arc::<[RangeRequest]>::from(reads), holders.len());
        let holders = self.each(holders).limited(0);
        let costs = holders.with(move |shard| read::weigh(shard, &reads, count));
        Ok(costs.await?.into_iter().sum())
    }

    /// Shards that a transaction may read or write, ascending.
    pub(crate) fn of_txn(&self, txn: &TxnPlan) -> ShardList {
        match txn.span_count {
            0 => txn.key_shards.clone(),
            1..=STEP_KEYS => {
                let holders: ShardMask = txn.spans().map(|range| self.mask(range)).collect();
                let has_key = |shard| txn.key_shards.binary_search(&shard).is_ok();
                self.ids()
                    .filter(|it| holders.has(*it) || has_key(*it))
                    .collect()
            }
            // Its commit would look all of them up again while other cores wait.
            _ => self.ids().collect(),
        }
    }
}
