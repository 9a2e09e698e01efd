//! Tells a shared limit whose request it is asked to admit, so that no connection gets all of it.
//! Whoever polls a request leaves its connection on the thread meanwhile.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;

/// A client's connection. The number is unique on the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(pub u64);

thread_local! {
    static CURRENT: Cell<Option<ConnectionId>> = const { Cell::new(None) };
}

impl ConnectionId {
    /// The connection of the request being polled. `None` for the node's own work and for forwarded
    /// calls.
    #[inline]
    pub fn current() -> Option<Self> {
        CURRENT.get()
    }

    /// Charges what `poll` asks for to this connection.
    #[inline]
    pub fn enter<T>(self, poll: impl FnOnce() -> T) -> T {
        let before = CURRENT.replace(Some(self));
        let polled = poll();
        CURRENT.set(before);
        polled
    }

    /// Charges all of `work` to this connection, but not the tasks that it spawns.
    pub async fn scope<T>(self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|cx| self.enter(|| work.as_mut().poll(cx))).await
    }
}
