//! Linearizable and serializable reads over all shards at one settled revision
//! (protocol.md, rule 5).

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use futures::FutureExt;

use super::range_stream::RangeStream;
use crate::env::task::boxed;
use crate::error::Error;
use crate::ids::ShardId;
use crate::keys::KeyRange;
use crate::limits::{GET_ALLOWANCE_BYTES, HELD_PAGES_BYTES, RETRIES_MAX};
use crate::mvcc::pages::HeldPages;
use crate::node::cores::context::{CoreContext, counts};
use crate::node::cores::message::{GetInShard, ShardRun, size};
use crate::node::execution::read::txn::TxnRead;
use crate::node::execution::read::{Found, RangeRead, gets, reply};
use crate::node::execution::shards::Shards;
use crate::node::frontend::heavy::{self, with_permit};
use crate::node::shard::read;
use crate::request::budget::{Admitted, Demand, Grant};
use crate::request::call_count::CallCount;
use crate::request::presence::Presence;
use crate::request::route::shard_of;
use crate::request::txn::plan::TxnPlan;
use crate::request::wait::Wait;
use crate::request::{RangeReply, RangeRequest, ReadStrategy, TxnReply, check};

/// Runs the ranges and read-only transactions of a core's clients.
pub struct Reads {
    context: Rc<CoreContext>,
    shards: Rc<Shards>,
    /// Only on a core without shards.
    gets: Option<CallCount>,
}

impl Reads {
    pub(super) fn new(shards: &Rc<Shards>) -> Self {
        Self {
            context: shards.context.clone(),
            shards: shards.clone(),
            gets: shards.owned().next().is_none().then(CallCount::default),
        }
    }

    /// Reads keys.
    ///
    /// # Errors
    /// The errors of etcd; see [`Error`].
    pub async fn range(self: &Rc<Self>, request: &RangeRequest) -> Result<RangeReply, Error> {
        check::range(request)?;
        counts::add(&self.context.counts.ranges, 1);
        if let Some(key) = key_of_get(request) {
            let (shard, _counted) = (
                shard_of(key, self.context.shards),
                self.gets.as_ref().map(CallCount::enter),
            );
            let found = match self.confirms_at_owner(request) {
                true => boxed(|| self.get_at_owner(shard, request.clone())).await,
                false => self.get(shard, request).await,
            };
            match found {
                // It is admitted as a list is. The leader has been confirmed.
                Err(Error::NoMemoryToRead) => {
                    return Box::pin(self.list(request.clone(), true)).await;
                }
                found => return found,
            }
        }
        // Boxed, so that the future of a call that only reads a key stays small.
        Box::pin(self.list(request.clone(), request.serializable)).await
    }

    /// Whether `request` is a linearizable get, which [`Self::get_each`] takes.
    pub fn is_get(request: &RangeRequest) -> bool {
        key_of_get(request).is_some()
            && !request.serializable
            && !is_probe(request)
            && check::range(request).is_ok()
    }

    /// The current revision for the linearizable reads that have arrived so far.
    ///
    /// # Errors
    /// As for [`Self::range`].
    pub async fn confirm(&self) -> Result<i64, Error> {
        self.context.check_running()?;
        let current = self.newest(false).await?;
        self.check_readable(false).map(|()| current)
    }

