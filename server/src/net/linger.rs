//! Lingering close for connections that the server ends gracefully. Used by `grpc::conn` and
//! `http::serve`.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

use runtime::seam::{Time, yield_now};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::drain::Drain;

/// Idle timeout while lingering, and the total time allowed once the node is draining.
const SILENCE: Duration = Duration::from_secs(1);

/// Bytes to read before yielding to other tasks.
const TURN_BYTES: usize = 256 << 10;

/// Limits on how long to linger and how much input to discard.
#[derive(Clone, Copy, Debug)]
pub struct Rest {
    pub time: Duration,
    pub bytes: usize,
}

impl Rest {
    /// For a normal close: enough for data already in flight.
    pub const LITTLE: Self = Self {
        time: Duration::from_secs(1),
        bytes: 1 << 20,
    };

    /// For a peer rejected in the middle of a large request, which may read the response only after
    /// sending the rest.
    pub const REQUEST: Self = Self {
        time: Duration::from_secs(30),
        bytes: 1 << 30,
    };
}

/// Shuts down the write side, then discards input until the peer closes or a limit is reached.
///
/// Closing the socket immediately would fail the peer's next write, and a client may then drop the
/// final responses that it has received but not yet read.
pub async fn linger<IO: AsyncRead + AsyncWrite + Unpin>(
    mut io: IO,
    time: &impl Time,
    rest: Rest,
    drain: &Drain,
) {
    let mut late = pin!(time.sleep(rest.time));
    let watch = drain.watch();
    let mut stops = pin!(async {
        poll_fn(|cx| watch.poll(cx)).await;
        time.sleep(SILENCE).await;
    });
    let (mut said, mut left) = (false, rest.bytes);
    while left > 0 {
        let mut silent = pin!(time.sleep(SILENCE));
        let turn = poll_fn(|cx| {
            if late.as_mut().poll(cx).is_ready() || stops.as_mut().poll(cx).is_ready() {
                return Poll::Ready(0);
            }
            if !said {
                match Pin::new(&mut io).poll_shutdown(cx) {
                    Poll::Pending => return silent.as_mut().poll(cx).map(|()| 0),
                    Poll::Ready(Err(_)) => return Poll::Ready(0),
                    Poll::Ready(Ok(())) => said = true,
                }
            }
            let mut taken = 0;
            while taken < TURN_BYTES {
                let mut scratch = [0; 4 << 10];
                let mut buf = ReadBuf::new(&mut scratch);
                match Pin::new(&mut io).poll_read(cx, &mut buf) {
                    Poll::Pending if taken == 0 => return silent.as_mut().poll(cx).map(|()| 0),
                    Poll::Pending => break,
                    Poll::Ready(Ok(())) if !buf.filled().is_empty() => taken += buf.filled().len(),
                    Poll::Ready(_) => return Poll::Ready(0),
                }
            }
            Poll::Ready(taken)
        });
        match turn.await {
            0 => return,
            taken => left = left.saturating_sub(taken),
        }
        yield_now().await;
    }
}
