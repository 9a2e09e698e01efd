//! Converts etcd's request messages to engine requests, for the API services and the JSON gateway.
//! Checks that depend on the wire format are here; the engine does the rest.

use bytes::Bytes;
use engine::error::Error;
use engine::keys::KeyRange;
use engine::request::origin::Warrant;
use engine::request::{
    Compare, CompareResult, CompareTarget, DeleteRequest, Op, Order, PutRequest, RangeRequest,
    SortTarget, TxnRequest,
};
use engine::watch::{CreateRequest, Filters};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::range_request::{SortOrder as PbOrder, SortTarget as PbTarget};
use proto::etcdserverpb::watch_create_request::FilterType;

pub fn range(request: pb::RangeRequest) -> Result<RangeRequest, Error> {
    // etcd validates the key before the sort options.
    if request.key.is_empty() {
        return Err(Error::EmptyKey);
    }
    let order = match PbOrder::try_from(request.sort_order) {
        Ok(PbOrder::None) => None,
        Ok(PbOrder::Ascend) => Some(Order::Ascend),
        Ok(PbOrder::Descend) => Some(Order::Descend),
        Err(_) => return Err(Error::InvalidSortOption),
    };
    let target = match PbTarget::try_from(request.sort_target) {
        Ok(PbTarget::Key) => SortTarget::Key,
        Ok(PbTarget::Version) => SortTarget::Version,
        Ok(PbTarget::Create) => SortTarget::Create,
        Ok(PbTarget::Mod) => SortTarget::Mod,
        Ok(PbTarget::Value) => SortTarget::Value,
        Err(_) => return Err(Error::InvalidSortOption),
    };
    Ok(RangeRequest {
        range: KeyRange::from_wire(request.key, request.range_end),
        limit: request.limit,
        revision: request.revision,
        order,
        target,
        serializable: request.serializable,
        keys_only: request.keys_only,
        count_only: request.count_only,
        min_mod_revision: request.min_mod_revision,
        max_mod_revision: request.max_mod_revision,
        min_create_revision: request.min_create_revision,
        max_create_revision: request.max_create_revision,
    })
}

pub fn put(request: pb::PutRequest) -> PutRequest {
    PutRequest {
        key: request.key,
        value: request.value,
        lease: request.lease,
        prev_kv: request.prev_kv,
        ignore_value: request.ignore_value,
        ignore_lease: request.ignore_lease,
        warrant: Warrant::default(),
    }
}

pub fn delete(request: pb::DeleteRangeRequest) -> DeleteRequest {
    DeleteRequest {
        range: KeyRange::from_wire(request.key, request.range_end),
        prev_kv: request.prev_kv,
        warrant: Warrant::default(),
    }
}

/// Converts a transaction recursively. The error for a malformed range is deferred as
/// `Op::Refused`, because etcd checks the transaction's size limits first.
pub fn txn(request: pb::TxnRequest) -> TxnRequest {
    TxnRequest {
        compare: request.compare.into_iter().map(compare).collect(),
        success: request.success.into_iter().map(op).collect(),
        failure: request.failure.into_iter().map(op).collect(),
    }
}

/// A value keeps its whole message in memory, but counts only as itself in the log's cache and
/// among the staged values. So a branch that writes under half of a large message gets copies.
pub fn copy_minor_values(txn: &mut TxnRequest, message_bytes: usize) {
    const MESSAGE_BYTES_MIN: usize = 8 << 10;
    if message_bytes < MESSAGE_BYTES_MIN {
        return;
    }
    for branch in [&mut txn.success, &mut txn.failure] {
        let written = |op: &Op| match op {
            Op::Put(put) => put.key.len() + put.value.len(),
            _ => 0,
        };
        if branch.iter().map(written).sum::<usize>() >= message_bytes / 2 {
            continue;
        }
        for op in branch {
            match op {
                Op::Put(put) => put.value = Bytes::copy_from_slice(&put.value),
                Op::Txn(nested) => copy_minor_values(nested, message_bytes),
                Op::Range(_) | Op::Delete(_) | Op::Refused(_) => {}
            }
        }
    }
}

fn op(op: pb::RequestOp) -> Op {
    use pb::request_op::Request;
    match op.request {
        Some(Request::RequestRange(request)) => range(request).map_or_else(Op::Refused, Op::Range),
        Some(Request::RequestPut(request)) => Op::Put(put(request)),
        Some(Request::RequestDeleteRange(request)) => Op::Delete(delete(request)),
        Some(Request::RequestTxn(request)) => Op::Txn(Box::new(txn(request))),
        None => Op::Refused(Error::KeyNotFound),
    }
}

/// The operand defaults to zero or empty if it is missing or does not match the target
/// (`server/etcdserver/txn/txn.go`).
fn compare(compare: pb::Compare) -> Compare {
    use pb::compare::{CompareResult as PbResult, CompareTarget as PbTarget, TargetUnion};
    let target = match (PbTarget::try_from(compare.target), compare.target_union) {
        (Ok(PbTarget::Version), Some(TargetUnion::Version(n))) => CompareTarget::Version(n),
        (Ok(PbTarget::Version), _) => CompareTarget::Version(0),
        (Ok(PbTarget::Create), Some(TargetUnion::CreateRevision(n))) => CompareTarget::Create(n),
        (Ok(PbTarget::Create), _) => CompareTarget::Create(0),
        (Ok(PbTarget::Mod), Some(TargetUnion::ModRevision(n))) => CompareTarget::Mod(n),
        (Ok(PbTarget::Mod), _) => CompareTarget::Mod(0),
        (Ok(PbTarget::Value), Some(TargetUnion::Value(value))) => CompareTarget::Value(value),
        (Ok(PbTarget::Value), _) => CompareTarget::Value(Bytes::new()),
        (Ok(PbTarget::Lease), Some(TargetUnion::Lease(n))) => CompareTarget::Lease(n),
        (Ok(PbTarget::Lease), _) => CompareTarget::Lease(0),
        (Err(_), _) => CompareTarget::Other,
    };
    let result = match PbResult::try_from(compare.result) {
        Ok(PbResult::Equal) => CompareResult::Equal,
        Ok(PbResult::Greater) => CompareResult::Greater,
        Ok(PbResult::Less) => CompareResult::Less,
        Ok(PbResult::NotEqual) => CompareResult::NotEqual,
        Err(_) => CompareResult::Other,
    };
    Compare {
        range: KeyRange::from_wire(compare.key, compare.range_end),
        result,
        target,
    }
}

/// An empty key means the lowest possible key. Unknown filters are ignored.
pub fn watch_create(request: pb::WatchCreateRequest) -> CreateRequest {
    let key = if request.key.is_empty() {
        Bytes::from_static(&[0])
    } else {
        request.key
    };
    let has = |filter: FilterType| request.filters.contains(&i32::from(filter));
    CreateRequest {
        range: KeyRange::from_wire(key, request.range_end),
        start_revision: request.start_revision,
        filters: Filters {
            no_put: has(FilterType::Noput),
            no_delete: has(FilterType::Nodelete),
        },
        prev_kv: request.prev_kv,
        progress_notify: request.progress_notify,
        fragment: request.fragment,
        watch_id: request.watch_id,
    }
}

#[cfg(test)]
mod tests;
