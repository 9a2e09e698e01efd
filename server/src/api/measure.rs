//! Estimates the size of a response from this member's indexes, for a call whose request alone
//! (`cost`) suggests one that would have to wait.

use bytes::Bytes;
use engine::keys::KeyRange;
use engine::node::core::reads::read_of;
use engine::node::request::{DeleteRequest, Op, PutRequest, RangeRequest, TxnRequest};
use proto::v3electionpb::LeaderRequest;

use super::{Api, convert, decode, queue};
use crate::grpc::limits::MEDIUM_BYTES_MAX;
use crate::grpc::{Metadata, Method, Status};

pub(super) async fn response_bytes(
    api: &Api,
    method: Method,
    message: Bytes,
    meta: &Metadata,
) -> usize {
    // No index has these lists. One that turns out larger is read again.
    if let Method::LeaseTimeToLive | Method::LeaseLeases = method {
        return MEDIUM_BYTES_MAX;
    }
    let store = api.store(meta).await;
    let is_known = store.is_ok_and(|store| store.check_authenticated().is_ok());
    match is_known.then(|| reads(method, message)) {
        Some(Ok(reads)) => api.core.reads.measure(reads).await,
        // The response will be an error.
        _ => 0,
    }
}

/// The reads that a call may make, in either branch.
fn reads(method: Method, message: Bytes) -> Result<Vec<RangeRequest>, Status> {
    let mut reads = Vec::new();
    match method {
        Method::KvRange => reads.push(convert::range(decode(message)?)?),
        Method::KvPut => reads.extend(of_put(&convert::put(decode(message)?))),
        Method::KvDeleteRange => reads.extend(of_delete(&convert::delete(decode(message)?))),
        Method::KvTxn => gather(&convert::txn(decode(message)?), &mut reads),
        Method::ElectionLeader => reads.push(queue::first(&decode::<LeaderRequest>(message)?.name)),
        _ => {}
    }
    Ok(reads)
}

fn gather(txn: &TxnRequest, reads: &mut Vec<RangeRequest>) {
    // A compare over a range is not returned, but is in memory as a whole.
    let compares = txn.compare.iter().map(read_of);
    reads.extend(compares.filter(|read| !matches!(read.range, KeyRange::One(_))));
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            Op::Range(range) => reads.push(range.clone()),
            Op::Put(put) => reads.extend(of_put(put)),
            Op::Delete { request, .. } => reads.extend(of_delete(request)),
            Op::Txn(inner) => gather(inner, reads),
            Op::Refused(_) => {}
        }
    }
}

fn of_put(put: &PutRequest) -> Option<RangeRequest> {
    let former = || RangeRequest::all(KeyRange::One(put.key.clone()));
    put.prev_kv.then(former)
}

fn of_delete(delete: &DeleteRequest) -> Option<RangeRequest> {
    let former = || RangeRequest::all(delete.range.clone());
    delete.prev_kv.then(former)
}
