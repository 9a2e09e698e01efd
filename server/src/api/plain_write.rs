//! The first attempt at the most common writes: a put, or a swap whose compare holds, on a shard of
//! the leader's core that has the call. If it succeeds, the write needs no future of its own. If
//! not, nothing has happened, and `kv` makes the further attempts.

use bytes::Bytes;
use engine::auth::Permit;
use engine::error::Error;
use engine::node::frontend::writes::Staged;
use engine::request::origin::{Origin, Warrant};
use engine::request::{PutReply, TxnReply};

use super::{Api, classify, convert, decode, store};
use crate::grpc::{Method, Reply, wire};
use crate::rpc::scan;

/// Whether [`stage`] is likely to take the call, so that few writes are decoded twice.
pub(super) fn is_likely(api: &Api, method: Method, message: &Bytes) -> bool {
    let (context, is_here) = (api.core.context(), |key| api.core.writes.is_here(key));
    let is_swap = || classify::kind(method, message).write_operations == Some(0);
    (method == Method::KvPut || method == Method::KvTxn && is_swap())
        && (context.cores == 1 || scan::first_key(method, message).is_some_and(is_here))
}

/// Begins a call that [`is_likely`]. If it returns `None`, nothing has happened.
pub(super) fn stage(
    api: &Api,
    method: Method,
    message: &Bytes,
    permit: &Permit,
    origin: Option<Origin>,
) -> Option<Result<Staged, Error>> {
    let (writes, stamp) = (&api.core.writes, permit.stamp());
    let warrant = Warrant { stamp, origin };
    if api.is_large(message) {
        return None;
    }
    if method == Method::KvPut {
        let mut request = convert::put(decode(message.clone()).ok()?);
        request.warrant = warrant;
        return store::allows_put(permit, &request).then(|| writes.stage_put(&request))?;
    }
    let mut request = convert::txn(decode(message.clone()).ok()?);
    convert::copy_minor_values(&mut request, message.len());
    let plan = writes.plan(request, api.limits.txn_ops).ok()?;
    store::allows_txn(permit, &plan).then(|| writes.stage_swap(&plan, warrant))?
}

/// The response to a call whose `put` has settled.
pub(super) fn response(api: &Api, method: Method, put: PutReply) -> Reply {
    let header = api.header(put.revision);
    match method {
        Method::KvPut => wire::put(header, &put),
        _ => wire::txn(header, &TxnReply::of_swap(put)),
    }
}
