//! The LeaseKeepAlive stream. The renewals that have arrived together are one call to the leader,
//! under one confirmation. Such batches overlap, and the responses keep the order of the requests.

use std::future::poll_fn;
use std::task::{Context, Poll};

use bytes::Bytes;
use engine::env::turn;
use engine::error::Error;
use engine::node::options::LoadMax;
use futures::StreamExt;
use futures::stream::{self, FuturesOrdered};
use prost::Message;
use proto::etcdserverpb as pb;

use super::{Api, decode};
use crate::grpc::{Code, Inbound, Metadata, Method, Outbound, Reply, Status};

/// A batch takes at most 11 KiB, so it can travel with the heartbeats.
const BATCH_RENEWALS_MAX: usize = 1024;

/// A stream is not read while this many renewals, or batches, are unanswered.
const STREAM_RENEWALS_MAX: usize = 16 * BATCH_RENEWALS_MAX;
const STREAM_BATCHES_MAX: usize = 256;

/// With this many batches in flight on a core, each stream has only one at a time.
pub(super) const CORE_BATCHES_MAX: LoadMax = LoadMax {
    requests: 1024,
    bytes: usize::MAX,
};

/// Calls in flight for a batch that has to be renewed lease by lease.
const SINGLES_MAX: usize = 64;

/// `LeaseKeepAliveRequest` with its field repeated. For one lease the two are the same.
#[derive(Message)]
struct Renewals {
    #[prost(int64, repeated, packed = "false", tag = "1")]
    ids: Vec<i64>,
}

/// The same for `LeaseKeepAliveResponse`, which omits a zero.
#[derive(Message)]
struct Renewed {
    #[prost(message, optional, tag = "1")]
    header: Option<pb::ResponseHeader>,
    #[prost(int64, repeated, packed = "false", tag = "2")]
    ids: Vec<i64>,
    #[prost(int64, repeated, packed = "false", tag = "3")]
    ttls: Vec<i64>,
}

/// The requests of one stream.
struct Requests {
    inbound: Inbound,
    unanswered: usize,
    /// How the stream ends once those are answered.
    end: Option<Result<(), Status>>,
}

impl Requests {
    /// The leases of the requests that have arrived, if there are any and the stream has room.
    fn take_batch(&mut self, cx: &mut Context<'_>) -> Option<Vec<i64>> {
        let room = BATCH_RENEWALS_MAX.min(STREAM_RENEWALS_MAX - self.unanswered);
        let mut ids = Vec::new();
        while self.end.is_none()
            && ids.len() < room
            && let Poll::Ready(next) = self.inbound.poll_next(cx)
        {
            match next.and_then(|message| message.map(decode).transpose()) {
                Ok(Some(pb::LeaseKeepAliveRequest { id })) => ids.push(id),
                end => self.end = Some(end.map(drop)),
            }
        }
        self.unanswered += ids.len();
        (!ids.is_empty()).then_some(ids)
    }
}

/// Serves a stream. A lease that does not exist gets a TTL of 0.
pub(super) async fn serve(
    api: &Api,
    inbound: Inbound,
    outbound: Outbound,
    meta: &Metadata,
) -> Result<(), Status> {
    let mut requests = Requests {
        inbound,
        unanswered: 0,
        end: None,
    };
    let mut batches = FuturesOrdered::new();
    loop {
        let next = poll_fn(|cx| {
            while let counted = api.renewal_batches.hold(Some(0)).ok()
                && (batches.is_empty() || counted.is_some() && batches.len() < STREAM_BATCHES_MAX)
                && let Some(ids) = requests.take_batch(cx)
            {
                batches.push_back(async move { (renew_batch(api, ids, meta).await, counted) });
                if requests.unanswered >= BATCH_RENEWALS_MAX && turn::is_over() {
                    cx.waker().wake_by_ref();
                    break;
                }
            }
            match batches.poll_next_unpin(cx) {
                Poll::Ready(None) if requests.end.is_none() => Poll::Pending,
                next => next,
            }
        });
        let Some((answers, _)) = next.await else {
            return requests.end.unwrap_or(Ok(()));
        };
        for answer in answers {
            let Renewed { header, ids, ttls } = answer?;
            for (id, ttl) in ids.into_iter().zip(ttls) {
                let response = pb::LeaseKeepAliveResponse { header, id, ttl };
                outbound.send(Reply::encode(&response)).await?;
                requests.unanswered -= 1;
            }
        }
        if requests.unanswered >= BATCH_RENEWALS_MAX {
            turn::pace().await;
        }
    }
}

/// The answers for `ids` in order, up to the first error.
async fn renew_batch(api: &Api, ids: Vec<i64>, meta: &Metadata) -> Vec<Result<Renewed, Status>> {
    // The leader need not encode a call to itself.
    if api.core.context().order.is_open() {
        match renew_here(api, &ids, meta).await {
            Ok((header, ttls)) => return vec![Ok(Renewed { header, ids, ttls })],
            Err(Error::NoLeader | Error::Auth(_)) => {}
            Err(error) => return vec![Err(error.into())],
        }
    }
    Box::pin(ask_for_batch(api, ids, meta)).await
}

async fn ask_for_batch(api: &Api, ids: Vec<i64>, meta: &Metadata) -> Vec<Result<Renewed, Status>> {
    match ask(api, ids.clone(), meta).await {
        // The leases before the forbidden one are still renewed.
        Err(status) if status.code == Code::PermissionDenied && ids.len() > 1 => {}
        answer => return vec![answer],
    }
    let singles = stream::iter(ids).map(|id| ask(api, vec![id], meta));
    let (mut singles, mut answers) = (singles.buffered(SINGLES_MAX), Vec::new());
    while answers.last().is_none_or(Result::is_ok)
        && let Some(answer) = singles.next().await
    {
        answers.push(answer);
    }
    answers
}

async fn ask(api: &Api, ids: Vec<i64>, meta: &Metadata) -> Result<Renewed, Status> {
    let request = Renewals { ids };
    let message = request.encode_to_vec().into();
    let reply = api.route(Method::LeaseKeepAlive, message, meta).await?;
    let broken = |error| Error::Internal(format!("cannot decode the leader's response: {error}"));
    let Renewed { header, ttls, .. } = Renewed::decode(reply.message()).map_err(broken)?;
    let (ids, ttls) = (request.ids, or_zero(ttls));
    Ok(Renewed { header, ids, ttls })
}

/// Runs a batch on the leader.
pub(super) async fn renew(api: &Api, message: Bytes, meta: &Metadata) -> Result<Reply, Status> {
    let ids = or_zero(decode::<Renewals>(message)?.ids);
    if ids.len() > BATCH_RENEWALS_MAX {
        return Err(Error::RequestTooLarge.into());
    }
    let (header, ttls) = renew_here(api, &ids, meta).await?;
    Ok(Reply::encode(&Renewed { header, ids, ttls }))
}

async fn renew_here(
    api: &Api,
    ids: &[i64],
    meta: &Metadata,
) -> Result<(Option<pb::ResponseHeader>, Vec<i64>), Error> {
    let store = api.store(meta).await?;
    let (revision, ttls) = store.lease_keep_alive(ids, meta.vouch()).await?;
    Ok((api.pb_header(revision), ttls))
}

fn or_zero(values: Vec<i64>) -> Vec<i64> {
    if values.is_empty() { vec![0] } else { values }
}
