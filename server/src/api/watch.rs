//! The Watch service. Relays a stream between a client and the engine's watch hub, with
//! backpressure. The hub decides what is sent and when.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::{Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use engine::auth::PermissionKind::Read;
use engine::env::activity::Activity;
use engine::env::turn;
use engine::error::{AuthError, Error};
use engine::keys::KeyRange;
use engine::limits::STEP_BYTES;
use engine::node::frontend::watches::WatchStream;
use engine::watch::{CreateRequest, Kind, Response};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;

use super::long_caller::LongCaller;
use super::{Api, convert, decode};
use crate::grpc::{Inbound, Metadata, Outbound, Status, wire};

/// The watch hub's interface, as a trait so that tests can fake it.
trait Feed {
    fn create(&self, request: &CreateRequest) -> impl Future<Output = Result<(), Error>>;
    fn cancel(&self, watch_id: i64);
    fn progress(&self);
    fn next(&self) -> impl Future<Output = Vec<Response>>;
    /// Does in steps what would make the sending of a large `response` take long.
    fn prepare(&self, _response: &Response) -> impl Future<Output = ()> {
        std::future::ready(())
    }
    /// Notes how long it took to encode and queue `responses`.
    fn sent(&self, _responses: &[Response], _took: Duration) {}
    /// Notes that no further request has arrived.
    fn burst_ended(&self) {}
}

/// A hub stream that enforces one caller's permissions.
struct Permitted<'a> {
    api: &'a Api,
    meta: &'a Metadata,
    outbound: &'a Outbound,
    stream: WatchStream,
    /// A denial first catches up with the leader, but only once in a burst of requests.
    has_denied: Cell<bool>,
    caller: LongCaller,
    /// The version of the users and roles that all watchers and queued events were checked by.
    checked: Cell<u64>,
}

impl Permitted<'_> {
    /// As in etcd, the caller is authenticated and authorized again for each new watcher.
    async fn check(&self, request: &CreateRequest) -> Result<(), Error> {
        let store = self.api.store(self.meta).await?;
        if self.has_denied.get() {
            store.check_read_locally(&request.range)?;
        } else {
            let checked = store.check_watch(&request.range).await;
            self.has_denied.set(checked.is_err());
            checked?;
        }
        self.caller.store(self.api, self.meta).map(drop)
    }

    /// Takes from the stream what a change of users or roles has forbidden. A member applies such a
    /// change before any later revision settles, so whatever is queued on return may be sent.
    fn follow_accounts(&self) {
        let published = self.api.core.context().guard.published();
        // A withdrawal queues further events, which may follow yet another change.
        while let version = published.version()
            && self.checked.replace(version) != version
        {
            let store = self.caller.store(self.api, self.meta);
            let permit = store.and_then(|it| it.check_authenticated().map(|()| it.permit()));
            match permit {
                Ok(permit) if permit.check_admin().is_ok() => {}
                Ok(permit) => {
                    let may_read = |range: &KeyRange| permit.check(Read, range).is_ok();
                    (self.stream).withdraw(may_read, &reason(AuthError::Denied.into()));
                }
                Err(refusal) => self.stream.withdraw(|_| false, &reason(refusal)),
            }
        }
    }
}

impl Feed for Permitted<'_> {
    async fn create(&self, request: &CreateRequest) -> Result<(), Error> {
        // The error for a negative start revision takes precedence.
        if request.start_revision >= 0
            && let Err(refusal) = self.check(request).await
        {
            let Error::Auth(_) = refusal else {
                return Err(refusal);
            };
            self.stream.refuse(reason(refusal));
            return Ok(());
        }
        self.stream.create(request).await
    }

    fn cancel(&self, watch_id: i64) {
        self.stream.cancel(watch_id);
    }

    fn progress(&self) {
        self.stream.progress();
    }

    fn burst_ended(&self) {
        self.has_denied.set(false);
    }

    async fn next(&self) -> Vec<Response> {
        let bytes_max = || self.outbound.message_bytes_max();
        let mut responses = pin!(self.stream.next_within(bytes_max));
        poll_fn(|cx| {
            self.follow_accounts();
            responses.as_mut().poll(cx)
        })
        .await
    }

    async fn prepare(&self, response: &Response) {
        let _unread = self.outbound.count_ahead(response.wire_bytes());
        let only = match response.has_revisions() {
            true => Some(self.api.event_encoder.lock().await),
            // A watcher that keeps up does not wait for bulk work.
            false => self.api.event_encoder.try_lock(),
        };
        if only.is_some() {
            turn::scope(activity_of(response), wire::encode_ahead(response)).await;
        }
    }

    fn sent(&self, responses: &[Response], took: Duration) {
        let (Some(metrics), Some(first)) = (&self.api.metrics, responses.first()) else {
            return;
        };
        match responses.iter().map(Response::event_count).sum::<usize>() {
            0 if matches!(first.kind, Kind::Progress) => metrics.watch_progress.observe(took),
            0 => metrics.watch_control.observe(took),
            events => {
                metrics.watch_events.observe(took);
                metrics.watch_event.observe(took / events as u32);
            }
        }
    }
}

