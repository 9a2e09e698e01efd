//! A connection's send queue, and the loop that writes its frames and reads incoming ones.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::pin::pin;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use engine::env::signal::Notify;
use futures::future::{Either, select};
use runtime::local::lull;
use runtime::tcp::{GATHER_BYTES, READ_BYTES};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};

use super::frame::{self, Frame, Kind};
use super::stream::Stream;
use crate::grpc::limits::NODE_CALLS;
use crate::metrics::peer::LinkCounters;

/// Send queue limit per connection. If a stalled or slow peer exceeds it, engine messages are
/// dropped and the engine retransmits them.
const QUEUED_BYTES_MAX: usize = 64 << 20;

/// A peer with this many unread frames keeps calling without reading: its calls are limited to a
/// third as many, and each is answered with two at most.
const QUEUED_ANSWERS_MAX: usize = 3 * NODE_CALLS;

/// A longer response is sent in parts of this size, and all else passes between them.
const PART_BYTES: usize = 128 << 10;

/// A connection's send queue.
pub struct Outbox {
    pub counters: Arc<LinkCounters>,
    /// Whether a call has been sent, as in [`frame::take`].
    pub awaits_answers: Cell<bool>,
    /// Set whenever bytes arrive.
    pub is_heard: Cell<bool>,
    frames: RefCell<VecDeque<VecDeque<Bytes>>>,
    bytes: Cell<usize>,
    /// The rest of the long responses, by token and in turn, and their size.
    long: RefCell<VecDeque<(u64, VecDeque<Bytes>)>>,
    long_bytes: Cell<usize>,
    /// More than [`QUEUED_ANSWERS_MAX`] responses were queued, which ends the connection.
    is_overrun: Cell<bool>,
    wanted: Notify,
}

impl Outbox {
    pub fn new(counters: Arc<LinkCounters>) -> Self {
        Self {
            counters,
            awaits_answers: Cell::new(false),
            is_heard: Cell::new(false),
            frames: RefCell::default(),
            bytes: Cell::new(0),
            long: RefCell::default(),
            long_bytes: Cell::new(0),
            is_overrun: Cell::new(false),
            wanted: Notify::default(),
        }
    }

    /// Bytes that a frame queued now would wait for.
    pub fn bytes(&self) -> usize {
        self.bytes.get()
    }

    /// All bytes that are still to be sent.
    pub fn unsent(&self) -> usize {
        self.bytes.get() + self.long_bytes.get()
    }

    /// Queues a frame. Returns false if the queue is full.
    pub fn push(&self, frame: VecDeque<Bytes>) -> bool {
        let bytes = frame.iter().map(Bytes::len).sum::<usize>();
        let all = self.bytes.get() + bytes;
        if all > QUEUED_BYTES_MAX && self.bytes.get() > 0 {
            self.counters.sent_failures.inc();
            return false;
        }
        self.add(frame, all);
        true
    }

    /// Queues a response, ignoring the queue limit because responses are never retransmitted.
    pub fn answer(&self, frame: VecDeque<Bytes>) {
        let bytes = frame.iter().map(Bytes::len).sum::<usize>();
        self.add(frame, self.bytes.get() + bytes);
        if self.frames.borrow().len() > QUEUED_ANSWERS_MAX {
            self.is_overrun.set(true);
        }
    }

    /// Queues the response to a call, to be sent in parts if it is long.
    pub fn reply(&self, token: u64, message: Vec<Bytes>) {
        let bytes = message.iter().map(Bytes::len).sum::<usize>();
        if bytes <= PART_BYTES || token & frame::TAKES_PARTS == 0 {
            return self.answer(frame::encode(Kind::Answer, token, message));
        }
        self.long.borrow_mut().push_back((token, message.into()));
        self.long_bytes.set(self.long_bytes.get() + bytes);
        self.wanted.notify();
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
            return self.answer(frame::encode(Kind::Answer, token, part));
        }
        self.answer(frame::encode(Kind::Part, token, part));
        self.long.borrow_mut().push_back((token, rest));
    }

    fn add(&self, frame: VecDeque<Bytes>, all: usize) {
        self.bytes.set(all);
        self.frames.borrow_mut().push_back(frame);
        self.wanted.notify();
    }

    /// Discards unsent frames after a disconnect.
    pub fn clear(&self) {
        let frames = self.frames.take().len();
        self.counters.sent_failures.add(frames as u64);
        self.bytes.set(0);
        self.long.take();
        self.long_bytes.set(0);
    }

    fn next(&self) -> Option<VecDeque<Bytes>> {
        self.frames.borrow_mut().pop_front()
    }
}

