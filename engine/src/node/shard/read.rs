//! What one shard reads by itself: single keys, and estimates of ranges.

use bytes::Bytes;

use crate::error::{Class, Error};
use crate::mvcc::pages::{Access, Pages, Pinned};
use crate::mvcc::read::{ENTRY_BYTES, Run, listed};
use crate::mvcc::{PageId, Value, Version};
use crate::node::cores::message::{GetInShard, ShardRun};
use crate::node::shard::data::ShardData;
use crate::request::RangeRequest;
use crate::request::cost::ReadCost;

/// Reads the one key of `request` at revision `at`, unless its value has to be loaded.
///
/// # Errors
/// The revision is compacted, or the pair has to wait for memory, as one of over `bytes_max` does.
pub(crate) fn get_cached(
    shard: &ShardData,
    request: &RangeRequest,
    at: i64,
    bytes_max: usize,
) -> Result<Option<ShardRun>, Error> {
    Ok(try_get(shard, request, at, bytes_max)?.ok())
}

/// Reads one key, and loads its value if need be.
///
/// # Errors
/// As for [`get_cached`], or the page is damaged.
pub(crate) async fn get(shard: &ShardData, get: &GetInShard) -> Result<ShardRun, Error> {
    let mut _pinned = None;
    loop {
        match try_get(shard, &get.request, get.at, get.bytes_max)? {
            Ok(found) => return Ok(found),
            Err(page) => _pinned = load(shard.pages(), &[page]).await?,
        }
    }
}

/// The inner error is the page that has to be loaded first.
fn try_get(
    shard: &ShardData,
    request: &RangeRequest,
    at: i64,
    bytes_max: usize,
) -> Result<Result<ShardRun, PageId>, Error> {
    let store = shard.store.borrow();
    let version = store.index.at(request.range.start(), at);
    encode_pair(shard, (request, at, bytes_max), version.as_deref())
}

/// The rest of a get, once the index has found its `version`.
pub(crate) fn encode_pair(
    shard: &ShardData,
    (request, at, bytes_max): (&RangeRequest, i64, usize),
    version: Option<&Version>,
) -> Result<Result<ShardRun, PageId>, Error> {
    let (store, key) = (shard.store.borrow(), request.range.start());
    if store.index.compacted() > at {
        return Err(Error::Compacted);
    }
    let mut run = Run::default();
    if let Some(version) = version.filter(|it| !request.count_only && request.filter().admits(it)) {
        let bytes = key.len() + usize::from(!request.keys_only) * version.value_len();
        if bytes > bytes_max || !shard.context.memory.fits(bytes as u64) {
            return Err(Error::NoMemoryToRead);
        }
        let view = store.pages.view(Access::Get);
        let value = match &version.value {
            _ if request.keys_only => None,
            Value::Deleted => None,
            Value::Staged(value) => Some(&value[..]),
            Value::Sealed(slot) => match view.peek(slot) {
                None => return Ok(Err(slot.page)),
                cached => cached,
            },
        };
        run.bytes = Vec::with_capacity(ENTRY_BYTES + key.len() + value.map_or(0, <[u8]>::len));
        run.push(&listed(key, version, value), &[]);
    }
    let count = i64::from(version.is_some());
    Ok(Ok(ShardRun { run, count }))
}

/// The keys of `leases`, or else the memory that they and their response lack.
pub(crate) fn lease_keys(shard: &ShardData, leases: &[i64]) -> Result<Vec<Bytes>, u64> {
    let (context, index) = (&shard.context, &shard.store.borrow().index);
    let lengths = leases.iter().flat_map(|id| index.attached_key_lengths(*id));
    let own: ReadCost = lengths.map(|len| ReadCost::of_pair(len as u64, 0)).sum();
    // The other shards have about as many.
    match 2 * own.bytes() * u64::from(context.shards) {
        bytes if !context.memory.fits(bytes) => Err(bytes),
        _ => Ok(leases
            .iter()
            .flat_map(|id| index.attached_keys(*id))
            .collect()),
    }
}

/// The keys of `leases`, once there is memory for them.
pub(crate) async fn wait_for_lease_keys(
    shard: &ShardData,
    leases: &[i64],
) -> Result<Vec<Bytes>, Error> {
    let refusal = Error::NoMemoryFor("the keys of this lease");
    match lease_keys(shard, leases) {
        Ok(keys) => return Ok(keys),
        Err(bytes) => {
            shard
                .context
                .relief
                .wait_for_room(bytes, refusal.clone())
                .await?
        }
    }
    lease_keys(shard, leases).or(Err(refusal))
}

/// Estimates the cost of this shard's part of `reads`, whose keys lie on so many `shards`.
pub(crate) fn weigh(shard: &ShardData, reads: &[RangeRequest], shards: usize) -> ReadCost {
    let store = shard.store.borrow();
    let cost = |read| ReadCost::of_range(&store.index, store.mean_value_bytes(), read, shards);
    reads.iter().map(cost).sum()
}

/// Loads and pins pages. Returns `None` if one was rewritten meanwhile and the caller must consult
/// the index again.
pub(crate) async fn load(pages: Pages, missing: &[PageId]) -> Result<Option<Pinned>, Error> {
    match pages.load_all(missing).await {
        Ok(pinned) => Ok(Some(pinned)),
        Err(error) if error.class() == Class::Retry => Ok(None),
        Err(error) => {
            let error = Error::from(error);
            tracing::error!(%error, "failed to read page");
            Err(error)
        }
    }
}
