//! A connection's send queue, and the loop that writes its frames and reads incoming ones.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Bytes, BytesMut};
use runtime::local::wake_at_lull;
use runtime::tcp::READ_BYTES;
use tokio::io::{AsyncReadExt, AsyncWrite};

use super::frame::{self, Frame, Kind};
use super::frame_queue::FrameQueue;
use super::stream::Stream;
use crate::admission::limits::NODE_CALLS;
use crate::metrics::peer::LinkCounters;
use crate::net::step::poll_pace;

/// Send queue limit per connection. If a stalled or slow peer exceeds it, engine messages are
/// dropped and the engine retransmits them.
const QUEUED_BYTES_MAX: usize = 64 << 20;

/// A peer with this many unread frames keeps calling without reading: its calls are limited to a
/// third as many, and each is answered with two at most.
const QUEUED_ANSWERS_MAX: usize = 3 * NODE_CALLS;

/// A longer response is sent in parts of this size, and all else passes between them.
const PART_BYTES: usize = 128 << 10;

/// The most pieces in one write.
const SLICES_MAX: usize = 64;

/// A connection's send queue.
pub struct Outbox {
    pub counters: Arc<LinkCounters>,
    /// Whether a call has been sent, as in [`frame::take`].
    pub awaits_answers: Cell<bool>,
    /// How often bytes have arrived.
    pub reads: Cell<u64>,
    queue: RefCell<FrameQueue>,
    /// The rest of the long responses, by token and in turn, and their size.
    long: RefCell<VecDeque<(u64, VecDeque<Bytes>)>>,
    long_bytes: Cell<usize>,
    /// The bytes that are sent before the next part is queued.
    before_part: Cell<usize>,
    /// More than [`QUEUED_ANSWERS_MAX`] responses were queued, which ends the connection.
    is_overrun: Cell<bool>,
    /// The connection's task, while it has nothing to send.
    idle: Cell<Option<Waker>>,
}

impl Outbox {
    pub fn new(counters: Arc<LinkCounters>) -> Self {
        Self {
            counters,
            awaits_answers: Cell::new(false),
            reads: Cell::new(0),
            queue: RefCell::default(),
            long: RefCell::default(),
            long_bytes: Cell::new(0),
            before_part: Cell::new(0),
            is_overrun: Cell::new(false),
            idle: Cell::new(None),
        }
    }

    /// Bytes that a frame queued now would wait for.
    pub fn bytes(&self) -> usize {
        self.queue.borrow().bytes()
    }

    /// All bytes that are still to be sent.
    pub fn unsent(&self) -> usize {
        self.bytes() + self.long_bytes.get()
    }

    /// Queues a frame. Returns false if the queue is full.
    pub fn push(&self, kind: Kind, token: u64, payload: &[Bytes]) -> bool {
        let bytes = payload.iter().map(Bytes::len).sum::<usize>();
        if self.bytes() > 0 && self.bytes() + bytes > QUEUED_BYTES_MAX {
            self.counters.sent_failures.inc();
            return false;
        }
        self.queue.borrow_mut().push(kind, token, payload);
        self.wake();
        true
    }

    /// Queues a response, ignoring the queue limit because responses are never retransmitted.
    pub fn answer(&self, kind: Kind, token: u64, payload: &[Bytes]) {
        self.queue.borrow_mut().push(kind, token, payload);
        if self.queue.borrow().frames() > QUEUED_ANSWERS_MAX {
            self.is_overrun.set(true);
        }
        self.wake();
    }

    /// Queues the response to a call, to be sent in parts if it is long.
    pub fn reply(&self, token: u64, message: Vec<Bytes>) {
        let bytes = message.iter().map(Bytes::len).sum::<usize>();
        if bytes <= PART_BYTES {
            return self.answer(Kind::Answer, token, &message);
        }
        self.long.borrow_mut().push_back((token, message.into()));
        self.long_bytes.set(self.long_bytes.get() + bytes);
        self.wake();
    }

    /// Queues the next part of the long response whose turn it is.
    fn queue_part(&self) {
        let Some((token, mut rest)) = self.long.borrow_mut().pop_front() else {
            return;
        };
        let (mut part, mut bytes) = (Vec::new(), 0);
        while let Some(piece) = rest.front_mut().filter(|_| bytes < PART_BYTES) {
            let len = piece.len().min(PART_BYTES - bytes);
            part.push(piece.split_to(len));
            bytes += len;
            rest.pop_front_if(|piece| piece.is_empty());
        }
        self.long_bytes.set(self.long_bytes.get() - bytes);
        if rest.is_empty() {
            return self.answer(Kind::Answer, token, &part);
        }
        self.answer(Kind::Part, token, &part);
        self.long.borrow_mut().push_back((token, rest));
    }

