//! Shard requests that run as background tasks.

use std::rc::Rc;

use crate::env::Env;
use crate::error::Error;
use crate::limits::STEP_KEYS;
use crate::mvcc::PageId;
use crate::mvcc::hash::{HashParams, HashRecord, HashWalk};
use crate::mvcc::pages::{Pinned, Scan};
use crate::mvcc::read::Step;
use crate::node::message::{
    Answer, CompactShard, DefragmentShard, HashShard, ReadDump, Rejoin, ReleaseCheckpoint, Reply,
    RewindDump, ShardRequest, WriteBarrier,
};
use crate::node::shard::{Shard, read};

/// What a hash takes for each version.
const HASH_VERSION_BYTES: u64 = 64;

impl<E: Env> Shard<E> {
    /// Handles the requests that [`Shard::submit`] cannot complete synchronously.
    ///
    /// # Errors
    /// Depends on the request.
    pub(crate) async fn slow(self: &Rc<Self>, request: ShardRequest) -> Result<Answer, Error> {
        Ok(match request {
            ShardRequest::History(wanted) => super::history::read(self, &wanted).await?.erase(),
            ShardRequest::HashShare(HashShard(ask)) => self.hash(ask).await?.erase(),
            ShardRequest::LeaseKeys(leases) => {
                read::wait_for_lease_keys(self, &leases.0).await?.erase()
            }
            ShardRequest::Digest(ask) => self.digest(ask).await?.erase(),
            ShardRequest::Scrub(scrub) => self.scrub(scrub).await?.erase(),
            ShardRequest::GatherDump(gather) => self.gather_dump(gather).await?.erase(),
            ShardRequest::RewindDump(RewindDump(id)) => self.rewind_dump(id).await?.erase(),
            ShardRequest::ReadDump(ReadDump { id, values }) => {
                Box::new(self.read_dump(id, values).await?).erase()
            }
            ShardRequest::Compact(CompactShard { revision, wait }) => self
                .upkeep
                .reclaimer
                .compact(self, revision, wait)
                .await?
                .erase(),
            ShardRequest::Defragment(DefragmentShard) => {
                self.upkeep.reclaimer.defragment().await?.erase()
            }
            ShardRequest::WriteCheckpoint(write) => {
                let part = self.checkpoint(&write).await?;
                Box::new(part).erase()
            }
            ShardRequest::ReleaseCheckpoint(ReleaseCheckpoint(generation)) => {
                self.release(generation).await?;
                self.log_need().erase()
            }
            ShardRequest::TakeLead(lead) => self.take_lead(lead).await?.erase(),
            ShardRequest::SetGroupMembers(set) => self.set_group_members(set).await?.erase(),
            ShardRequest::WriteBarrier(WriteBarrier) => self.write_barrier().await?.erase(),
            ShardRequest::Rejoin(Rejoin(barrier)) => {
                let group = self.group().ok_or(Error::Stopped)?;
                group.rejoin(barrier).await;
                ().erase()
            }
            other => {
                let what = format!("not a background request: {other:?}");
                return Err(Error::Internal(what));
            }
        })
    }

    /// Collects this shard's records for a hash.
    async fn hash(&self, ask: HashParams) -> Result<Vec<HashRecord>, Error> {
        let bytes = HASH_VERSION_BYTES * self.store.borrow().index.stats().versions;
        let refusal = Error::NoMemoryFor("a hash");
        let reserved = self.context.pressure.reserve::<E>(bytes, refusal).await?;
        let mut walk = HashWalk::new(ask);
        let (pages, mut scan) = (self.store.borrow().pages.clone(), Scan::default());
        loop {
            let mut missing = Vec::new();
            let step = {
                let store = self.store.borrow();

                let mut fetch = |slot: &_| scan.peek(slot);
                walk.step(&store.index, STEP_KEYS, &mut fetch, &mut missing)?
            };
            match step {
                Step::Done => return Ok(walk.finish()),
                Step::More => {
                    // One step gathers these keys, and another digests them.
                    reserved.spend(HASH_VERSION_BYTES * STEP_KEYS as u64 / 2);
                    self.context.steps.next::<E>().await;
                }
                Step::Missing => scan.load_around(&pages, &missing).await?,
            }
        }
    }

    /// See [`read::load`].
    pub(crate) async fn load(&self, missing: &[PageId]) -> Result<Option<Pinned>, Error> {
        let pages = self.store.borrow().pages.clone();
        read::load(&pages, missing).await
    }
}
