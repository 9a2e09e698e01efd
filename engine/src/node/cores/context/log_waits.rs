//! A core's calls that wait for the log, because the leader sends no response to their writes
//! (protocol.md, "Lost responses").

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::num::NonZeroU64;
use std::task::{Poll, Waker};

use crate::error::Error;
use crate::ids::{CoreId, WriteId};
use crate::node::cores::context::CoreContext;
use crate::node::cores::shared::origins::Sighting;

/// By the sender and the number of the write.
#[derive(Default)]
pub(super) struct LogWaits(RefCell<BTreeMap<(u64, NonZeroU64), Waker>>);

impl LogWaits {
    fn take(&self, id: WriteId) -> Option<Waker> {
        self.0.borrow_mut().remove(&(id.sender, id.number))
    }

    #[cfg(any(test, feature = "testing"))]
    pub fn count(&self) -> usize {
        self.0.borrow().len()
    }
}

/// Ends a wait when it is dropped.
struct Waiting<'a>(&'a CoreContext, WriteId);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        // A wait that has been woken is in neither table.
        if self.0.log_waits.take(self.1).is_some() {
            self.0.origins.stop_looking_out(self.1);
        }
    }
}

impl CoreContext {
    /// The revision of this member's write `id`, once that has settled. It does not resolve for a
    /// write that gets a response. Any core may wait, but only one for each write.
    ///
    /// # Errors
    /// The write is void or no longer tracked, or the node is stopping.
    pub async fn wait_for_unanswered(&self, id: WriteId) -> Result<i64, Error> {
        let waiting = Waiting(self, id);
        let sighting = poll_fn(|cx| match self.origins.look_out(id, self.core) {
            Sighting::Unanswered(revision) => Poll::Ready(Some(revision)),
            Sighting::Forgotten => Poll::Ready(None),
            Sighting::Nothing => {
                let waits = &mut *self.log_waits.0.borrow_mut();
                waits.insert((id.sender, id.number), cx.waker().clone());
                Poll::Pending
            }
        });
        let revision = sighting.await.ok_or(Error::LeaderChanged)?;
        drop(waiting);
        if revision > self.order.settled() {
            // A void record is dropped before this core fails its waiters, so this one fails too.
            self.settler.settled(revision).await?;
        }
        // What has settled may be a later epoch's revision of the same number.
        let logged = self.origins.logged(id).ok_or(Error::LeaderChanged)?;
        Ok(logged.revision)
    }

    /// Has the calls that wait for these writes, each on its core, look again.
    pub(crate) fn wake_log_waits(&self, mut waits: Vec<(CoreId, WriteId)>) {
        waits.sort_by_key(|(core, _)| *core);
        for of_core in waits.chunk_by(|a, b| a.0 == b.0) {
            let wake = |context: &Self, waits: &[(CoreId, WriteId)]| {
                let wakers = waits
                    .iter()
                    .filter_map(|(_, id)| context.log_waits.take(*id));
                wakers.for_each(Waker::wake);
            };
            match of_core[0].0 {
                core if core == self.core => wake(self, of_core),
                core => {
                    let waits = of_core.to_vec();
                    (self.on_core(core)).notify(move |context| wake(context, &waits));
                }
            }
        }
    }
}
