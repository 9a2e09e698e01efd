//! Estimates the size of a response from this member's indexes, for a call whose request alone
//! (`cost`) suggests one that would have to wait.

use bytes::Bytes;
use engine::request::RangeRequest;
use engine::request::txn::plan::FlatOp;
use proto::etcdserverpb::LeaseTimeToLiveRequest;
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
    // No index has this list. One that turns out larger is read again.
    if method == Method::LeaseLeases {
        return MEDIUM_BYTES_MAX;
    }
    if method == Method::LeaseTimeToLive {
        let request: LeaseTimeToLiveRequest = decode(message).unwrap_or_default();
        return api
            .core
            .leases
            .measure(request.id)
            .await
            .min(MEDIUM_BYTES_MAX);
    }
    let store = api.store(meta).await;
    let is_known = store.is_ok_and(|store| store.check_authenticated().is_ok());
    match is_known.then(|| reads(api, method, message)) {
        Some(Ok(reads)) => api.core.reads.measure(reads).await,
        // The response will be an error.
        _ => 0,
    }
}

/// The reads that a call may make, in either branch.
fn reads(api: &Api, method: Method, message: Bytes) -> Result<Vec<RangeRequest>, Status> {
    let mut reads = Vec::new();
    match method {
        Method::KvRange => reads.push(convert::range(decode(message)?)?),
        Method::KvPut => reads.extend(FlatOp::Put(convert::put(decode(message)?)).read()),
        Method::KvDeleteRange => {
            reads.extend(FlatOp::Delete(convert::delete(decode(message)?)).read())
        }
        Method::KvTxn => {
            let plan = api
                .core
                .writes
                .plan(convert::txn(decode(message)?), api.limits.txn_ops);
            reads.extend(plan.map_err(|it| it.error)?.reads());
        }
        Method::ElectionLeader => reads.push(queue::first(&decode::<LeaderRequest>(message)?.name)),
        _ => {}
    }
    Ok(reads)
}
