//! Admission control for long reads. Limits how many run on the node at once, and runs them as
//! bulk work.
//!
//! A shard classifies a read as heavy before reading values, from index counts or after one step.
//! The caller then acquires a permit from core 0, which enforces the node's budget, and retries.
//! The work runs in its own task that holds the permit, so canceled callers cannot leave work
//! running outside the budget.

use std::rc::Rc;

use futures::channel::oneshot;

use crate::env::activity::Activity;
use crate::env::task::spawn_as;
use crate::error::Error;
use crate::node::cluster::services::Services;
use crate::node::cores::context::CoreContext;
use crate::node::cores::message::size;
use crate::node::resources::heavy_permits::PermitRequest;
use crate::request::connection::ConnectionId;
use crate::request::cost::ReadCost;
use crate::request::wait::Wait;

/// A permit for heavy work, or the place in the queue for one. Released on drop.
struct Permit {
    context: Rc<CoreContext>,
    id: u64,
}

impl Drop for Permit {
    fn drop(&mut self) {
        let id = self.id;
        Services::remote(&self.context).notify(move |it| it.permits.end(id));
    }
}

/// Runs `work` under a permit for `cost`. `request_bytes` is the memory the request holds while it
/// waits.
///
/// # Errors
/// `work` failed, too many requests are waiting, or the node is stopping.
pub(super) async fn with_permit<T: 'static>(
    context: &Rc<CoreContext>,
    cost: ReadCost,
    request_bytes: usize,
    work: impl AsyncFnOnce() -> Result<T, Error> + 'static,
) -> Result<T, Error> {
    let permit = Permit {
        context: context.clone(),
        id: context.entropy.next_u64(),
    };
    let begin = PermitRequest {
        id: permit.id,
        connection: ConnectionId::current(),
        bytes: cost.bytes(),
    };
    let waiting = Wait::Permit.begin();
    // No async closure: the request must be queued before the permit's end can arrive.
    Services::remote(context)
        .limited(size::waiting(request_bytes))
        .call(|it| it.permits.begin(begin))
        .await?;
    drop(waiting);
    let (sender, receiver) = oneshot::channel();
    spawn_as(Activity::LargeRead, async move {
        let _ = sender.send(work().await);
        drop(permit);
    });
    receiver.await.unwrap_or(Err(Error::Stopped))
}

#[cfg(test)]
mod tests;
