//! Takes a unary write through the member's window of writes.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Poll, ready};

use bytes::Bytes;
use engine::env::turn;
use engine::request::wait::Wait;
use futures::future::{Either, select};
use runtime::seam::{Time, ns};

use super::context::{Context, Deadline};
use super::service::Service;
use super::transport::Gone;
use super::{Metadata, Method, Reply, Status};
use crate::admission::write_queue::Ticket;

/// One call that writes.
pub(super) struct Write<'a, S, T> {
    pub context: &'a Context<S, T>,
    pub id: u32,
    pub method: Method,
    pub meta: &'a Metadata,
    pub message: &'a Bytes,
}

impl<'a, S: Service, T: Time> Write<'a, S, T> {
    /// `operations` are those beyond the one of a put.
    pub fn enter(&self, operations: u32) -> Ticket<'a> {
        let (context, node) = (self.context, &self.context.node);
        let base_latency_ns = || node.service.base_latency_ns();
        let bytes =
            (node.limits).write_weight(self.message.len(), operations as usize, base_latency_ns);
        let allowed_ns = u64::from(self.meta.timeout_ms) * 1_000_000;
        let deadline = (self.meta.deadline_ns).map(|end_ns| end_ns - allowed_ns..end_ns);
        let times = (context.deadlines.now(), deadline);
        let size = (bytes, context.link.intake.held.open_calls());
        (node.admission.writes).enter(context.connection, size, times, &node.service)
    }

    /// Runs a write that has to wait for its turn. If no write of the member succeeds for a
    /// request's timeout, it times out as it would have without the wait.
    pub async fn run_queued(self, ticket: Ticket<'_>) -> Result<Reply, Status> {
        let (context, node) = (self.context, &self.context.node);
        let (deadlines, timeout_ns) = (&context.deadlines, ns(node.service.write_timeout()));
        let after = |ns: u64| Deadline::new(deadlines, ns.checked_add(timeout_ns));
        let (mut since_ns, mut stall) = (deadlines.now(), after(deadlines.now()));
        let mut write = pin!(self.wait_and_run(ticket));
        poll_fn(|cx| {
            turn::step_back();
            if let Poll::Ready(answer) = write.as_mut().poll(cx) {
                return Poll::Ready(answer);
            }
            loop {
                ready!(stall.poll(cx));
                let succeeded_at_ns = node.admission.writes.succeeded_at_ns();
                if succeeded_at_ns <= since_ns {
                    return Poll::Ready(Err(node.service.timed_out(self.method)));
                }
                (since_ns, stall) = (succeeded_at_ns, after(succeeded_at_ns));
            }
        })
        .await
    }

    async fn wait_and_run(&self, mut ticket: Ticket<'_>) -> Result<Reply, Status> {
        let (context, service) = (self.context, &self.context.node.service);
        {
            let _held = context.node.admission.writes.hold(self.message.len())?;
            let _weight = context.waiting_writes.reserve(ticket.bytes);
            let _waiting = Wait::WriteQueue.begin();
            let turn = poll_fn(|cx| {
                if context.link.poll_gone(self.id, cx).is_ready() {
                    return Poll::Ready(Err(Gone.into()));
                }
                context.check_deadline(self.meta)?;
                ticket.poll_begin(context.deadlines.now(), cx).map(Ok)
            });
            unless_refused(service, self.meta, turn).await?;
        }
        let answer = service.unary(self.method, self.message.clone(), self.meta);
        let answer = answer.await;
        ticket.end(answer.is_ok(), context.deadlines.now(), service);
        answer
    }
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
