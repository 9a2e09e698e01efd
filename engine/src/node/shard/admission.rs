//! Admission checks for single-shard and multi-shard writes. They run before a revision is taken,
//! because a write must not fail after that.

use crate::error::Error;
use crate::format::effects::{self, Change, DELETE_BYTES, Put, change_bytes};
use crate::limits::REVISION_EVENTS_MAX;
use crate::node::cores::context::CoreContext;
use crate::node::shard::data::ShardData;
use crate::node::shard::effort::Stop;
use crate::request::txn::program::{Planned, ShardPlan};

/// Fixed quota cost of a put in addition to its key and value, as in etcd.
const PUT_COST_BYTES: usize = 256;

/// What an event takes on its way to a watcher, beside its key and values.
const EVENT_BYTES: usize = 600;

/// kube-apiserver puts this key before each compaction, so that is never refused.
const COMPACTION_KEY: &[u8] = b"compact_rev_key";

/// Node-wide admission checks. `bytes` is as in [`admit`].
pub(crate) fn admit_to_node(context: &CoreContext, bytes: usize) -> Result<(), Error> {
    if !context.order.is_open() {
        return Err(Error::NoLeader);
    }
    if !context.order.has_room() {
        return Err(Error::TooManyRequests);
    }
    if bytes == 0 {
        return Ok(());
    }
    if context.alarms.no_space() {
        return Err(Error::NoSpace);
    }
    if context.space.is_full() {
        context.raise_no_space();
        return Err(no_room(context));
    }
    if context.space.exceeds_quota((bytes + PUT_COST_BYTES) as u64) {
        context.raise_no_space();
        return Err(Error::NoSpace);
    }
    Ok(())
}

/// Admits a put or a lease, for which all members need memory.
pub(crate) fn admit_to_index(context: &CoreContext) -> Result<(), Error> {
    let index = &context.index_memory;
    let is_full = index.is_full();
    if index.refuses_puts() || is_full && context.is_alone() {
        admit_to_quorum(context)?;
        return Err(context.memory.refuse(Error::NoMemory));
    }
    match is_full && index.is_overfull() {
        // The caller waits for a transfer, or for the news that the others are full too.
        true => Err(Error::NoLeader),
        false => Ok(()),
    }
}

/// Whether a full member has to do without `change`.
pub(super) fn needs_memory(change: &Change) -> bool {
    change.put.is_some() && put_needs_memory(&change.key)
}

fn put_needs_memory(key: &[u8]) -> bool {
    key != COMPACTION_KEY
}

/// Whether there are memory and time for the events of so many `parts` like this one.
pub(super) fn events_fit(context: &CoreContext, parts: u32, changes: &[Change]) -> bool {
    let bytes = changes.iter().map(|it| EVENT_BYTES + 2 * it.key.len());
    parts as usize * changes.len() <= REVISION_EVENTS_MAX
        && parts as usize * bytes.sum::<usize>() <= context.memory.share()
}

/// The error for a write on a full disk. Other members may have space, so `NoLeader` makes the
/// caller wait for a leadership transfer or the NOSPACE alarm.
fn no_room(context: &CoreContext) -> Error {
    match context.is_alone() || context.alarms.no_space() {
        true => Error::NoSpace,
        false => Error::NoLeader,
    }
}

/// Runs all admission checks for a write that adds `bytes` of keys and values. Deletes pass 0
/// and are exempt from the quota and backpressure checks.
pub(crate) fn admit(shard: &ShardData, bytes: usize, needs_memory: bool) -> Result<(), Error> {
    admit_log(shard)?;
    if bytes > 0 && shard.has_backpressure() {
        return Err(Error::TooManyRequests);
    }
    admit_to_node(&shard.context, bytes)?;
    if needs_memory {
        admit_to_index(&shard.context)?;
    }
    Ok(())
}

/// Admission checks for any log entry, and the only ones for metas, which need only log space.
/// If the log cannot grow, its tail is reserved for already admitted writes.
pub(crate) fn admit_log(shard: &ShardData) -> Result<(), Error> {
    if !shard.context.order.is_open() {
        return Err(Error::NoLeader);
    }
    if shard.lane.is_exhausted() {
        return Err(no_room(&shard.context));
    }
    admit_to_quorum(&shard.context)
}

/// Refuses an entry that could not commit.
fn admit_to_quorum(context: &CoreContext) -> Result<(), Error> {
    if context.index_memory.refuses_writes() {
        return Err(context.memory.refuse(Error::NoMemoryForQuorum));
    }
    Ok(())
}

/// Admits this shard's share of a planned write. Errors use operation index `usize::MAX`,
/// so that all others take precedence.
pub(crate) fn admit_plan(
    shard: &ShardData,
    plan: ShardPlan,
    yields: bool,
) -> Result<ShardPlan, Stop> {
    if !plan.changes.is_empty() {
        if yields && shard.has_backpressure() {
            return Err(Stop::Behind);
        }
        let logged = |planned: &Planned| change_bytes(&planned.change) as u64;
        admit_length(shard, || plan.changes.iter().map(logged).sum())
            .map_err(|error| Stop::Refused(usize::MAX, error))?;
        let needs_memory = plan.changes.iter().any(|it| needs_memory(&it.change));
        admit(shard, planned_bytes(&plan), needs_memory)
            .map_err(|error| Stop::Refused(usize::MAX, error))?;
    }
    Ok(plan)
}

/// Admits this shard's share of a large delete.
pub(crate) fn admit_large_delete(shard: &ShardData, keys: usize) -> Result<(), Error> {
    let each = DELETE_BYTES as u64 + shard.store.borrow().index.mean_key_bytes();
    admit_length(shard, || keys as u64 * each)?;
    admit(shard, 0, false)
}

/// Admits a put that is a write by itself.
pub(super) fn admit_put(shard: &ShardData, key: &[u8], put: &Put) -> Result<(), Error> {
    admit_length(shard, || {
        effects::put_bytes(key.len(), put.value.len()) as u64
    })?;
    admit(shard, put_bytes(key, put), put_needs_memory(key))
}

/// Rejects a write that is too large for a log that cannot grow, where it would wait forever.
fn admit_length(shard: &ShardData, logged_bytes: impl FnOnce() -> u64) -> Result<(), Error> {
    let is_short = |left| logged_bytes() > left / 2;
    if shard.lane.room.left_bytes().is_some_and(is_short) {
        return Err(no_room(&shard.context));
    }
    Ok(())
}

/// Bytes of keys and values that a plan puts; 0 if it only deletes.
pub(crate) fn planned_bytes(plan: &ShardPlan) -> usize {
    let puts = plan.changes.iter().filter_map(|planned| {
        planned
            .change
            .put
            .as_ref()
            .map(|put| put_bytes(&planned.change.key, put))
    });
    puts.sum()
}

fn put_bytes(key: &[u8], put: &Put) -> usize {
    key.len() + put.value.len()
}
