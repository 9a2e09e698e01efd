//! Handles calls with `hasleader: true` metadata. As in etcd, a new call fails immediately if no
//! leader is known. An open stream survives three election timeouts without a leader, to avoid the
//! load of many clients reconnecting at once.

use std::cell::Cell;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::time::Duration;

use engine::env::Env;
use engine::env::signal::Signal;
use engine::error::Error;
use futures::future::{Either, select};

use crate::Core;
use crate::grpc::Status;

/// Election timeouts without a leader after which streams end.
const ELECTIONS_MAX: u32 = 3;

/// Ends the streams of one core when there is no leader.
#[derive(Default)]
pub(super) struct LeaderWatch {
    /// Incremented each time the streams are ended.
    ends: Cell<u64>,
    ended: Signal,
}

impl LeaderWatch {
    /// Runs a stream to completion, or fails it with `NoLeader` when the leader is missing too
    /// long.
    pub(super) async fn run(
        &self,
        stream: Pin<&mut impl Future<Output = Result<(), Status>>>,
    ) -> Result<(), Status> {
        let before = self.ends.get();
        let is_ended = || (self.ends.get() != before).then_some(());
        match select(stream, pin!(self.ended.until(is_ended))).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => Err(Error::NoLeader.into()),
        }
    }

    /// Background task that ends the streams after `ELECTIONS_MAX` election timeouts without a
    /// leader.
    pub(super) async fn watch<E: Env>(self: Rc<Self>, core: Rc<Core<E>>) {
        let context = core.context();
        let has_leader = || context.status.leader() != 0;
        let changed = &context.leader_changed;
        let patience = ELECTIONS_MAX * Duration::from_millis(context.timing.election_ms);
        loop {
            changed.until(|| (!has_leader()).then_some(())).await;
            let found = Box::pin(changed.until(|| has_leader().then_some(())));
            let late = Box::pin(core.sleep(patience));
            if let Either::Right(((), found)) = select(found, late).await {
                self.ends.set(self.ends.get() + 1);
                self.ended.notify();
                found.await;
            }
        }
    }
}
