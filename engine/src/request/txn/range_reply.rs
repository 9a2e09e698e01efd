//! Builds range responses: filters, sorts and truncates as etcd does (`server/etcdserver/txn`),
//! then encodes them.

use std::cmp::Ordering;

use crate::event::KeyValue;
use crate::format::kv_wire::{KvFields, RANGE_KVS_TAG, write_varint};
use crate::format::rope::Rope;
use crate::limits::PAGE_BYTES;
use crate::request::{Order, RangeReply, RangeRequest, SortTarget};

/// Placeholder for the transaction's own revision until it is assigned.
pub const PENDING: i64 = i64::MAX;

/// A response shares values of at least this size with the store. Many writes wait for the disk at
/// once, and each would otherwise hold its own copy. Smaller values are copied, because a shared
/// value keeps its whole page in memory.
const SHARED_VALUE_BYTES: usize = PAGE_BYTES / 4;

/// One operation's result on one shard.
#[derive(Clone, Debug)]
pub enum Part {
    /// Pairs in key order, truncated to `limit + 1`.
    Range {
        kvs: Vec<KeyValue>,
        /// Number of keys in the range, regardless of the limit.
        count: i64,
    },
    Put {
        /// The previous pair, which was requested.
        prev: KeyValue,
    },
    Delete {
        /// The deleted pairs in key order, if requested.
        prev: Vec<KeyValue>,
        /// Number of keys deleted.
        deleted: i64,
    },
}

/// Replaces [`PENDING`] in a pair that the transaction itself wrote.
pub fn settle(mut kv: KeyValue, revision: i64) -> KeyValue {
    if kv.mod_revision == PENDING {
        kv.mod_revision = revision;
    }
    if kv.create_revision == PENDING {
        kv.create_revision = revision;
    }
    kv
}

/// Merges the shards' pairs in key order and sums their counts.
pub fn gather(parts: impl Iterator<Item = Part>, pending: i64) -> (Vec<KeyValue>, i64) {
    let mut kvs = Vec::new();
    let mut total = 0;
    for part in parts {
        if let Part::Range {
            kvs: mut found,
            count,
        } = part
        {
            kvs.append(&mut found);
            total += count;
        }
    }
    kvs.sort_by(|a, b| a.key.cmp(&b.key));
    let kvs = kvs.into_iter().map(|kv| settle(kv, pending)).collect();
    (kvs, total)
}

/// How many pairs to read before sorting and filtering; `None` for all.
pub fn fetch_limit(request: &RangeRequest) -> Option<usize> {
    (request.limit > 0 && !request.reads_all()).then(|| (request.limit as usize).saturating_add(1))
}

/// Builds the response from pairs in key order: applies the fetch limit, filters, sorts, truncates
/// and encodes.
pub fn finish(
    request: &RangeRequest,
    mut kvs: Vec<KeyValue>,
    count: i64,
    revision: i64,
) -> RangeReply {
    let mut reply = RangeReply {
        revision,
        count,
        ..RangeReply::default()
    };
    if request.count_only {
        return reply;
    }
    if let Some(limit) = fetch_limit(request) {
        kvs.truncate(limit);
    }
    filter(request, &mut kvs);
    kvs.sort_by(|a, b| order(request, a, b));
    if request.limit > 0 && kvs.len() as u64 > request.limit as u64 {
        kvs.truncate(request.limit as usize);
        reply.more = true;
    }
    reply.len = kvs.len();
    if !kvs.is_empty() {
        reply.kvs = vec![encode(&kvs, request)];
    }
    reply
}

fn filter(request: &RangeRequest, kvs: &mut Vec<KeyValue>) {
    let within =
        |value: i64, min: i64, max: i64| (min == 0 || value >= min) && (max == 0 || value <= max);
    if request.is_filtered() {
        kvs.retain(|kv| {
            within(
                kv.mod_revision,
                request.min_mod_revision,
                request.max_mod_revision,
            ) && within(
                kv.create_revision,
                request.min_create_revision,
                request.max_create_revision,
            )
        });
    }
}

/// The order of the response. A stable sort by it leaves ties in key order.
pub fn order(request: &RangeRequest, a: &KeyValue, b: &KeyValue) -> Ordering {
    let ascending = match request.target {
        SortTarget::Key => a.key.cmp(&b.key),
        SortTarget::Version => a.version.cmp(&b.version),
        SortTarget::Create => a.create_revision.cmp(&b.create_revision),
        SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
        SortTarget::Value => a.value.cmp(&b.value),
    };
    match request.order {
        Some(Order::Descend) => ascending.reverse(),
        Some(Order::Ascend) | None => ascending,
    }
}

/// Encodes pairs as repeated field 2 of `RangeResponse`.
fn encode(kvs: &[KeyValue], request: &RangeRequest) -> Rope {
    let mut values = Vec::new();
    let mut out: Vec<u8> = Vec::new();
    for kv in kvs {
        let fields = KvFields {
            key: &kv.key,
            create_revision: kv.create_revision,
            mod_revision: kv.mod_revision,
            version: kv.version,
            value: if request.keys_only { &[] } else { &kv.value },
            lease: if request.is_keys_only() { 0 } else { kv.lease },
        };
        if fields.value.len() < SHARED_VALUE_BYTES {
            fields.write_entry(&mut out);
            continue;
        }
        out.push(RANGE_KVS_TAG);
        write_varint(&mut out, fields.encoded_len() as u64);
        fields.write_before_value(&mut out);
        values.push((out.len(), kv.value.clone()));
        fields.write_after_value(&mut out);
    }
    Rope::new(out.into(), values)
}

#[cfg(test)]
mod tests;