impl Api {
    pub(super) async fn watch(
        &self,
        inbound: Inbound,
        outbound: Outbound,
        meta: &Metadata,
    ) -> Result<(), Status> {
        let feed = Permitted {
            api: self,
            meta,
            outbound: &outbound,
            stream: self.core.watches.open(outbound.connection()),
            has_denied: Cell::new(false),
            caller: LongCaller::default(),
            checked: Cell::new(self.core.context().guard.published().version()),
        };
        let send = |response: &Response| {
            let header = self.header(response.header_revision);
            outbound.send_now(wire::watch(header, response))
        };
        carry(&feed, inbound, &outbound, send).await
    }
}

/// The `cancel_reason` for a `refusal`, formatted like a grpc-go error.
fn reason(refusal: Error) -> String {
    let Status { code, message, .. } = refusal.into();
    format!("rpc error: code = {} desc = {message}", code.label())
}

/// What encoding and sending a `large` response counts as.
fn activity_of(large: &Response) -> Activity {
    // Only a watcher that is behind gets several revisions in one response.
    match large.has_revisions() {
        true => Activity::Events,
        false => Activity::Request,
    }
}

/// Requests that one stream may process before it yields.
const TURN_REQUESTS: usize = 64;

enum Next {
    Output(Vec<Response>),
    Input(Result<Option<Bytes>, Status>),
}

/// Relays requests and responses until the call is cancelled. As in etcd, a client that has
/// half-closed the stream still gets responses.
///
/// While the client is not reading, responses stay in the hub's bounded queues. No requests are
/// read either, because each would queue another response. A request is read only after the
/// responses to earlier ones have been sent.
async fn carry(
    feed: &impl Feed,
    mut inbound: Inbound,
    outbound: &Outbound,
    send: impl Fn(&Response) -> Result<(), crate::grpc::stream::Gone>,
) -> Result<(), Status> {
    let mut output = pin!(feed.next());
    let mut is_heard = true;
    let mut taken = 0;
    loop {
        let next = poll_fn(|cx| {
            ready!(outbound.poll_room(cx));
            if let Poll::Ready(responses) = output.as_mut().poll(cx) {
                return Poll::Ready(Next::Output(responses));
            }
            if !is_heard {
                return Poll::Pending;
            }
            if taken == TURN_REQUESTS {
                taken = 0;
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            taken += 1;
            let input = inbound.poll_next(cx);
            if input.is_pending() {
                feed.burst_ended();
            }
            input.map(Next::Input)
        });
        match next.await {
            Next::Output(responses) => {
                output.set(feed.next());
                let began = Instant::now();
                // Only the last can be large.
                let large = responses.last().filter(|it| it.wire_bytes() > STEP_BYTES);
                if let Some(large) = large {
                    Box::pin(feed.prepare(large)).await;
                }
                let activity = large.map_or(Activity::Request, activity_of);
                turn::enter(activity, || responses.iter().try_for_each(&send))?;
                feed.sent(&responses, began.elapsed());
                if responses.len() > 1 {
                    turn::pace().await;
                }
            }
            Next::Input(message) => match message? {
                Some(message) => request(feed, message).await?,
                None => is_heard = false,
            },
        }
    }
}

async fn request(feed: &impl Feed, message: Bytes) -> Result<(), Status> {
    let request: pb::WatchRequest = decode(message)?;
    match request.request_union {
        Some(RequestUnion::CreateRequest(request)) => {
            feed.create(&convert::watch_create(request)).await?;
        }
        Some(RequestUnion::CancelRequest(request)) => feed.cancel(request.watch_id),
        Some(RequestUnion::ProgressRequest(_)) => feed.progress(),
        // As in etcd, an empty request is ignored.
        None => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests;
