//! One call from its headers to its status. `conn` runs one of these futures per open call.

use std::future::{Future, poll_fn};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context as TaskContext, Poll};
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb as pb;
use runtime::seam::Time;

use super::context::{Context, Deadline};
use super::http_proxy;
use super::limits::{Limits, STREAM_QUEUED_BYTES};
use super::message::Reply;
use super::metadata::{Metadata, is_grpc_refusal};
use super::method::{Kind, Method};
use super::receiving::Head;
use super::reservation::{Reservation, ReservationRequest};
use super::service::Service;
use super::status::{Code, Status, UNDECODABLE};
use super::stream::{self, Inbound, Outbound};
use super::transport::Gone;
use crate::metrics::Counters;

pub(super) async fn run<S: Service, T: Time>(context: Rc<Context<S, T>>, id: u32, head: Head) {
    let (method, mut meta) = match head {
        Head::Call(method, meta) => (method, meta),
        Head::Page(page) => {
            if let Some(pages) = &context.pages {
                Box::pin(http_proxy::run(&context, pages, id, page)).await;
            }
            return;
        }
        Head::Refused(refusal) => {
            context.link.turn.begun();
            if !is_grpc_refusal(refusal.http) {
                context.link.pass_over(id);
                poll_fn(|cx| context.link.poll_request_end(id, cx)).await;
            }
            context.link.refuse(id, refusal.http, &refusal.status);
            return;
        }
    };
    meta.from = context.client.address;
    meta.certified.clone_from(&context.client.certified);
    let counters = &context.node.counters;
    let begun = counters.begin(method);
    counters.called_by(meta.client_api_version.as_deref(), method.kind());
    let code = match method.kind() {
        Kind::Unary => unary(&context, method, &meta, id).await,
        // Boxed, so that the future of a unary call stays small.
        Kind::ServerStream | Kind::Bidi => Box::pin(streaming(&context, method, &meta, id)).await,
    };
    begun.end(code);
}

/// Returns the size of the future behind every open call, excluding its messages.
#[cfg(test)]
pub fn call_bytes<S: Service, T: Time>() -> usize {
    fn of<A, B, C, F>(_: fn(A, B, C) -> F) -> usize {
        size_of::<F>()
    }
    of(run::<S, T>)
}

impl<S, T: Time> Context<S, T> {
    /// Whether the call must yield until the connection's next turn. If so, schedules its wake-up.
    fn is_turn_over(&self, cx: &TaskContext<'_>) -> bool {
        let is_over = self.link.turn.ends(|| self.node.time.now_ns());
        if is_over {
            cx.waker().wake_by_ref();
        }
        is_over
    }

    /// Polls `work` until it completes, the client goes away, the deadline passes or, if
    /// it `is_open_ended`, the node starts draining or evicts its request.
    pub(super) async fn work<R>(
        &self,
        id: u32,
        meta: &Metadata,
        is_open_ended: bool,
        mut work: Pin<&mut impl Future<Output = Result<R, Status>>>,
    ) -> Result<R, Status> {
        let mut deadline = Deadline::new(&self.deadlines, meta.deadline_ns);
        let drain = is_open_ended.then(|| self.drain.watch());
        poll_fn(|cx| {
            if self.is_turn_over(cx) {
                return Poll::Pending;
            }
            if let Poll::Ready(result) = work.as_mut().poll(cx) {
                return Poll::Ready(result);
            }
            if self.link.poll_gone(id, cx).is_ready() {
                return Poll::Ready(Err(Gone.into()));
            }
            if is_open_ended && let Some(status) = self.link.failure_of_holder(id) {
                return Poll::Ready(Err(status));
            }
            if drain
                .as_ref()
                .is_some_and(|drain| drain.poll(cx).is_ready())
            {
                return Poll::Ready(Err(engine::error::Error::Stopped.into()));
            }
            let text = "context deadline exceeded";
            let expired = |()| Err(Status::new(Code::DeadlineExceeded, text));
            deadline.poll(cx).map(expired)
        })
        .await
    }
}

/// The request and its start time, kept for the slow request warning.
struct TimedRequest {
    request: Bytes,
    begun_ns: u64,
}

