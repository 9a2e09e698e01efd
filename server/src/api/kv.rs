//! KV: reads, writes, transactions, compaction.

use std::cell::Cell;

use bytes::{BufMut, Bytes, BytesMut};
use engine::env::activity::Activity;
use engine::env::turn;
use engine::error::Error;
use engine::format::kv_wire::entry_key;
use engine::keys::KeyRange;
use engine::request::{Order, RangeReply, RangeRequest, SortTarget, check};
use proto::etcdserverpb as pb;

use super::{Api, convert, cost, decode};
use crate::grpc::{Code, Inbound, Metadata, Method, Outbound, Reply, Status, wire};

/// Size of etcd's proposal envelope, which counts towards the request size limit.
const ENVELOPE_BYTES: usize = 18;

const FIRST_PART_KEYS: i64 = 10;

impl Api {
    pub(super) async fn range(&self, message: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let mut request = {
            let decoded: pb::RangeRequest = decode(message)?;
            if !decoded.serializable {
                self.check_not_learner()?;
            }
            convert::range(decoded)?
        };
        request.serializable |= meta.is_confirmed.get();
        let store = self.store(meta).await?;
        let reply = store.range(&request).await?;
        self.recheck_token(&store, meta)?;
        Ok(wire::range(self.header(reply.revision), &reply))
    }

    pub(super) async fn put(&self, message: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let is_large = self.is_large(&message);
        let request = convert::put(decode(message)?);
        if is_large {
            check::put(&request)?;
            return Err(self.refuse_large(meta).await.into());
        }
        let reply = self.store(meta).await?.put(request).await?;
        Ok(wire::put(self.header(reply.revision), &reply))
    }

    pub(super) async fn delete(&self, message: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let is_large = self.is_large(&message);
        let request = convert::delete(decode(message)?);
        if is_large {
            check::delete(&request)?;
            return Err(self.refuse_large(meta).await.into());
        }
        let reply = self.store(meta).await?.delete(request).await?;
        Ok(wire::delete(self.header(reply.revision), &reply))
    }

    pub(super) async fn txn(&self, message: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let is_large = self.is_large(&message);
        let request = convert::txn(decode(message)?);
        let mut plan = match self.core.writes.plan(request, self.limits.txn_ops) {
            Ok(plan) if is_large && plan.may_write => Err(self.refuse_large(meta).await),
            Ok(plan) => Ok(plan),
            // Only the leader can raise the quota's alarm.
            Err(invalid) if is_large || !self.core.context().order.is_open() => Err(invalid.error),
            Err(invalid) => Err(self.core.writes.refuse(invalid).await),
        }?;
        plan.is_linearizable &= !meta.is_confirmed.get();
        let may_write = plan.may_write;
        let store = self.store(meta).await?;
        let reply = store.txn(&plan.into()).await?;
        if !may_write {
            self.recheck_token(&store, meta)?;
        }
        Ok(wire::txn(self.header(reply.revision), &reply))
    }

    /// Whether a transaction needs the leader. That checks it, but not against this member's limit,
    /// so it is decoded here only if it may exceed that, or would have to wait for a leader.
    pub(super) fn txn_may_write(&self, message: &Bytes) -> Result<bool, Status> {
        if cost::is_read_only(Method::KvTxn, message) {
            return Ok(false);
        }
        let (ops_max, has_leader) = (
            self.limits.txn_ops,
            self.core.context().status.leader().is_some(),
        );
        if has_leader && cost::is_plain_txn(message, ops_max) {
            return Ok(true);
        }
        let plan = self
            .core
            .writes
            .plan(convert::txn(decode(message.clone())?), ops_max);
        Ok(plan.map_err(|it| it.error)?.may_write)
    }

    pub(super) async fn compact(&self, message: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let request: pb::CompactionRequest = decode(message)?;
        self.store(meta).await?.check_admin()?;
        let revision = self
            .core
            .maintenance
            .compact(request.revision, request.physical)
            .await?;
        Ok(Reply::encode(&pb::CompactionResponse {
            header: self.pb_header(revision),
        }))
    }

    pub(super) async fn range_stream(
        &self,
        mut inbound: Inbound,
        outbound: Outbound,
        meta: &Metadata,
    ) -> Result<(), Status> {
        let request = convert::range(decode(inbound.only().await?)?)?;
        let store = self.store(meta).await?;
        // Hold the reservation from reading a part until it is sent.
        let leave = Cell::new(None);
        let activity = Cell::new(Activity::Request);
        let fetch = async |mut request: RangeRequest| {
            leave.set(None);
            // No reservation is held for a round trip.
            if !request.serializable && !self.is_alone() {
                self.core.leader.catch_up().await?;
                self.recheck_token(&store, meta)?;
                request.serializable = true;
            }
            let measure = async || self.core.reads.measure(vec![request.clone()]).await;
            let room = outbound.reserve(measure).await;
            leave.set(Some(room.map_err(|_| Error::TooManyRequests)?));
            // Only the first part is read as a short request.
            let activity = activity.replace(Activity::LargeRead);
            turn::scope(activity, store.range(&request)).await
        };
        let send = async |part: RangeReply, last: bool| {
            let header = last.then(|| self.header(part.revision));
            outbound.send_now(wire::range_part(header, &part))?;
            leave.set(None);
            Ok(())
        };
        parts(request, self.limits.bytes, fetch, send).await
    }

