//! Runs a long read as bulk work, under a permit that limits how many run on the member at once.
//!
//! A shard classifies a read as heavy before reading values, from index counts or after one step.
//! The work then runs in its own task, which holds the permit for as long as the work lasts.

use std::pin::pin;

use futures::channel::oneshot;
use futures::future::{Either, select};

use crate::env::activity::Activity;
use crate::env::task::spawn_as;
use crate::error::Error;
use crate::node::cores::context::CoreContext;
use crate::request::budget::{Demand, Grant};

/// What becomes of heavy work whose caller has left.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// It ends.
    Read,
    /// It goes on, since other shards may have executed their parts.
    Write,
}

/// Runs `work` once `demand` is admitted. `request_bytes` is the memory the request holds while it
/// waits.
///
/// # Errors
/// `work` failed, too many requests are waiting, or the node is stopping.
pub(super) async fn with_permit<T: 'static>(
    context: &CoreContext,
    kind: Kind,
    demand: Demand,
    request_bytes: usize,
    work: impl AsyncFnOnce(&Grant) -> Result<T, Error> + 'static,
) -> Result<T, Error> {
    assert!(demand.permit.is_some(), "only heavy work needs a task");
    let grant = context.caller().admit(demand, request_bytes).await?;
    let (mut sender, receiver) = oneshot::channel();
    spawn_as(Activity::LargeRead, async move {
        let done = match select(sender.cancellation(), pin!(work(&grant))).await {
            Either::Left(_) if kind == Kind::Read => return,
            Either::Left(((), work)) => work.await,
            Either::Right((done, _)) => done,
        };
        // The response counts until the caller has it.
        let _ = sender.send((done, grant));
    });
    receiver.await.map_or(Err(Error::Stopped), |it| it.0)
}

#[cfg(test)]
mod tests;
