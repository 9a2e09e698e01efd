//! Admission control for long reads. Limits how many run on the node at once and interleaves them
//! on each core, so that a short request waits for at most one step of heavy work.
//!
//! A shard classifies a read as heavy before reading values, from index counts or after one step.
//! The caller then acquires a permit from core 0, which enforces the node's budget, and retries.
//! The work runs in its own task that holds the permit, so canceled callers cannot leave work
//! running outside the budget.

use std::rc::Rc;

use futures::channel::oneshot;

use crate::env::Env;
use crate::error::Error;
use crate::ids::CoreId;
use crate::limits::HEAVY_WAITING_MAX;
use crate::node::core::Core;
use crate::node::core::context::CoreContext;
use crate::node::message::{Ask, BeginHeavy, EndHeavy, Message, Reply, Request, Responder};

impl CoreContext {
    /// Grants a permit for `cost` bytes, or queues the request until it fits. Core 0 only.
    pub(crate) fn heavy_begin(&self, cost: u64, responder: Responder) {
        let heavy = &self.heavy;
        let mut waiting = heavy.waiting.borrow_mut();
        if waiting.is_empty() && heavy.admits(cost, self.cores) {
            heavy.begin(cost);
            self.respond(responder, Ok(().erase()));
        } else if waiting.len() < HEAVY_WAITING_MAX {
            waiting.push_back((cost, responder));
        } else {
            self.respond(responder, Err(Error::TooManyRequests));
        }
    }

    /// Releases a permit of `cost` bytes and admits queued requests. Core 0 only.
    pub(crate) fn heavy_end(&self, cost: u64) {
        let heavy = &self.heavy;
        heavy.running.set(heavy.running.get().saturating_sub(1));
        heavy.bytes.set(heavy.bytes.get().saturating_sub(cost));
        loop {
            let next = {
                let mut waiting = heavy.waiting.borrow_mut();
                match waiting.front() {
                    Some((cost, _)) if heavy.admits(*cost, self.cores) => waiting.pop_front(),
                    _ => return,
                }
            };
            if let Some((cost, responder)) = next {
                heavy.begin(cost);
                self.respond(responder, Ok(().erase()));
            }
        }
    }
}

/// A permit for heavy work, released on drop.
struct Permit {
    context: Rc<CoreContext>,
    cost: u64,
}

impl Drop for Permit {
    fn drop(&mut self) {
        // Bypass `ask`: it can reject the request, which would leak the permit.
        let message = Message::Ask {
            from: self.context.core,
            token: usize::MAX,
            ask: Ask::Node(EndHeavy(self.cost).erase()),
        };
        self.context.send(CoreId(0), message);
    }
}

impl<E: Env> Core<E> {
    /// Runs `work` under a permit for `cost` bytes. `request_bytes` is the memory the request holds
    /// while it waits.
    ///
    /// # Errors
    /// `work` failed, too many requests are waiting, or the node is stopping.
    pub(crate) async fn heavy<T: 'static, F>(
        self: &Rc<Self>,
        cost: u64,
        request_bytes: usize,
        work: impl FnOnce(Rc<Self>) -> F + 'static,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>> + 'static,
    {
        let (tell, told) = oneshot::channel();
        let core = self.clone();
        E::spawn(async move {
            let begin = BeginHeavy {
                cost,
                request_bytes,
            };
            let permit = match core.ask_node(begin).await {
                Ok(()) => Permit {
                    context: core.context.clone(),
                    cost,
                },
                Err(error) => return drop(tell.send(Err(error))),
            };
            if !tell.is_canceled() {
                let result = work(core).await;
                let _ = tell.send(result);
            }
            drop(permit);
        });
        told.await.unwrap_or(Err(Error::Stopped))
    }
}
