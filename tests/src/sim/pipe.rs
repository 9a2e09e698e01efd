//! A connection in memory. As over TCP, bytes arrive late but in order, or the connection fails.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::sim::tasks::{Sleep, now, sleep};

/// What each direction holds, as a socket's buffer does.
const BUFFER_BYTES: usize = 1 << 20;

const RETRANSMIT_EVERY: Duration = Duration::from_millis(200);

/// A connection fails once its bytes are this late, as a peer's does without pings.
const SILENCE_MAX: Duration = Duration::from_secs(15);

/// One direction of a connection.
pub trait Route {
    /// How long the bytes take that are sent now.
    fn delay(&self) -> Duration;

    fn is_blocked(&self) -> bool {
        false
    }

    fn is_reset(&self) -> bool {
        false
    }
}

impl Route for Duration {
    fn delay(&self) -> Duration {
        *self
    }
}

struct Flow {
    route: Box<dyn Route>,
    /// With their times of arrival.
    chunks: VecDeque<(Duration, Bytes)>,
    bytes: usize,
    is_closed: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

/// One end. Dropping it closes the connection.
pub struct Pipe {
    incoming: Rc<RefCell<Flow>>,
    outgoing: Rc<RefCell<Flow>>,
    timer: Option<Sleep>,
}

/// Each end sends on its own one of the `routes`.
pub fn pair(routes: [impl Route + 'static; 2]) -> [Pipe; 2] {
    let [there, back] = routes.map(|route| {
        Rc::new(RefCell::new(Flow {
            route: Box::new(route),
            chunks: VecDeque::new(),
            bytes: 0,
            is_closed: false,
            reader: None,
            writer: None,
        }))
    });
    [(there.clone(), back.clone()), (back, there)].map(|(outgoing, incoming)| Pipe {
        incoming,
        outgoing,
        timer: None,
    })
}

impl Flow {
    fn close(&mut self) {
        self.is_closed = true;
        wake(&mut self.reader);
        wake(&mut self.writer);
    }

    /// Moves what has arrived to `buf`.
    fn deliver(&mut self, buf: &mut ReadBuf<'_>) {
        while let Some((due, chunk)) = self.chunks.front_mut()
            && *due <= now()
            && buf.remaining() > 0
        {
            let part = chunk.split_to(chunk.len().min(buf.remaining()));
            buf.put_slice(&part);
            self.bytes -= part.len();
            self.chunks.pop_front_if(|(_, rest)| rest.is_empty());
        }
        wake(&mut self.writer);
    }
}

fn wake(waker: &mut Option<Waker>) {
    waker.take().into_iter().for_each(Waker::wake);
}

impl Drop for Pipe {
    fn drop(&mut self) {
        self.incoming.borrow_mut().close();
        self.outgoing.borrow_mut().close();
    }
}

impl AsyncRead for Pipe {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self {
            incoming, timer, ..
        } = self.get_mut();
        let flow = &mut *incoming.borrow_mut();
        loop {
            let wait = match flow.chunks.front().map(|(due, _)| *due) {
                None if flow.is_closed => return Poll::Ready(Ok(())),
                None => {
                    flow.reader = Some(cx.waker().clone());
                    return Poll::Pending;
                }
                Some(due) if due > now() => due - now(),
                Some(_) if flow.route.is_reset() => {
                    return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
                }
                Some(_) if !flow.route.is_blocked() => {
                    flow.deliver(buf);
                    return Poll::Ready(Ok(()));
                }
                Some(due) if now() - due < SILENCE_MAX => RETRANSMIT_EVERY,
                Some(_) => return Poll::Ready(Err(io::ErrorKind::TimedOut.into())),
            };
            ready!(Pin::new(timer.insert(sleep(wait))).poll(cx));
        }
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let flow = &mut *self.outgoing.borrow_mut();
        if flow.is_closed {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if flow.bytes >= BUFFER_BYTES {
            flow.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let len = slices.iter().map(|slice| slice.len()).sum();
        if len > 0 {
            let mut chunk = Vec::with_capacity(len);
            slices
                .iter()
                .for_each(|slice| chunk.extend_from_slice(slice));
            flow.bytes += len;
            flow.chunks
                .push_back((now() + flow.route.delay(), chunk.into()));
            wake(&mut flow.reader);
        }
        Poll::Ready(Ok(len))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.outgoing.borrow_mut().close();
        Poll::Ready(Ok(()))
    }
}
