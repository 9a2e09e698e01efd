//! KV: reads, writes, transactions, compaction.

use bytes::Bytes;
use engine::auth::PermissionKind::Read;
use engine::env::activity::Activity;
use engine::env::turn;
use engine::error::Error;
use engine::limits::RETRIES_MAX;
use engine::node::frontend::range_stream::RangeStream;
use engine::node::frontend::reads::Reads;
use engine::request::budget::Admitted;
use engine::request::{Order, RangeReply, RangeRequest, SortTarget, check};
use futures::FutureExt;
use proto::etcdserverpb as pb;

use super::long_caller::LongCaller;
use super::{Api, classify, convert, decode};
use crate::grpc::{Code, Get, Inbound, Metadata, Outbound, Reply, Status, wire};

/// Size of etcd's proposal envelope, which counts towards the request size limit.
const ENVELOPE_BYTES: usize = 18;

const FIRST_PART_KEYS: usize = 10;

/// With its header, a part fits the 4 MiB that gRPC's clients take by default.
const PART_BYTES_MAX: usize = (4 << 20) - 1024;

impl Api {
    pub(super) async fn range(&self, message: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let mut request = self.range_request(message)?;
        request.serializable |= meta.is_confirmed;
        let store = self.store(meta).await?;
        let reply = store.range(&request).await?;
        self.recheck_token(&store, meta)?;
        Ok(wire::range(self.header(reply.revision), reply))
    }

    fn range_request(&self, message: Bytes) -> Result<RangeRequest, Status> {
        let decoded: pb::RangeRequest = decode(message)?;
        if !decoded.serializable {
            self.check_not_learner()?;
        }
        Ok(convert::range(decoded)?)
    }

    /// `None` for any other range, and for a get that may be refused.
    pub(super) fn allowed_get(&self, message: &Bytes, meta: &Metadata) -> Option<Get> {
        let request = self.range_request(message.clone()).ok();
        let request = request.filter(|it| Reads::is_get(it) && !self.lacks_leader(meta))?;
        let version = self.core.context().guard.published().version();
        let allowed = self.permit(meta)?.check(Read, &request.range);
        allowed.is_ok().then_some(Get { request, version })
    }

