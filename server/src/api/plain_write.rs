//! A leader's short way for the most common writes: a put, or a swap whose compare holds, on a
//! shard of this core and without authentication. It is staged within one call and needs no future
//! of its own. Whatever it does not take goes the general way of `kv`, with the same result.

use bytes::Bytes;
use engine::error::Error;
use engine::node::frontend::writes::StagedPut;
use engine::request::origin::{Origin, Warrant};
use engine::request::{PutReply, TxnReply};

use super::forward::proposal_lost;
use super::{Api, classify, convert, decode};
use crate::grpc::{Method, Reply, Status, wire};
use crate::rpc::scan;

/// Whether [`stage`] is likely to take the call, so that few writes are decoded twice.
pub(super) fn is_likely(api: &Api, method: Method, message: &Bytes) -> bool {
    let (context, is_here) = (api.core.context(), |key| api.core.writes.is_here(key));
    let is_swap = || classify::kind(method, message).write_operations == Some(0);
    (method == Method::KvPut || method == Method::KvTxn && is_swap())
        && context.guard.permit_if_auth_disabled().is_some()
        && (context.cores == 1 || scan::first_key(method, message).is_some_and(is_here))
}

/// Begins a call that [`is_likely`]. If it returns `None`, nothing has happened.
pub(super) fn stage(
    api: &Api,
    method: Method,
    message: &Bytes,
    origin: Option<Origin>,
) -> Option<Result<StagedPut, Error>> {
    let (writes, guard) = (&api.core.writes, &api.core.context().guard);
    let stamp = guard.permit_if_auth_disabled()?.stamp();
    let warrant = Warrant { stamp, origin };
    if api.is_large(message) {
        return None;
    }
    if method == Method::KvPut {
        let mut request = convert::put(decode(message.clone()).ok()?);
        request.warrant = warrant;
        return writes.stage_put(&request);
    }
    let mut request = convert::txn(decode(message.clone()).ok()?);
    convert::copy_minor_values(&mut request, message.len());
    writes.stage_swap(&writes.plan(request, api.limits.txn_ops).ok()?, warrant)
}

/// The response to a call whose put has `ended`.
pub(super) fn respond(
    api: &Api,
    method: Method,
    ended: Result<PutReply, Error>,
) -> Result<Reply, Status> {
    let put = ended.map_err(|error| proposal_lost(method, error.into()))?;
    let header = api.header(put.revision);
    Ok(match method {
        Method::KvPut => wire::put(header, &put),
        _ => wire::txn(header, &TxnReply::of_swap(put)),
    })
}
