//! Writes a connection's output to an async stream. Shared by the gRPC server, the gateway's pipe
//! and the benchmarks.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::AsyncWrite;

use crate::{Connection, Handler};

/// Maximum number of slices per vectored write.
const SLICES: usize = 64;

/// Writes as much output as `io` accepts. Returns `Ready` once all of it is written and flushed.
///
/// # Errors
/// Any error from `io`, or `WriteZero` if it accepts no bytes.
pub fn poll_send<H: Handler>(
    h2: &mut Connection<H::Stream>,
    io: &mut (impl AsyncWrite + Unpin),
    handler: &mut H,
    cx: &mut Context<'_>,
) -> Poll<io::Result<()>> {
    poll_send_paced(h2, io, handler, cx, |_, _| Poll::Ready(()))
}

/// As [`poll_send`], but before each write it waits for `pace`, which is given the bytes so far.
///
/// # Errors
/// As for [`poll_send`].
pub fn poll_send_paced<H: Handler>(
    h2: &mut Connection<H::Stream>,
    io: &mut (impl AsyncWrite + Unpin),
    handler: &mut H,
    cx: &mut Context<'_>,
    mut pace: impl FnMut(usize, &Context<'_>) -> Poll<()>,
) -> Poll<io::Result<()>> {
    let before = h2.written();
    loop {
        h2.pump(handler);
        if h2.output().is_empty() {
            return Pin::new(io).poll_flush(cx);
        }
        ready!(pace(h2.written().wrapping_sub(before), cx));
        let mut slices = [IoSlice::new(&[]); SLICES];
        let n = h2.output().slices(&mut slices);
        if n == SLICES {
            prefetch(&slices);
        }
        match Pin::new(&mut *io).poll_write_vectored(cx, &slices[..n]) {
            Poll::Pending => return Poll::Pending,
            Poll::Ready(Err(e)) => return Poll::Ready(Err(e)),
            Poll::Ready(Ok(0)) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
            Poll::Ready(Ok(n)) => h2.sent(n),
        }
    }
}

/// A list's values lie all over the memory. Touching them before they are copied lets the CPU's
/// cache misses overlap.
fn prefetch(slices: &[IoSlice<'_>]) {
    let ends = |slice: &IoSlice<'_>| match **slice {
        [first, .., last] => first ^ last,
        _ => 0,
    };
    std::hint::black_box(
        slices
            .iter()
            .fold(0, |touched, slice| touched ^ ends(slice)),
    );
}