    /// Discards unsent frames after a disconnect.
    pub fn clear(&self) {
        let frames = self.queue.take().frames();
        self.counters.sent_failures.add(frames as u64);

        self.long.take();
        self.long_bytes.set(0);
    }

    fn wake(&self) {
        if let Some(task) = self.idle.take() {
            wake_at_lull(task);
        }
    }

    /// Sends what the socket takes. Ready only if that fails.
    fn poll_send(&self, io: &mut Stream, cx: &mut Context<'_>) -> Poll<io::Result<Infallible>> {
        if let Some(mut task) = self.idle.take() {
            task.clone_from(cx.waker());
            self.idle.set(Some(task));
            return Poll::Pending;
        }
        let mut moved = 0;
        while self.unsent() > 0 {
            ready!(poll_pace(moved, cx));
            if self.before_part.get() == 0 {
                self.queue_part();
                self.before_part.set(self.bytes());
            }
            let queue = &mut *self.queue.borrow_mut();
            let slices = Vec::from_iter(queue.slices().take(SLICES_MAX));
            let bytes = ready!(Pin::new(&mut *io).poll_write_vectored(cx, &slices))?;
            if bytes == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            queue.advance(bytes);
            moved += bytes;
            self.before_part.update(|left| left.saturating_sub(bytes));
            self.counters.sent_bytes.add(bytes as u64);
        }
        ready!(Pin::new(io).poll_flush(cx))?;
        self.idle.set(Some(cx.waker().clone()));
        Poll::Pending
    }
}

/// Sends queued frames and passes incoming ones to `receive` until the connection fails.
pub async fn run(
    mut io: Stream,
    mut received: BytesMut,
    outbox: &Outbox,
    mut receive: impl FnMut(Frame),
) -> io::Error {
    let Err(error) = poll_fn(|cx| {
        // Even if sending fails, the peer's last words are read.
        let sent = outbox.poll_send(&mut io, cx);
        let mut moved = 0;
        loop {
            let count = |_: &io::Error| outbox.counters.received_failures.inc();
            while let Some(frame) =
                frame::take(&mut received, outbox.awaits_answers.get()).inspect_err(count)?
            {
                receive(frame);
            }
            if outbox.is_overrun.get() {
                let why = "peer sends requests but does not read the responses";
                return Poll::Ready(Err(io::Error::other(why)));
            }
            ready!(poll_pace(moved, cx));
            received.reserve(READ_BYTES);
            match pin!(io.read_buf(&mut received)).poll(cx)? {
                Poll::Pending => return sent,
                Poll::Ready(0) => return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
                Poll::Ready(bytes) => {
                    outbox.counters.received_bytes.add(bytes as u64);
                    moved += bytes;
                }
            }
            outbox.reads.update(|reads| reads + 1);
        }
    })
    .await;
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_outbox_drops_raft_messages_but_keeps_responses() {
        let outbox = Outbox::new(Arc::default());
        let large = Bytes::from(vec![0; QUEUED_BYTES_MAX]);
        assert!(outbox.push(Kind::Engine, 0, std::slice::from_ref(&large)));
        assert!(!outbox.push(Kind::Engine, 0, &["heartbeat".into()]));
        outbox.answer(Kind::Answer, 1, &["done".into()]);
        assert_eq!(outbox.queue.borrow().frames(), 2);
        assert_eq!(*outbox.queue.borrow().slices().nth(1).unwrap(), large);
    }

    #[tokio::test]
    async fn a_peer_that_calls_without_reading_is_disconnected() {
        let outbox = Outbox::new(Arc::default());
        let call = frame::encode(Kind::Call, 1, &[]);
        let calls = BytesMut::from(&call.repeat(QUEUED_ANSWERS_MAX + 1)[..]);
        let refuse = |_| outbox.answer(Kind::Refusal, 1, &["no".into()]);
        let ended = run(Box::new(tokio::io::empty()), calls, &outbox, refuse).await;
        assert!(ended.to_string().contains("does not read"), "{ended}");
    }

    #[tokio::test]
    async fn a_corrupt_frame_ends_the_connection_and_is_counted() {
        let outbox = Outbox::new(Arc::default());
        let garbage = BytesMut::from(&[0xff; 64][..]);
        run(Box::new(tokio::io::empty()), garbage, &outbox, drop).await;
        assert_eq!(outbox.counters.received_failures.get(), 1);
    }
}