    /// The error for a write that [`Api::is_large`]. As in etcd, that of the token comes first.
    async fn refuse_large(&self, meta: &Metadata) -> Error {
        self.store(meta)
            .await
            .err()
            .unwrap_or(Error::RequestTooLarge)
    }

    /// Whether a write exceeds `--max-request-bytes`. etcd validates the request first, and does
    /// not apply the limit to reads.
    pub(super) fn is_large(&self, message: &Bytes) -> bool {
        message.len() + ENVELOPE_BYTES > self.limits.bytes
    }
}

/// Reads a range in parts, all at the same revision, sending each before reading the next. The key
/// count per part doubles or halves to keep parts near `part_bytes`. Only the last part carries
/// `more`, the count and the revision, which is the store's revision at the first read.
async fn parts(
    request: RangeRequest,
    part_bytes: usize,
    fetch: impl AsyncFn(RangeRequest) -> Result<RangeReply, Error>,
    send: impl AsyncFn(RangeReply, bool) -> Result<(), Status>,
) -> Result<(), Status> {
    check_streamed(&request)?;
    if request.count_only {
        return send(fetch(request).await?, true).await;
    }
    let mut left = if request.limit > 0 {
        request.limit
    } else {
        i64::MAX
    };
    let mut keys = FIRST_PART_KEYS;
    let mut first: Option<(i64, i64)> = None;
    let target = request.target;
    let mut ask = RangeRequest {
        order: None,
        target: SortTarget::Key,
        ..request
    };
    loop {
        ask.limit = keys.min(left);
        let mut part = fetch(ask.clone()).await?;
        let (revision, count) = *first.get_or_insert((part.revision, part.count));
        if ask.revision <= 0 {
            ask.revision = revision;
        }
        // The first read confirmed leadership and fixed the revision.
        ask.serializable = true;
        let last = last_key(&part);
        // As in etcd, a sort target without a sort order sorts each part separately.
        if target != SortTarget::Key
            && let Some(last) = &last
        {
            let sorted = RangeRequest {
                range: KeyRange::Span(ask.range.start().clone(), behind(last)),
                order: Some(Order::Ascend),
                target,
                limit: 0,
                ..ask.clone()
            };
            part.kvs = fetch(sorted).await?.kvs;
        }
        left -= i64::try_from(part.len).unwrap_or(left);
        let Some(last) = last.filter(|_| part.more && left > 0) else {
            (part.revision, part.count) = (revision, count);
            return send(part, true).await;
        };
        ask.range = beyond(&ask.range, &last);
        let bytes: usize = part.kvs.iter().map(Bytes::len).sum();
        if bytes > part_bytes.saturating_mul(2) {
            keys = (keys / 2).max(1);
        } else if bytes < part_bytes / 2 {
            keys = keys.saturating_mul(2);
        }
        send(part, false).await?;
    }
}

/// Rejects the options that etcd's RangeStream does not support.
fn check_streamed(request: &RangeRequest) -> Result<(), Status> {
    let is_by_key = request.target == SortTarget::Key && request.order == Some(Order::Ascend);
    let text = match request.order.is_none() || is_by_key {
        false => "RangeStream does not support custom sort orders",
        true if request.is_filtered() => "RangeStream does not support revision filters",
        true => return Ok(()),
    };
    Err(Status::new(Code::Unimplemented, text))
}

/// Returns the part of `range` after `key`.
fn beyond(range: &KeyRange, key: &[u8]) -> KeyRange {
    let start = behind(key);
    match range {
        KeyRange::Span(_, end) => KeyRange::Span(start, end.clone()),
        KeyRange::One(_) | KeyRange::From(_) => KeyRange::From(start),
    }
}

/// Returns the smallest key greater than `key`.
fn behind(key: &[u8]) -> Bytes {
    let mut next = BytesMut::with_capacity(key.len() + 1);
    next.put_slice(key);
    next.put_u8(0);
    next.freeze()
}

fn last_key(part: &RangeReply) -> Option<Bytes> {
    let piece = part.kvs.iter().rev().find(|piece| !piece.is_empty())?;
    let mut rest = &piece[..];
    loop {
        // Each entry is a tag of one byte, a length and that many bytes.
        let mut body = rest.get(1..)?;
        let len = prost::encoding::decode_varint(&mut body).ok()?;
        let entry = rest;
        rest = body.get(usize::try_from(len).ok()?..)?;
        if rest.is_empty() {
            let key = entry_key(entry);
            return (!key.is_empty()).then(|| Bytes::copy_from_slice(key));
        }
    }
}

#[cfg(test)]
mod tests;