    /// Reads keys together, for `requests` that came before `current` was confirmed and have an
    /// allowance each. A request without a reply needs [`Self::range`], as a serializable one.
    pub fn get_each<'a>(
        &'a self,
        requests: &[&RangeRequest],
        current: i64,
    ) -> impl Future<Output = Vec<Option<RangeReply>>> + use<'a> {
        let mut gets = requests.iter().map(|&request| {
            Some(GetInShard {
                at: self.read_revision(request, current).ok()?,
                request: request.clone(),
                bytes_max: GET_ALLOWANCE_BYTES,
            })
        });
        let replies = gets::read(&self.shards, &mut gets, current);
        replies.inspect(|replies| {
            let answered = replies.iter().flatten().count();
            counts::add(&self.context.counts.ranges, answered as u64);
        })
    }

    async fn list(
        self: &Rc<Self>,
        request: RangeRequest,
        is_serializable: bool,
    ) -> Result<RangeReply, Error> {
        let bytes = size::alone(&request.range);
        let read = async move |reads: &Self, current: i64, grant: &Grant| {
            let read = RangeRead {
                shards: &reads.shards,
                request: &request,
                at: reads.read_revision(&request, current)?,
                is_heavy: grant.permit.is_some(),
                grant: Some(grant),
                held: None,
                shares: true,
            };
            Ok(match read.run().await? {
                Ok(pairs) => Ok(pairs.into_reply(current).await),
                Err(demand) => Err(demand),
            })
        };
        self.admitted(is_serializable, bytes, read).await
    }

    /// Begins a list that is read in parts.
    ///
    /// # Errors
    /// As for [`Self::range`].
    pub async fn stream(&self, request: &RangeRequest) -> Result<RangeStream, Error> {
        check::range(request)?;
        self.context.check_running()?;
        counts::add(&self.context.counts.ranges, 1);
        let current = self.newest(request.serializable).await?;
        self.check_readable(request.serializable)?;
        Ok(RangeStream::new(
            &self.shards,
            request,
            self.read_revision(request, current)?,
            current,
        ))
    }

    /// Runs a read-only transaction, with all compares and reads at one settled revision.
    pub(super) async fn read_txn(self: &Rc<Self>, plan: Arc<TxnPlan>) -> Result<TxnReply, Error> {
        let (is_serializable, bytes) = (!plan.is_linearizable, plan.bytes);
        let (held, widened) = (HeldPages::new(HELD_PAGES_BYTES), Cell::new(None));
        let read = async move |reads: &Self, current: i64, grant: &Grant| {
            let permit = grant.permit;
            if widened.replace(permit) != permit {
                held.widen(permit.unwrap_or_default().bytes());
            }
            let read = TxnRead {
                shards: &reads.shards,
                plan: &plan,
                current,
                grant,
                held: &held,
            };
            read.run().await
        };
        self.admitted(is_serializable, bytes, read).await
    }

    fn confirms_at_owner(&self, request: &RangeRequest) -> bool {
        self.gets.as_ref().is_some_and(CallCount::is_quiet)
            && !request.serializable
            && !self.context.is_alone()
    }

    /// Has the shard's core confirm the leader too, which saves the visit to another core for that.
    async fn get_at_owner(
        &self,
        shard: ShardId,
        request: RangeRequest,
    ) -> Result<RangeReply, Error> {
        let _allowance = self.allowance(&request).await?;
        let _waiting = Wait::ReadIndex.begin();
        let owner = self
            .shards
            .core_of(shard)
            .limited(size::alone(&request.range));
        let presence = Presence::default();
        let asker = presence.asker();
        let get = async move |shards| {
            let reads = Self::new(&shards);
            asker.while_present(reads.get(shard, &request)).await
        };
        owner.call(get).await
    }

    fn allowance(
        &self,
        request: &RangeRequest,
    ) -> impl Future<Output = Result<Admitted, Error>> + use<> {
        (self.context.caller()).take(Demand::GET_ALLOWANCE, size::alone(&request.range))
    }

    /// Reads one key from any core's shard, and allocates nothing but the reply.
    async fn get(&self, shard: ShardId, request: &RangeRequest) -> Result<RangeReply, Error> {
        for _ in 0..=RETRIES_MAX {
            self.context.check_running()?;
            let current = self.newest(request.serializable).await?;
            if !is_probe(request) {
                self.check_readable(request.serializable)?;
            }
            let at = self.read_revision(request, current)?;
            let _allowance = self.allowance(request).await?;
            let get = || GetInShard {
                request: request.clone(),
                at,
                bytes_max: GET_ALLOWANCE_BYTES,
            };
            let cached = match self.shards.get(shard) {
                Some(own) => read::get_cached(own, request, at, GET_ALLOWANCE_BYTES),
                None => self.shards.ask(shard, get()).await,
            };
            let found = match cached.transpose() {
                Some(found) => found,
                None => boxed(|| self.get_from_disk(shard, get())).await,
            };
            match found {
                Err(Error::Compacted) if request.revision <= 0 => {}
                found => return found.map(|it| reply(current, [it.run], false, it.count)),
            }
        }
        Err(Error::Timeout)
    }

    async fn get_from_disk(&self, shard: ShardId, get: GetInShard) -> Result<ShardRun, Error> {
        let bytes = size::alone(&get.request.range);
        if let Some(own) = self.shards.get(shard) {
            let _held = self.context.mailbox.hold(bytes)?;
            return read::get(own, &get).await;
        }
        let presence = Presence::default();
        let asker = presence.asker();
        (self.shards.at(shard).limited(bytes))
            .call(async move |shard| asker.while_present(read::get(&shard, &get)).await)
            .await
    }

    /// Runs `read`, which is given the current revision and its grant. It runs again if it needs a
    /// larger grant, or a compaction passes that revision. The leader is confirmed first and only
    /// once, so no grant is held while a quorum is awaited. `bytes` is the request's own memory.
    async fn admitted<R: 'static>(
        self: &Rc<Self>,
        is_serializable: bool,
        bytes: usize,
        read: impl AsyncFn(&Self, i64, &Grant) -> Result<Found<R>, Error> + 'static,
    ) -> Result<R, Error> {
        let (mut current, order) = (self.newest(is_serializable).await?, &self.context.order);
        self.check_readable(is_serializable)?;
        let (read, mut demand) = (Rc::new(read), Demand::ALLOWANCE);
        for _ in 0..=RETRIES_MAX {
            let found;
            (current, found) = if demand.permit.is_none() {
                let grant = self.context.caller().admit(demand, bytes).await?;
                (current, read(self, current, &grant).await)
            } else {
                let (this, read) = (self.clone(), read.clone());
                let work = async move |grant: &Grant| {
                    let current = this.context.order.settled();
                    Ok((current, read(&this, current, grant).await))
                };
                Box::pin(with_permit(
                    &self.context,
                    heavy::Kind::Read,
                    demand,
                    bytes,
                    work,
                ))
                .await?
            };
            match found {
                Ok(Ok(reply)) => return Ok(reply),
                Ok(Err(needed)) => demand = demand.raised_to(needed),
                Err(Error::Compacted) if current < order.oldest_readable() => {
                    current = order.settled()
                }
                Err(error) => return Err(error),
            }
        }
        Err(Error::Timeout)
    }

    fn read_revision(&self, request: &RangeRequest, current: i64) -> Result<i64, Error> {
        if request.revision > current {
            return Err(Error::FutureRevision);
        }
        let at = request.revision_or(current);
        if at < self.context.order.oldest_readable() && request.revision > 0 {
            return Err(Error::Compacted);
        }
        Ok(at)
    }

    /// Call it after [`Self::newest`], by which this member has learnt of its alarms.
    fn check_readable(&self, is_serializable: bool) -> Result<(), Error> {
        match is_serializable {
            true => Ok(()),
            false => self.context.alarms.check_readable(),
        }
    }

    /// The revision for a read of the latest state.
    async fn newest(&self, is_serializable: bool) -> Result<i64, Error> {
        // A sole member needs no leadership confirmation.
        match is_serializable || self.context.is_alone() && self.context.order.is_open() {
            true => Ok(self.context.order.settled()),
            false => self.shards.confirmation.revision().await,
        }
    }
}

fn key_of_get(request: &RangeRequest) -> Option<&[u8]> {
    match (&request.range, request.way()) {
        (KeyRange::One(key), ReadStrategy::ByKey) => Some(key),
        _ => None,
    }
}

/// Whether `request` only asks for the revision, as `stoa backup` and `stoa snapshot save` do
/// before they ask for the alarms. A member under its own alarm has to answer, or they would not
/// learn that what they have copied from it may be wrong.
fn is_probe(request: &RangeRequest) -> bool {
    request.count_only && matches!(&request.range, KeyRange::One(key) if key[..] == [0])
}
