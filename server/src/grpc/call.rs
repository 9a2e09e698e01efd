//! One call from its headers to its status. `conn` runs one of these futures per open call.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Poll, ready};

use bytes::Bytes;
use engine::env::activity::Activity;
use engine::env::prefetch::prefetched;
use engine::env::task::boxed;
use engine::env::turn;
use engine::request::budget::Caller;
use engine::request::meter::Reserved;
use futures::TryFutureExt;
use runtime::seam::Time;

use super::answered::Answered;
use super::context::{Context, Deadline};
use super::http_proxy;
use super::message::Reply;
use super::metadata::{Metadata, is_grpc_refusal};
use super::method::{Kind, Method};
use super::phases::{Phases, WritePhase};
use super::receiving::Head;
use super::service::Service;
use super::status::{Code, Status, UNDECODABLE};
use super::stream::{self, Inbound, Outbound};
use super::transport::Gone;
use super::writes::{self, Queued, unless_refused};
use crate::admission::account::{Class, Need};
use crate::admission::limits::SMALL_BYTES_MAX;
use crate::admission::{CallKind, Returns};
use crate::metrics::grpc::Begun;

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
    context.identify(&mut meta);
    let begun = context.count(method, &meta);
    let code = match method.kind() {
        Kind::Unary => {
            let (mut request, phases) = (Request::default(), Phases::new(context.deadlines.now()));
            unary(&context, method, &meta, id, (&mut request, &phases)).await
        }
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
    /// Adds what the connection knows of the caller.
    pub(super) fn identify(&self, meta: &mut Metadata) {
        meta.from = self.client.address;
        meta.certified.clone_from(&self.client.certified);
    }

    /// Counts a call that begins.
    pub(super) fn count(&self, method: Method, meta: &Metadata) -> Begun<'_> {
        let counters = &self.node.counters;
        counters.called_by(meta.client_api_version.as_deref(), method.kind());
        counters.begin(method)
    }

    pub(super) fn check_deadline(&self, meta: &Metadata) -> Result<(), Status> {
        match meta.deadline_ns {
            Some(end_ns) if end_ns <= self.deadlines.now() => Err(deadline_exceeded()),
            _ => Ok(()),
        }
    }

    /// Runs one poll of the call `id`, as which the engine then asks for memory.
    pub(super) fn as_call<R>(&self, id: u32, poll: impl FnOnce() -> R) -> R {
        let caller = Caller::new(self.link.account.clone(), id);
        self.connection.enter(|| caller.enter(poll))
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
            ready!(self.link.turn.poll_left(cx));
            if let Poll::Ready(result) = self.as_call(id, || work.as_mut().poll(cx)) {
                return Poll::Ready(result);
            }
            if self.link.poll_gone(id, cx).is_ready() {
                return Poll::Ready(Err(Gone.into()));
            }
            if is_open_ended && let Some(status) = self.link.failure_of_holder(id) {
                return Poll::Ready(Err(status));
            }
            if let Some(Poll::Ready(())) = drain.as_ref().map(|it| it.poll(cx)) {
                return Poll::Ready(Err(engine::error::Error::Stopped.into()));
            }
            deadline.poll(cx).map(|()| Err(deadline_exceeded()))
        })
        .await
    }
}

fn deadline_exceeded() -> Status {
    Status::new(Code::DeadlineExceeded, "context deadline exceeded")
}

const DROPPED: &str =
    "grpc: request was executed, but its response was dropped: too many unread responses";

#[derive(Default)]
pub(super) struct Request {
    pub message: Bytes,
    pub kind: CallKind,
}

impl Request {
    pub fn new(message: Bytes) -> Self {
        let kind = CallKind::default();
        Self { message, kind }
    }
}

/// The `request` has its message already if the call [is confirmed](Metadata::is_confirmed).
pub(super) async fn unary<S: Service, T: Time>(
    context: &Context<S, T>,
    method: Method,
    meta: &Metadata,
    id: u32,
    call: (&mut Request, &Phases),
) -> Code {
    let answered = {
        let phases = call.1;
        let mut answer = pin!(answer(context, method, meta, id, call.0, phases));
        let answered = {
            let mut answer = answer.as_mut();
            let timed = pin!(poll_fn(move |cx| {
                turn::name_call(method.name());
                let polled = phases.poll(context.deadlines.now(), || answer.as_mut().poll(cx));
                match phases.write.get() {
                    WritePhase::Stalled => Poll::Ready(Err(context.node.service.timed_out(method))),
                    WritePhase::Outside | WritePhase::Running => polled,
                }
            }));
            context.work(id, meta, method.waits(), timed).await
        };
        match answered {
            Err(status) if phases.is_writing() => {
                Err(boxed(|| writes::outlast(context, id, status, phases, answer)).await)
            }
            answered => answered,
        }
    };
    let (now_ns, request) = (|| context.node.time.now_ns(), (&*call.0, call.1));
    let code = respond(context, (method, meta, id), request, answered, now_ns);
    context.link.turn.look();
    code
}

