//! Keeps a connection that moves many bytes within its time slice.

use std::task::{Context, Poll};

use engine::env::turn;

/// A turn may receive this much, and send this much, whatever else it has done.
pub const STEP_BYTES: usize = 64 << 10;

/// Pending, until the next turn, if `bytes` in one direction are enough for this one.
pub fn poll_pace(bytes: usize, cx: &Context<'_>) -> Poll<()> {
    if bytes < STEP_BYTES || !turn::is_over() {
        return Poll::Ready(());
    }
    cx.waker().wake_by_ref();
    Poll::Pending
}
