//! Takes a unary write through the member's window of writes.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context as TaskContext, Poll, ready};

use engine::env::turn;
use engine::request::wait::Wait;
use futures::future::{Either, select};
use runtime::seam::{Time, ns};

use super::context::{Context, Deadline};
use super::phases::Phases;
use super::service::Service;
use super::transport::Gone;
use super::{Metadata, Method, Status};
use crate::admission::write_queue::Ticket;

/// Enters a write of `bytes`, with so many `operations` beyond the one of a put. Unless it
/// overdraws the window, its connection steps back until the second result is dropped.
pub(super) fn enter<'a, S: Service, T>(
    context: &'a Context<S, T>,
    meta: &Metadata,
    bytes: usize,
    operations: u32,
) -> (Ticket<'a>, Option<Rc<()>>) {
    let node = &context.node;
    let base_latency_ns = || node.service.base_latency_ns();
    let weight = (node.limits).write_weight(bytes, operations as usize, base_latency_ns);
    let allowed_ns = u64::from(meta.timeout_ms) * 1_000_000;
    let deadline = (meta.deadline_ns).map(|end_ns| end_ns - allowed_ns..end_ns);
    let size = (weight, context.link.intake.held.open_calls());
    let times = (context.deadlines.now(), deadline);
    let ticket = (node.admission.writes).enter(context.connection, size, times, &node.service);
    let in_window = (!ticket.is_overdrawing()).then(|| {
        turn::step_back();
        context.window_writes.clone()
    });
    (ticket, in_window)
}

/// A write that has had to queue, from then until its end.
pub(super) struct Queued<'a, S, T> {
    context: &'a Context<S, T>,
    /// When it times out, unless another write succeeds before.
    stall: Deadline<'a>,
}

impl<'a, S: Service, T: Time> Queued<'a, S, T> {
    /// Waits for the turn of the call `id`, whose request has `bytes`.
    pub async fn wait(
        context: &'a Context<S, T>,
        (id, method, meta): (u32, Method, &Metadata),
        bytes: usize,
        ticket: &mut Ticket<'_>,
    ) -> Result<Box<Self>, Status> {
        let (node, deadlines) = (&context.node, &context.deadlines);
        let _held = node.admission.writes.hold(bytes)?;
        let _weight = context.waiting_writes.reserve(ticket.bytes);
        let _waiting = Wait::WriteQueue.begin();
        let end_ns = deadlines
            .now()
            .checked_add(ns(node.service.write_timeout()));
        let stall = Deadline::new(deadlines, end_ns);
        let mut queued = Box::new(Self { context, stall });
        let turn = poll_fn(|cx| {
            if context.link.poll_gone(id, cx).is_ready() {
                return Poll::Ready(Err(Gone.into()));
            }
            context.check_deadline(meta)?;
            if ticket.poll_begin(deadlines.now(), cx).is_ready() {
                return Poll::Ready(Ok(()));
            }
            (queued.poll_stall(cx)).map(|()| Err(node.service.timed_out(method)))
        });
        unless_refused(&node.service, meta, turn).await?;
        Ok(queued)
    }

    /// Ready once no write of the member has succeeded for a request's timeout. This one then times
    /// out, as it would have without its wait.
    pub fn poll_stall(&mut self, cx: &mut TaskContext<'_>) -> Poll<()> {
        let (node, deadlines) = (&self.context.node, &self.context.deadlines);
        loop {
            ready!(self.stall.poll(cx));
            let end_ns = node.admission.writes.succeeded_at_ns() + ns(node.service.write_timeout());
            if end_ns <= deadlines.now() {
                return Poll::Ready(());
            }
            self.stall = Deadline::new(deadlines, Some(end_ns));
        }
    }
}

/// Fails the call `id` with `status`, and then waits for its `write`, which the cluster still has
/// to commit. So the write keeps its room for as long as it runs. Returns the `status`.
pub(super) async fn outlast<S, T: Time>(
    context: &Context<S, T>,
    id: u32,
    status: Status,
    phases: &Phases,
    mut write: Pin<&mut impl Future>,
) -> Status {
    context.link.refuse(id, 200, &status);
    poll_fn(|cx| {
        ready!(context.link.turn.poll_left(cx));
        let poll = || phases.poll(context.deadlines.now(), || write.as_mut().poll(cx));
        match context.as_call(id, poll).is_pending() && phases.is_writing() {
            true => Poll::Pending,
            false => Poll::Ready(()),
        }
    })
    .await;
    status
}

/// Ends a `wait` early if the call would be refused after it anyway.
pub(super) async fn unless_refused<R>(
    service: &impl Service,
    meta: &Metadata,
    wait: impl Future<Output = Result<R, Status>>,
) -> Result<R, Status> {
    match select(pin!(wait), pin!(service.refusal(meta))).await {
        Either::Left((waited, _)) => waited,
        Either::Right((refusal, _)) => Err(refusal),
    }
}
