//! Handles calls with `hasleader: true` metadata. As in etcd, a new call fails immediately if no
//! leader is known. An open stream survives three election timeouts without a leader, to avoid the
//! load of many clients reconnecting at once.
//!
//! But for the first election timeout, a new call waits. The clients of a crashed leader reconnect
//! during the very election that replaces it, while etcd's members would still count on it.

use std::cell::Cell;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::time::Duration;

use engine::env::signal::Signal;
use engine::env::task::sleep;
use engine::error::Error;
use engine::request::wait::Wait;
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
    /// No leader has been known for an election timeout.
    is_missing: Cell<bool>,
}

impl LeaderWatch {
    /// Fails with `NoLeader`, unless an election that has just begun brings one.
    pub(super) async fn wait_for_leader(&self, core: &Core) -> Result<(), Status> {
        let context = core.context();
        let outcome = || match context.status.leader() {
            Some(_) => Some(Ok(())),
            None => self.is_missing.get().then(|| Err(Error::NoLeader.into())),
        };
        let _waiting = Wait::Election.begin();
        context.leader_changed.until(outcome).await
    }

    /// Whether a new call that requires a leader fails at once.
    pub(super) fn is_missing(&self, core: &Core) -> bool {
        self.is_missing.get() && core.context().status.leader().is_none()
    }

    pub(super) async fn wait_until_missing(&self, core: &Core) {
        let is_missing = || self.is_missing(core).then_some(());
        core.context().leader_changed.until(is_missing).await;
    }

    /// Runs a stream to completion, or fails it with `NoLeader` when the leader is missing too
    /// long.
    pub(super) async fn run(
        &self,
        stream: Pin<&mut impl Future<Output = Result<(), Status>>>,
    ) -> Result<(), Status> {
        let ends = &self.ends;
        let before = ends.get();
        let is_ended = || (ends.get() != before).then_some(());
        match select(stream, pin!(self.ended.until(is_ended))).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => Err(Error::NoLeader.into()),
        }
    }

    /// Background task that ends the streams after `ELECTIONS_MAX` election timeouts without a
    /// leader.
    pub(super) async fn watch(self: Rc<Self>, core: Rc<Core>) {
        let context = core.context();
        let changed = &context.leader_changed;
        let election = Duration::from_millis(context.timing.election_ms);
        loop {
            changed
                .until(|| context.status.leader().is_none().then_some(()))
                .await;
            let found = Box::pin(changed.until(|| context.status.leader()));
            let late = Box::pin(async {
                sleep(election).await;
                self.is_missing.set(true);
                changed.notify();
                sleep((ELECTIONS_MAX - 1) * election).await;
            });
            if let Either::Right(_) = select(found, late).await {
                self.ends.update(|ends| ends + 1);
                self.ended.notify();
            } else {
                self.is_missing.set(false);
            }
        }
    }
}