    /// After a change of users or roles it answers none, so that each is authorized again.
    pub(super) fn read_gets<'a>(
        &'a self,
        gets: &[&Get],
        current: i64,
    ) -> impl Future<Output = Vec<Option<Reply>>> + use<'a> {
        let oldest = gets.iter().map(|it| it.version).min();
        let requests = Vec::from_iter(gets.iter().map(|it| &it.request));
        (self.core.reads.get_each(&requests, current)).map(move |replies| {
            let holds = oldest == Some(self.core.context().guard.published().version());
            let encode = |reply| wire::range(self.header(current), reply);
            let replies = replies.into_iter();
            replies.map(|it| it.filter(|_| holds).map(encode)).collect()
        })
    }

    pub(super) async fn put(&self, message: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let is_large = self.is_large(&message);
        let mut request = convert::put(decode(message)?);
        request.warrant.origin = meta.origin();
        if is_large {
            check::put(&request)?;
            return Err(self.refuse_large(meta).await.into());
        }
        let reply = self.store(meta).await?.put(request).await?;
        Ok(wire::put(self.header(reply.revision), &reply))
    }

    pub(super) async fn delete(&self, message: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let is_large = self.is_large(&message);
        let mut request = convert::delete(decode(message)?);
        request.warrant.origin = meta.origin();
        if is_large {
            check::delete(&request)?;
            return Err(self.refuse_large(meta).await.into());
        }
        let reply = self.store(meta).await?.delete(request).await?;
        Ok(wire::delete(self.header(reply.revision), &reply))
    }

    pub(super) async fn txn(&self, message: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let is_large = self.is_large(&message);
        let message_bytes = message.len();
        let mut request = convert::txn(decode(message)?);
        convert::copy_minor_values(&mut request, message_bytes);
        let plan = match self.core.writes.plan(request, self.limits.txn_ops) {
            Ok(plan) if is_large && plan.may_write => Err(self.refuse_large(meta).await),
            Ok(plan) => Ok(plan),
            // Only the leader can raise the quota's alarm.
            Err(invalid) if is_large || !self.core.context().order.is_open() => Err(invalid.error),
            Err(invalid) => Err(self.core.writes.refuse(invalid).await),
        }?;
        let may_write = plan.may_write;
        let store = self.store(meta).await?;
        let reply = store.txn(&plan.into(), meta.origin()).await?;
        if !may_write {
            self.recheck_token(&store, meta)?;
        }
        Ok(wire::txn(self.header(reply.revision), &reply))
    }

    /// Whether a transaction needs the leader. That checks it, but not against this member's limit,
    /// so it is decoded here only if it may exceed that, or would have to wait for a leader.
    pub(super) fn txn_may_write(&self, message: &Bytes) -> Result<bool, Status> {
        let scanned = classify::Txn::of(message);
        if !scanned.may_write {
            return Ok(false);
        }
        let (ops_max, has_leader) = (
            self.limits.txn_ops,
            self.core.context().status.leader().is_some(),
        );
        if has_leader && !scanned.is_unusual && scanned.ops_needed <= ops_max {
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
            .compact(request.revision, request.physical, meta.origin())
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
        check_streamed(&request)?;
        let (mut list, mut keys, mut parts) = (store.stream(&request).await?, FIRST_PART_KEYS, 0);
        self.recheck_token(&store, meta)?;
        let (caller, mut restarts) = (LongCaller::begin(self, meta), 0);
        loop {
            // Only the first part is read as a short request.
            let activity = if parts == 0 {
                Activity::Request
            } else {
                Activity::LargeRead
            };
            let (part, is_last, _room) =
                match turn::scope(activity, next_part(&mut list, keys, &outbound)).await {
                    // A compaction has passed what was the newest revision.
                    Err(Error::Compacted)
                        if parts == 0 && request.revision <= 0 && restarts < RETRIES_MAX =>
                    {
                        restarts += 1;
                        list = caller.store(self, meta)?.stream(&request).await?;
                        continue;
                    }
                    read => read?,
                };
            (caller.store(self, meta)?).check_read_locally(&request.range)?;
            let (len, bytes) = (part.len, part.kvs_bytes());
            let part = wire::range_part(is_last.then(|| self.header(part.revision)), part);
            turn::enter(activity, || outbound.send_now(part))?;
            if is_last {
                return Ok(());
            }
            outbound.read_ahead_of(bytes);
            (keys, parts) = (next_part_keys(len, bytes, self.limits.bytes), parts + 1_u64);
        }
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

/// Also returns whether it is the last, and the admission to hold until it is sent.
async fn next_part(
    list: &mut RangeStream,
    keys: usize,
    outbound: &Outbound,
) -> Result<(RangeReply, bool, Admitted), Error> {
    outbound.room().await;
    let (keys, bytes) = list.measure(keys, PART_BYTES_MAX).await?;
    let room = outbound.admit(bytes).await?;
    let (part, is_last) = list.next(keys).await?;
    Ok((part, is_last, room))
}

/// As in etcd, the keys of a part double or halve to keep its bytes near `target`.
fn next_part_keys(keys: usize, bytes: usize, target: usize) -> usize {
    match bytes {
        _ if bytes > target.saturating_mul(2) => (keys / 2).max(1),
        _ if bytes < target / 2 => 2 * keys,
        _ => keys,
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_of_a_stream_settle_near_the_target_size() {
        let target = 1 << 20;
        for pair_bytes in [30, 2500, 400_000, 1_500_000] {
            let keys = (0..20).fold(FIRST_PART_KEYS, |keys, _| {
                next_part_keys(keys, keys * pair_bytes, target)
            });
            assert!(
                (target / 2..=2 * target).contains(&(keys * pair_bytes)),
                "{keys} of {pair_bytes}"
            );
        }
    }
}
