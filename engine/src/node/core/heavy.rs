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
use crate::node::connection::ConnectionId;
use crate::node::context::CoreContext;
use crate::node::cost::ReadCost;
use crate::node::message::{Ask, BeginHeavy, EndHeavy, Message, Request};
use crate::node::wait::Wait;

/// A permit for heavy work, or the place in the queue for one. Released on drop.
struct Permit {
    context: Rc<CoreContext>,
    id: u64,
}

impl Drop for Permit {
    fn drop(&mut self) {
        // Bypass `ask`: it can reject the request, which would leak the permit.
        let message = Message::Ask {
            from: self.context.core,
            token: usize::MAX,
            ask: Ask::Node(EndHeavy(self.id).erase()),
        };
        self.context.mailbox.send(CoreId(0), message);
    }
}

/// Runs `work` under a permit for `cost`. `request_bytes` is the memory the request holds while it
/// waits.
///
/// # Errors
/// `work` failed, too many requests are waiting, or the node is stopping.
pub(super) async fn with_permit<E: Env, T: 'static>(
    context: &Rc<CoreContext>,
    cost: ReadCost,
    request_bytes: usize,
    work: impl AsyncFnOnce() -> Result<T, Error> + 'static,
) -> Result<T, Error> {
    let permit = Permit {
        context: context.clone(),
        id: context.entropy.next_u64(),
    };
    let begin = BeginHeavy {
        id: permit.id,
        connection: ConnectionId::current(),
        cost,
        request_bytes,
    };
    let waiting = Wait::Permit.begin();
    context.mailbox.ask_node(begin).await?;
    drop(waiting);
    let (sender, receiver) = oneshot::channel();
    E::spawn(async move {
        let _ = sender.send(work().await);
        drop(permit);
    });
    receiver.await.unwrap_or(Err(Error::Stopped))
}
