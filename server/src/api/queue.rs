//! The wait queue behind locks and elections. Each waiter owns the key `NAME/LEASE`, with the lease
//! ID in hexadecimal, and is at the front when no key under `NAME/` is older. This matches etcd's
//! client library (`client/v3/concurrency`), so both can share a queue.

use std::future::Future;
use std::pin::pin;
use std::rc::Rc;

use bytes::Bytes;
use engine::env::Env;
use engine::error::{Error, Limit};
use engine::event::Event;
use engine::keys::KeyRange;
use engine::node::frontend::watches::WatchStream;
use engine::request::connection::ConnectionId;
use engine::request::{Order, RangeReply, RangeRequest, SortTarget};
use engine::watch::{CreateRequest, Kind, Response as WatchResponse};
use futures::channel::oneshot;
use futures::future::{Either, select};
use prost::Message;
use proto::etcdserverpb::compare::TargetUnion;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::{etcdserverpb as pb, mvccpb};

use super::client::{Client, unknown};
use crate::Core;
use crate::grpc::{Code, Status};

/// TTL of the lease granted to a caller that supplies none.
const LEASE_TTL_S: i64 = 60;

/// Maximum attempts to delete a queue key across leader changes.
const LEAVE_TRIES: usize = 3;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct QueueKey {
    pub key: Bytes,
    pub created: i64,
    pub lease: i64,
}

/// A call that has joined a queue. `wait` resolves when it reaches the front.
pub(super) struct Entered<W> {
    pub place: QueueKey,
    /// Whether this call created the key. If not, it shares the key with another call on its lease.
    pub is_new: bool,
    pub wait: W,
}

/// Returns `named`, or grants a new lease if that is 0.
pub(super) async fn lease<E: Env>(client: &Client<E>, named: i64) -> Result<i64, Status> {
    match named {
        0 => client.grant(LEASE_TTL_S).await,
        named => Ok(named),
    }
}

/// Returns a lease's key in the queue `name`. Negative IDs get a minus sign, as with Go's `%x`.
pub(super) fn key(name: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    let lease = format!("/{sign}{:x}", lease.unsigned_abs());
    [name, lease.as_bytes()].concat().into()
}

pub(super) fn all(name: &[u8]) -> KeyRange {
    KeyRange::Span([name, b"/"].concat().into(), [name, b"0"].concat().into())
}

pub(super) fn first(name: &[u8]) -> RangeRequest {
    RangeRequest {
        limit: 1,
        order: Some(Order::Ascend),
        target: SortTarget::Create,
        ..RangeRequest::all(all(name))
    }
}