async fn unary<S: Service, T: Time>(
    context: &Context<S, T>,
    method: Method,
    meta: &Metadata,
    id: u32,
) -> Code {
    let (node, link) = (&context.node, &context.link);
    let mut asked = TimedRequest {
        request: Bytes::new(),
        begun_ns: context.deadlines.now(),
    };
    let answered = {
        let answer = pin!(answer(context, method, meta, id, &mut asked));
        context.work(id, meta, method.waits(), answer).await
    };
    let checked = answered.and_then(|(reply, room)| reply.check().map(|()| (reply, room)));
    let code = match checked {
        Ok((reply, room)) => {
            let bytes = reply.len();
            stream::answer(link, id, reply);
            room.settle(link, bytes, || node.time.now_ns());
            node.counters.method(method).sent.inc();
            Code::Ok
        }
        Err(status) => {
            link.refuse(id, 200, &status);
            status.code
        }
    };
    let now_ns = node.time.now_ns();
    link.turn.note(now_ns);
    let took_ns = now_ns.saturating_sub(asked.begun_ns);
    node.counters.took(method, code == Code::Ok, took_ns);
    let answered = Answered {
        method,
        request: &asked.request,
        code,
        peer: context.client.address,
        took_ns,
    };
    answered.warn_if_slow(&node.limits, &node.counters);
    code
}

/// Reserves memory for the response, then calls the service.
async fn answer<S: Service, T: Time>(
    context: &Context<S, T>,
    method: Method,
    meta: &Metadata,
    id: u32,
    asked: &mut TimedRequest,
) -> Result<(Reply, Reservation), Status> {
    let (link, service) = (&context.link, &context.node.service);
    link.turn.begun();
    let message = Inbound::new(link.clone(), id).only().await?;
    // Start no work until the response has a reservation.
    let mut wanted = ReservationRequest {
        link,
        id,
        cost: service.cost(method, &message),
        is_read: service.is_read_only(method, &message),
        request: message.len(),
        answer: 0,
    };
    let mut room = wanted.find().await?;
    if method.waits() {
        link.keep_request(id, message.len())?;
    }
    context.node.counters.method(method).received.inc();
    asked.request = message.clone();
    asked.begun_ns = context.deadlines.now();
    let mut reply = service.unary(method, message, meta).await?;
    while !room.admits(reply.len()) {
        wanted.answer = reply.len();
        drop(reply);
        room.learn(wanted.answer);
        drop(room);
        room = wanted.find().await?;
        // Time spent waiting for the client to read does not count as server latency.
        asked.begun_ns = context.deadlines.now();
        reply = service.unary(method, asked.request.clone(), meta).await?;
    }
    if room.overflows(reply.len(), context.node.limits.queued_bytes_max) {
        room.learn(reply.len());
        let text =
            "grpc: request was executed, but its response was dropped: too many unread responses";
        return Err(Status::new(Code::ResourceExhausted, text));
    }
    Ok((reply, room))
}

/// Runs a streaming call. Streams can last forever, so a drain ends them and clients reconnect
/// elsewhere.
async fn streaming<S: Service, T: Time>(
    context: &Context<S, T>,
    method: Method,
    meta: &Metadata,
    id: u32,
) -> Code {
    let node = &context.node;
    context.link.turn.begun();
    let outbound = Outbound::new(context.link.clone(), id, STREAM_QUEUED_BYTES);
    let inbound = Inbound::new(context.link.clone(), id);
    let received = inbound.received();
    let begun_ns = context.deadlines.now();
    let result = {
        let work = node.service.stream(method, inbound, outbound.clone(), meta);
        context.work(id, meta, true, pin!(work)).await
    };
    outbound.finish(result.as_ref().copied());
    let counters = node.counters.method(method);
    counters.received.add(received.messages.get());
    counters.sent.add(outbound.messages());
    // The service decodes requests here, but in etcd that is part of receiving them.
    let is_undecodable = matches!(&result, Err(status) if status.message.starts_with(UNDECODABLE));
    if received.has_failed.get() || is_undecodable {
        counters.receive_failures.inc();
    }
    if outbound.has_failed() {
        counters.send_failures.inc();
    }
    if method.is_timed() {
        let took_ns = node.time.now_ns().saturating_sub(begun_ns);
        node.counters.took(method, result.is_ok(), took_ns);
    }
    result.err().map_or(Code::Ok, |status| status.code)
}

/// A completed request. Slow ones are logged with etcd's messages, so existing log filters match.
#[derive(Debug)]
struct Answered<'a> {
    method: Method,
    request: &'a Bytes,
    code: Code,
    peer: Option<SocketAddr>,
    took_ns: u64,
}

