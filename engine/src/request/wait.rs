//! Names what a request waits for, so that a slow one can say where its time went. The request
//! leaves the name on its thread, and whoever polled it picks it up. Nothing here reads a clock.

use std::cell::Cell;

/// What a request waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// The client, to send the request or to read earlier responses.
    Client,
    /// A password's hash.
    Password,
    /// A leader to be elected or reached.
    Election,
    /// The leader, to run a forwarded call.
    Leader,
    /// This member, to apply what the leader has acknowledged.
    CatchUp,
    /// A quorum, to confirm the revision of a linearizable read.
    ReadIndex,
    /// Other heavy requests, to free a permit.
    Permit,
    /// Earlier writes, to make room in the core's window.
    WriteQueue,
    /// A write, to be evaluated and become durable on a quorum.
    Commit,
    /// Any other work of the shards or of core 0, such as reading keys.
    Store,
}

thread_local! {
    static CHANGED: Cell<Option<Wait>> = const { Cell::new(None) };
}

/// Ends a wait when dropped. Waits do not nest.
#[must_use]
pub struct Waiting(());

impl Wait {
    /// Names the wait of the request that is being polled.
    #[inline]
    pub fn begin(self) -> Waiting {
        CHANGED.set(Some(self));
        Waiting(())
    }

    /// The latest change on this thread. Call it before a poll too, to discard those of others.
    #[inline]
    pub fn take_change() -> Option<Self> {
        CHANGED.take()
    }
}

impl Drop for Waiting {
    #[inline]
    fn drop(&mut self) {
        CHANGED.set(Some(Wait::Store));
    }
}