/// Builds a compare on the create revision of `key`. Revision 0 matches a missing key.
pub(super) fn created_at(key: Bytes, revision: i64) -> pb::Compare {
    pb::Compare {
        key,
        result: pb::compare::CompareResult::Equal.into(),
        target: pb::compare::CompareTarget::Create.into(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..pb::Compare::default()
    }
}

pub(super) fn put(key: Bytes, value: Bytes, lease: i64) -> pb::RequestOp {
    op(Request::RequestPut(pb::PutRequest {
        key,
        value,
        lease,
        ..pb::PutRequest::default()
    }))
}

fn op(request: Request) -> pb::RequestOp {
    pb::RequestOp {
        request: Some(request),
    }
}

pub(super) fn revision(header: Option<pb::ResponseHeader>) -> i64 {
    header.unwrap_or_default().revision
}

pub(super) fn pairs(reply: &RangeReply) -> Result<Vec<mvccpb::KeyValue>, Error> {
    let decoded = pb::RangeResponse::decode(reply.kvs.concat().as_slice());
    let broken = |error| Error::Internal(format!("cannot decode a local range: {error}"));
    Ok(decoded.map_err(broken)?.kvs)
}

/// The result of joining a queue.
pub(super) struct Taken {
    pub place: QueueKey,
    /// The key's value, if the key already existed.
    pub former: Option<Bytes>,
    pub revision: i64,
}

/// Creates a lease's key in the queue `name`, or finds the existing one. Matches etcd's client
/// library, except that it does not read the queue, which would take time linear in its length.
pub(super) async fn take<E: Env>(
    client: &Client<E>,
    name: &[u8],
    named_lease: i64,
    value: Bytes,
) -> Result<Taken, Status> {
    let lease = lease(client, named_lease).await.map_err(unknown)?;
    // etcd's library reads the queue as the caller, so require the same permission.
    let store = client.store().await.map_err(unknown)?;
    store.check_watch(&all(name)).await.map_err(unknown)?;
    let key = key(name, lease);
    let own = pb::RangeRequest {
        key: key.clone(),
        ..pb::RangeRequest::default()
    };
    let txn = pb::TxnRequest {
        compare: vec![created_at(key.clone(), 0)],
        success: vec![put(key.clone(), value, lease)],
        failure: vec![op(Request::RequestRange(own))],
    };
    let reply = client.txn(&txn).await.map_err(unknown)?;
    let revision = revision(reply.header);
    let found = match reply
        .responses
        .into_iter()
        .next()
        .and_then(|it| it.response)
    {
        Some(Response::ResponseRange(range)) => range.kvs.into_iter().next(),
        _ => None,
    };
    let created = found.as_ref().map_or(revision, |kv| kv.create_revision);
    let place = QueueKey {
        key,
        created,
        lease,
    };
    Ok(Taken {
        place,
        former: found.map(|kv| kv.value),
        revision,
    })
}

/// Deletes a queue key unless it has since been recreated. Returns the store's revision.
pub(super) async fn leave<E: Env>(client: &Client<E>, place: &QueueKey) -> Result<i64, Status> {
    let delete = pb::DeleteRangeRequest {
        key: place.key.clone(),
        ..pb::DeleteRangeRequest::default()
    };
    let txn = pb::TxnRequest {
        compare: vec![created_at(place.key.clone(), place.created)],
        success: vec![op(Request::RequestDeleteRange(delete))],
        failure: Vec::new(),
    };
    Ok(revision(client.txn(&txn).await?.header))
}

/// Deletes the queue key of an ended call, as root because the caller's permissions may have
/// changed. If that fails, the key expires with its lease.
async fn leave_for<E: Env>(client: &Client<E>, place: &QueueKey) {
    let node = client.node();
    for _ in 0..LEAVE_TRIES {
        match leave(&node, place).await {
            // The leader failed and the outcome is unknown. Retry.
            Err(status) if matches!(status.code, Code::Unavailable | Code::DeadlineExceeded) => {}
            _ => return,
        }
    }
}

/// Waits until `place` is at the front of the queue `name`, by repeatedly waiting for its nearest
/// predecessor to be deleted. The fallback for queues too long for `queue_watch` to cache.
pub(super) async fn turn<E: Env>(
    core: &Rc<Core<E>>,
    name: &[u8],
    place: &QueueKey,
) -> Result<(), Error> {
    loop {
        let before = RangeRequest {
            limit: 1,
            order: Some(Order::Descend),
            target: SortTarget::Create,
            keys_only: true,
            max_create_revision: place.created - 1,
            ..RangeRequest::all(all(name))
        };
        let reply = core.reads.range(&before).await?;
        let Some(before) = pairs(&reply)?.into_iter().next() else {
            return Ok(());
        };
        let range = KeyRange::One(before.key);
        let mut changes = Changes::open(core, 0, range, reply.revision + 1).await?;
        // If compaction cancels the watch, read the queue again as well.
        while let Some((_, events)) = changes.next().await? {
            if events.iter().any(|event| event.delete) {
                break;
            }
        }
    }
}

/// An internal watch on a key range.
pub(super) struct Changes<E: Env>(WatchStream<E>, Vec<WatchResponse>);

impl<E: Env> Changes<E> {
    /// Watches `range` from revision `start`. `owner` is the connection ID, or 0 for none.
    pub(super) async fn open(
        core: &Rc<Core<E>>,
        owner: u64,
        range: KeyRange,
        start: i64,
    ) -> Result<Self, Error> {
        let stream = core.watches.open(owner);
        stream.create(&CreateRequest::new(range, start)).await?;
        Ok(Self(stream, Vec::new()))
    }

    /// Returns the store's revision and the next events, or `None` if they were compacted.
    pub(super) async fn next(&mut self) -> Result<Option<(i64, Vec<Event>)>, Error> {
        loop {
            while self.1.is_empty() {
                self.1 = self.0.next().await;
            }
            let response = self.1.remove(0);
            match response.kind {
                Kind::Events { batch, .. } => {
                    return Ok(Some((response.header_revision, batch.events().to_vec())));
                }
                Kind::Canceled { .. } => return Ok(None),
                Kind::Refused { .. } => return Err(Limit::Watchers.into()),
                Kind::Failed { reason } => return Err(Error::Internal(reason.to_string())),
                Kind::Created | Kind::Progress => {}
            }
        }
    }
}

/// Joins a queue and waits in a separate task. The call's future is dropped when the client goes
/// away, and the task must then delete the queue key.
pub(super) async fn stand<E: Env, R: 'static, W>(
    core: &Rc<Core<E>>,
    client: Client<E>,
    enter: impl Future<Output = Result<Entered<W>, Status>> + 'static,
) -> Result<R, Status>
where
    W: Future<Output = Result<R, Status>> + 'static,
{
    let (mut tell, told) = oneshot::channel();
    let connection = ConnectionId::current();
    core.spawn(async move {
        let entered = match connection {
            Some(connection) => connection.scope(Box::pin(enter)).await,
            None => Box::pin(enter).await,
        };
        let entered = match entered {
            Ok(entered) => entered,
            Err(status) => return drop(tell.send(Err(status))),
        };
        let result = match select(pin!(entered.wait), tell.cancellation()).await {
            Either::Left((result, _)) => Some(result),
            Either::Right(_) => None,
        };
        match result {
            Some(Ok(answer)) => {
                if tell.send(Ok(answer)).is_err() && entered.is_new {
                    leave_for(&client, &entered.place).await;
                }
            }
            Some(Err(status)) => {
                leave_for(&client, &entered.place).await;
                let _ = tell.send(Err(status));
            }
            None => leave_for(&client, &entered.place).await,
        }
    });
    told.await.unwrap_or_else(|_| Err(Error::Stopped.into()))
}

#[cfg(test)]
mod tests;
