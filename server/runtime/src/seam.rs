//! The runtime traits that network code depends on: listeners, task spawning and time. Tests
//! substitute their own implementations.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::task::Poll;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};

/// A source of connections. [`crate::listen::Listener`] implements it for sockets.
pub trait Listen {
    type Io: AsyncRead + AsyncWrite + Unpin + 'static;

    /// Accepts the next connection and returns it with the peer's address, if any.
    ///
    /// # Errors
    /// Any OS error from accepting.
    fn accept(&self) -> impl Future<Output = io::Result<(Self::Io, Option<SocketAddr>)>>;
}

/// Spawns tasks on the calling core.
pub trait Spawn {
    /// Runs `task` detached, concurrently with the caller.
    fn spawn(&self, task: impl Future<Output = ()> + 'static);
}

/// A monotonic clock with timers.
pub trait Time: Clone + 'static {
    type Sleep: Future<Output = ()>;

    /// Nanoseconds since an arbitrary fixed origin. Never decreases.
    fn now_ns(&self) -> u64;

    /// Completes when `duration` has passed.
    fn sleep(&self, duration: Duration) -> Self::Sleep;
}

/// Converts a duration to nanoseconds, saturating at `u64::MAX`.
pub fn ns(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// Yields to all other runnable tasks on this core. Works on any executor.
pub async fn yield_now() {
    let mut has_yielded = false;
    poll_fn(|cx| match std::mem::replace(&mut has_yielded, true) {
        true => Poll::Ready(()),
        false => {
            cx.waker().wake_by_ref();
            Poll::Pending
        }
    })
    .await;
}

/// A byte stream in both directions, for use as a trait object.
pub trait Duplex: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Duplex for T {}