/// Sends queued frames and passes incoming ones to `receive` until the connection fails.
pub async fn run(
    io: Stream,
    received: BytesMut,
    outbox: &Outbox,
    receive: impl FnMut(Frame),
) -> io::Error {
    let (reader, writer) = tokio::io::split(io);
    let reading = pin!(read(reader, received, outbox, receive));
    let writing = pin!(write(writer, outbox));
    match select(reading, writing).await {
        Either::Left((error, _)) | Either::Right((error, _)) => error,
    }
}

async fn write(mut io: WriteHalf<Stream>, outbox: &Outbox) -> io::Error {
    loop {
        if let Err(error) = write_queued(&mut io, outbox).await {
            return error;
        }
        outbox.wanted.notified().await;
        lull().await;
    }
}

/// Joins small pieces, because TLS makes a record of each write.
async fn write_queued(io: &mut WriteHalf<Stream>, outbox: &Outbox) -> io::Result<()> {
    let mut joined = Vec::with_capacity(outbox.bytes().min(GATHER_BYTES));
    loop {
        outbox.queue_part();
        let frames = outbox.frames.borrow().len();
        if frames == 0 {
            io.write_all(&joined).await?;
            return io.flush().await;
        }
        for frame in std::iter::from_fn(|| outbox.next()).take(frames) {
            let bytes = frame.iter().map(Bytes::len).sum::<usize>();
            for piece in frame {
                if joined.len() + piece.len() > GATHER_BYTES {
                    io.write_all(&joined).await?;
                    joined.clear();
                }
                match piece.len() > GATHER_BYTES {
                    true => io.write_all(&piece).await?,
                    false => joined.extend_from_slice(&piece),
                }
            }
            outbox.bytes.set(outbox.bytes.get().saturating_sub(bytes));
            outbox.counters.sent_bytes.add(bytes as u64);
        }
    }
}

async fn read(
    mut io: ReadHalf<Stream>,
    mut received: BytesMut,
    outbox: &Outbox,
    mut receive: impl FnMut(Frame),
) -> io::Error {
    let counters = &outbox.counters;
    loop {
        loop {
            match frame::take(&mut received, outbox.awaits_answers.get()) {
                Ok(Some(frame)) => receive(frame),
                Ok(None) => break,
                Err(error) => {
                    counters.received_failures.inc();
                    return error;
                }
            }
        }
        if outbox.is_overrun.get() {
            return io::Error::other("peer sends requests but does not read the responses");
        }
        received.reserve(READ_BYTES);
        match io.read_buf(&mut received).await {
            Ok(0) => return io::ErrorKind::UnexpectedEof.into(),
            Ok(bytes) => counters.received_bytes.add(bytes as u64),
            Err(error) => return error,
        }
        outbox.is_heard.set(true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_outbox_drops_raft_messages_but_keeps_responses() {
        let outbox = Outbox::new(Arc::default());
        let large = Bytes::from(vec![0; QUEUED_BYTES_MAX]);
        let frame = |bytes: &Bytes| VecDeque::from([bytes.clone()]);
        assert!(outbox.push(frame(&large)));
        assert!(!outbox.push(frame(&Bytes::from_static(b"heartbeat"))));
        outbox.answer(frame(&Bytes::from_static(b"done")));
        assert_eq!(outbox.frames.borrow().len(), 2);
        assert_eq!(outbox.next().unwrap()[0], large);
    }

    #[tokio::test]
    async fn a_peer_that_calls_without_reading_is_disconnected() {
        let outbox = Outbox::new(Arc::default());
        let call = Vec::from(frame::encode(frame::Kind::Call, 1, Vec::new())).concat();
        let calls = BytesMut::from(&call.repeat(QUEUED_ANSWERS_MAX + 1)[..]);
        let refuse = |_| outbox.answer(VecDeque::from([Bytes::from_static(b"no")]));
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