/// Sends the response or the error of a unary call, and accounts for the call.
pub(super) fn respond<S: Service, T>(
    context: &Context<S, T>,
    (method, meta, id): (Method, &Metadata, u32),
    (request, phases): (&Request, &Phases),
    answered: Result<(Reply, Option<Reserved>), Status>,
    now_ns: impl FnOnce() -> u64,
) -> Code {
    let (node, link) = (&context.node, &context.link);
    let checked = answered.and_then(|(reply, promise)| {
        reply.check()?;
        let account = &link.account;
        match account.end(id, request.kind.returns, promise, reply.len()) {
            Ok(meter) => Ok((reply, meter)),
            Err(refusal) if request.kind.is_read => Err(refusal.into()),
            Err(_) => Err(Status::new(Code::ResourceExhausted, DROPPED)),
        }
    });
    let (code, response_bytes) = match checked {
        Ok((reply, meter)) => {
            let bytes = reply.len();
            turn::enter(Activity::of_read(bytes), || {
                stream::answer(link, id, reply, meter);
            });
            if bytes > SMALL_BYTES_MAX {
                // The next response of this turn must see it.
                (node.admission.responses).count(&link.account.unread, context.deadlines.now());
            }
            node.counters.method(method).sent.inc();
            (Code::Ok, bytes)
        }
        Err(status) => {
            link.refuse(id, 200, &status);
            (status.code, 0)
        }
    };
    let answered = Answered {
        method,
        meta,
        request: &request.message,
        is_read: request.kind.is_read,
        code,
        response_bytes,
        phases,
        now_ns: now_ns(),
    };
    answered.record(node);
    code
}

/// Receives the request, waits until it may begin, and calls the service. Also returns what the
/// response was promised.
async fn answer<S: Service, T: Time>(
    context: &Context<S, T>,
    method: Method,
    meta: &Metadata,
    id: u32,
    request: &mut Request,
    phases: &Phases,
) -> Result<(Reply, Option<Reserved>), Status> {
    // A variable that outlives two waits would take room in every call's future.
    context.link.turn.begun();
    if !meta.is_confirmed {
        request.message = stream::only(|cx| context.link.poll_message(id, cx)).await?;
    }
    request.kind = context.node.service.classify(method, &request.message);
    let need = match request.kind.returns {
        Returns::Nothing | Returns::Found => Need::Room(Class::Small),
        Returns::Values | Returns::Ranges => Need::Promise,
    };
    if !context.link.account.is_met(need, id) {
        let room = || context.link.account.wait(need, id, request.message.len());
        boxed(|| unless_refused(&context.node.service, meta, room().err_into())).await?;
        // The room may be that of the responses which a closed connection has dropped.
        context.link.h2.borrow_mut().stream(id).ok_or(Gone)?;
    }
    let promise = context.link.account.promise(request.kind.returns);
    if method.waits() || method.hashes_password() {
        context.link.keep_request(id, request.message.len())?;
    }
    context.node.counters.method(method).received.inc();
    if !meta.is_confirmed {
        phases.restart(context.deadlines.now());
    }
    context.check_deadline(meta)?;
    let mut ticket = (request.kind.write_operations)
        .map(|it| writes::enter(context, meta, request.message.len(), it));
    let mut queued = None;
    if let Some((ticket, _)) = ticket.as_mut().filter(|it| it.0.is_queued()) {
        let call = (id, method, meta);
        let wait = prefetched(|| Queued::wait(context, call, request.message.len(), ticket));
        queued = Some(wait.await?);
    }
    if request.kind.write_operations > Some(0) {
        // The usual number of polls between two looks would take milliseconds of such transactions.
        context.link.turn.look();
    }
    let mut answer = pin!((context.node.service).unary(method, request.message.clone(), meta));
    if ticket.is_some() {
        phases.write.set(WritePhase::Running);
    }
    let answer = poll_fn(move |cx| {
        let polled = answer.as_mut().poll(cx);
        if polled.is_pending() && queued.take_if(|it| it.poll_stall(cx).is_ready()).is_some() {
            phases.write.set(WritePhase::Stalled);
        }
        polled
    })
    .await;
    phases.write.set(WritePhase::Outside);
    if let Some((ticket, _)) = ticket {
        let now_ns = context.deadlines.now();
        ticket.end(answer.is_ok(), now_ns, &context.node.service);
    }
    Ok((answer?, promise))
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
    let class = match method {
        Method::KvRangeStream => Class::Large,
        _ => Class::Streamed,
    };
    let outbound = Outbound::new(context.link.clone(), id, class);
    let inbound = Inbound::new(context.link.clone(), id);
    let received = inbound.received.clone();
    let begun_ns = context.deadlines.now();
    let result = {
        let mut stream = pin!(node.service.stream(method, inbound, outbound.clone(), meta));
        let work = poll_fn(|cx| {
            turn::name_call(method.name());
            stream.as_mut().poll(cx)
        });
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