impl Answered<'_> {
    /// Logs a warning for each threshold that the request reached. A threshold of 0 is disabled.
    fn warn_if_slow(&self, limits: &Limits, counters: &Counters) {
        // A call that completes within one executor turn may measure as 0 ns.
        let took = Duration::from_nanos(self.took_ns.max(1));
        let is_over = |limit: Duration| !limit.is_zero() && took >= limit;
        if self.method.request_type().is_some() && is_over(limits.warning_apply) {
            counters.slow.inc();
            self.apply_took_long(took, limits.warning_apply);
        }
        if is_over(limits.warning_request) {
            self.request_stats(took);
        }
    }

    fn apply_took_long(&self, took: Duration, limit: Duration) {
        let prefix = match self.method {
            Method::KvRange => "read-only range ",
            _ => "",
        };
        tracing::warn!(
            took = ?took,
            "expected-duration" = ?limit,
            prefix,
            request = %content(self.method, self.request),
            response = self.code.label(),
            "apply request took too long"
        );
    }

    fn request_stats(&self, took: Duration) {
        let peer = self.peer.map(|peer| peer.to_string()).unwrap_or_default();
        let path = format!("/{}/{}", self.method.service(), self.method.name());
        tracing::warn!(
            "time spent" = ?took,
            remote = %peer,
            "response type" = %path,
            "request size" = self.request.len(),
            "request content" = %content(self.method, self.request),
            "response code" = self.code.label(),
            "request stats"
        );
    }
}

/// Summarizes a request for the log: keys and sizes, never values.
fn content(method: Method, request: &Bytes) -> String {
    let key = |key: &[u8]| format!("{:?}", String::from_utf8_lossy(key));
    let range = |request: &pb::RangeRequest| {
        format!(
            "key:{} range_end:{} limit:{} revision:{}",
            key(&request.key),
            key(&request.range_end),
            request.limit,
            request.revision
        )
    };
    let summary = match method {
        Method::KvRange => pb::RangeRequest::decode(&request[..]).map(|r| range(&r)),
        Method::KvPut => pb::PutRequest::decode(&request[..]).map(|put| {
            let (key, size) = (key(&put.key), put.value.len());
            format!("key:{key} value_size:{size} lease:{}", put.lease)
        }),
        Method::KvDeleteRange => pb::DeleteRangeRequest::decode(&request[..])
            .map(|r| format!("key:{} range_end:{}", key(&r.key), key(&r.range_end))),
        Method::KvTxn => pb::TxnRequest::decode(&request[..]).map(|txn| {
            let first = txn.compare.first().map(|compare| key(&compare.key));
            format!(
                "compares:{} first_key:{} success:{} failure:{}",
                txn.compare.len(),
                first.unwrap_or_default(),
                txn.success.len(),
                txn.failure.len()
            )
        }),
        Method::KvCompact => pb::CompactionRequest::decode(&request[..])
            .map(|r| format!("compaction revision:{}", r.revision)),
        Method::LeaseGrant => pb::LeaseGrantRequest::decode(&request[..])
            .map(|r| format!("lease_grant ttl:{} id:{:x}", r.ttl, r.id)),
        Method::LeaseRevoke => pb::LeaseRevokeRequest::decode(&request[..])
            .map(|r| format!("lease_revoke id:{:x}", r.id)),
        _ => return method.name().to_owned(),
    };
    summary.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logged_request_omits_values() {
        let put = pb::PutRequest {
            key: "a\"b".into(),
            value: "secret".into(),
            ..Default::default()
        };
        let summary = content(Method::KvPut, &put.encode_to_vec().into());
        assert_eq!(summary, r#"key:"a\"b" value_size:6 lease:0"#);
        let txn = pb::TxnRequest {
            compare: vec![pb::Compare {
                key: "k".into(),
                ..Default::default()
            }],
            ..Default::default()
        };
        let summary = content(Method::KvTxn, &txn.encode_to_vec().into());
        assert_eq!(summary, "compares:1 first_key:\"k\" success:0 failure:0");
        assert_eq!(content(Method::KvPut, &Bytes::from_static(b"\xff")), "");
        let grant = pb::LeaseGrantRequest { ttl: 5, id: 0xab };
        let summary = content(Method::LeaseGrant, &grant.encode_to_vec().into());
        assert_eq!(summary, "lease_grant ttl:5 id:ab");
        assert_eq!(content(Method::Alarm, &Bytes::new()), "Alarm");
    }

    #[test]
    fn slow_request_threshold_and_zero_disables() {
        let counters = Counters::default();
        let mut limits = Limits::default();
        let mut answered = Answered {
            method: Method::KvPut,
            request: &Bytes::new(),
            code: Code::Ok,
            peer: None,
            took_ns: 99_999_999,
        };
        answered.warn_if_slow(&limits, &counters);
        assert_eq!(counters.slow.get(), 0);
        answered.took_ns = 100_000_000;
        answered.warn_if_slow(&limits, &counters);
        assert_eq!(counters.slow.get(), 1);
        limits.warning_apply = Duration::ZERO;
        answered.warn_if_slow(&limits, &counters);
        assert_eq!(counters.slow.get(), 1);
    }
}
