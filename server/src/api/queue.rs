//! The wait queue behind locks and elections. Each waiter owns the key `NAME/LEASE`, with the lease
//! ID in hexadecimal, and is at the front when no key under `NAME/` is older. This matches etcd's
//! client library (`client/v3/concurrency`), so both can share a queue.

use std::rc::Rc;

use bytes::Bytes;
use engine::error::{Error, Limit};
use engine::event::Event;
use engine::keys::KeyRange;
use engine::node::frontend::watches::WatchStream;
use engine::request::{Order, RangeReply, RangeRequest, SortTarget};
use engine::watch::{CreateRequest, Kind, Response as WatchResponse};
use prost::Message;
use proto::etcdserverpb::compare::TargetUnion;
use proto::etcdserverpb::request_op::Request;
use proto::{etcdserverpb as pb, mvccpb};

use super::client::Client;
use crate::Core;
use crate::grpc::Status;

/// TTL of the lease granted to a caller that supplies none.
const LEASE_TTL_S: i64 = 60;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct QueueKey {
    pub key: Bytes,
    pub created: i64,
    pub lease: i64,
}

/// Returns `named`, or grants a new lease if that is 0.
pub(super) async fn lease(client: &Client, named: i64) -> Result<i64, Status> {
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

/// The first key of the queue `name`, and the end of its range.
pub(super) fn bounds(name: &[u8]) -> (Bytes, Bytes) {
    ([name, b"/"].concat().into(), [name, b"0"].concat().into())
}

pub(super) fn all(name: &[u8]) -> KeyRange {
    let (start, end) = bounds(name);
    KeyRange::Span(start, end)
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

pub(super) fn op(request: Request) -> pb::RequestOp {
    pb::RequestOp {
        request: Some(request),
    }
}

pub(super) fn revision(header: Option<pb::ResponseHeader>) -> i64 {
    header.unwrap_or_default().revision
}

pub(super) fn pairs(reply: &RangeReply) -> Result<Vec<mvccpb::KeyValue>, Error> {
    let decoded = pb::RangeResponse::decode(reply.joined_kvs().as_slice());
    let broken = |error| Error::Internal(format!("cannot decode a local range: {error}"));
    Ok(decoded.map_err(broken)?.kvs)
}

/// Deletes a queue key unless it has since been recreated.
pub(super) fn removal(place: &QueueKey) -> pb::TxnRequest {
    let delete = pb::DeleteRangeRequest {
        key: place.key.clone(),
        ..pb::DeleteRangeRequest::default()
    };
    pb::TxnRequest {
        compare: vec![created_at(place.key.clone(), place.created)],
        success: vec![op(Request::RequestDeleteRange(delete))],
        failure: Vec::new(),
    }
}

/// Sets the value of a queue key unless it has since been deleted.
pub(super) fn update(place: &QueueKey, value: Bytes) -> pb::TxnRequest {
    pb::TxnRequest {
        compare: vec![created_at(place.key.clone(), place.created)],
        success: vec![put(place.key.clone(), value, place.lease)],
        failure: Vec::new(),
    }
}

/// Waits until `place` is at the front of the queue `name`, by repeatedly waiting for its nearest
/// predecessor to be deleted. The fallback for queues too long for `queue_watch` to cache.
pub(super) async fn turn(core: &Rc<Core>, name: &[u8], place: &QueueKey) -> Result<(), Error> {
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
pub(super) struct Changes(WatchStream, Vec<WatchResponse>);

impl Changes {
    /// Watches `range` from revision `start`. `owner` is the connection ID, or 0 for none.
    pub(super) async fn open(
        core: &Rc<Core>,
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

#[cfg(test)]
mod tests;
