//! Drives a sans-I/O `http2` connection over a socket. Each poll of the connection task batches the
//! reads and writes of all calls, which keeps the per-call cost low.

mod pipeline;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, Waker};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use http2::{Block, Code, Config, Connection, Encoded, Fields, Handler, Role, poll_send};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub use self::pipeline::Pipeline;
use self::pipeline::Place;
use crate::message::{complete_len, decode, field_ends, take, take_fields};
use crate::status::Status;

const READ_BYTES: usize = 256 << 10;

/// Unread response bytes per stream at which backpressure starts.
const HELD_BYTES: usize = 1 << 20;

/// Stream and connection flow-control windows in bytes.
const CONFIG_WINDOWS: (u32, u32) = (8 << 20, 64 << 20);
const GOAWAY: &str = "the server is closing the connection (GOAWAY)";
const NO_STATUS: &str = "the response has no grpc-status";

/// A shared connection. Its task exits when the last reference is dropped.
pub struct Transport {
    h2: RefCell<Connection<Reader>>,
    task: RefCell<Option<Waker>>,
    broken: RefCell<Option<Status>>,
    /// FIFO of calls blocked by the server's concurrent stream limit.
    waiting: RefCell<VecDeque<Waiting>>,
    authority: String,
    scheme: &'static str,
    token: RefCell<Option<String>>,
    leader_path: Cell<Option<&'static str>>,
    probes_bandwidth: Cell<bool>,
    /// The path and the headers of the last call.
    last_head: RefCell<(String, Encoded)>,
}

struct Waiting {
    call: Rc<Call>,
    path: String,
    frames: Vec<Bytes>,
    last: bool,
}

/// What a call keeps of its response.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Keep {
    /// Only count the bytes.
    Length,
    /// Buffer the entire response, without backpressure.
    Whole,
    /// Deliver message by message, with backpressure.
    Messages,
    /// Deliver messages in parts, so that backpressure holds however large one is.
    Fields,
}

/// Receive state of one call.
struct Call {
    /// Stream ID, or 0 while the call is queued.
    id: Cell<u32>,
    keep: Keep,
    len: Cell<usize>,
    body: RefCell<BytesMut>,
    /// What has arrived while `body` was full. The stream's window bounds it, since it is released
    /// only as it moves on.
    held: RefCell<VecDeque<u8>>,
    end: RefCell<Option<Result<(), Status>>>,
    waker: RefCell<Option<Waker>>,
}

impl Call {
    fn wake(&self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    fn finish(&self, result: Result<(), Status>) {
        self.end.borrow_mut().get_or_insert(result);
        self.wake();
    }

    fn wait(&self, cx: &Context<'_>) {
        *self.waker.borrow_mut() = Some(cx.waker().clone());
    }

    /// Returns how many of the bytes go back to the flow-control windows at once.
    fn receive(&self, data: &[u8]) -> usize {
        self.len.set(self.len.get() + data.len());
        if self.keep == Keep::Length {
            return data.len();
        }
        if self.keep != Keep::Whole && self.is_full() {
            self.held.borrow_mut().extend(data);
            return 0;
        }
        assert!(self.held.borrow().is_empty(), "only a full body holds back");
        self.body.borrow_mut().extend_from_slice(data);
        self.wake();
        data.len()
    }

    /// Fills the body with held bytes, and returns how many those are.
    fn refill(&self) -> usize {
        let held = &mut *self.held.borrow_mut();
        let before = held.len();
        while !held.is_empty() && !self.is_full() {
            self.body
                .borrow_mut()
                .put(Buf::take(&mut *held, READ_BYTES));
        }
        before - held.len()
    }

    /// Whether to apply backpressure: the buffer is at its limit and holds something to read.
    fn is_full(&self) -> bool {
        let body = self.body.borrow();
        let has_field = || self.keep == Keep::Fields && field_ends(&body).next().is_some();
        body.len() >= HELD_BYTES && (complete_len(&body).is_some() || has_field())
    }
}

/// Who gets the response of a stream.
enum Reader {
    Call(Rc<Call>),
    Place(Place),
}

impl Reader {
    fn finish(&self, result: Result<(), Status>) {
        match self {
            Self::Call(call) => call.finish(result),
            Self::Place(place) => place.finish(result),
        }
    }
}

struct Responses;

impl Handler for Responses {
    type Stream = Reader;

    fn opened(&mut self, _: u32, _: Fields<'_>, _: bool) -> Result<Reader, Code> {
        Err(Code::PROTOCOL_ERROR)
    }

    fn headers(
        &mut self,
        _: u32,
        reader: &mut Reader,
        fields: Fields<'_>,
        end: bool,
    ) -> Result<(), Code> {
        if let Some(code) = fields.get(b"grpc-status") {
            let message = || fields.get(b"grpc-message").unwrap_or_default();
            reader.finish(match code {
                b"0" => Ok(()),
                _ => Status::of_trailers(code, message()).map_or(Ok(()), Err),
            });
        } else if let Some(status) = fields.get(b":status").filter(|status| *status != b"200") {
            let status = String::from_utf8_lossy(status);
            reader.finish(Err(Status::unavailable(format!("HTTP status {status}"))));
        } else if end {
            reader.finish(Err(Status::new(Status::INTERNAL, NO_STATUS)));
        }
        Ok(())
    }

    fn data(&mut self, _: u32, reader: &mut Reader, data: &[u8], end: bool) -> Result<usize, Code> {
        if end {
            reader.finish(Err(Status::new(Status::INTERNAL, NO_STATUS)));
        }
        match reader {
            Reader::Call(call) => return Ok(call.receive(data)),
            Reader::Place(place) => place.receive(data),
        }
        Ok(data.len())
    }

    fn reset(&mut self, _: u32, reader: Reader, code: Code, _: usize) {
        reader.finish(Err(Status::unavailable(format!(
            "the stream was reset: {code:?}"
        ))));
    }

    fn moved(&mut self, _: u32, _: &mut Reader, _: usize) {}
}

/// Starts a connection over `io`. `scheme` is `http` or `https`. Calls make progress only while
/// the returned task is polled. When it ends, it fails all unfinished calls.
pub fn open(
    io: impl AsyncRead + AsyncWrite + Unpin,
    scheme: &'static str,
    authority: String,
) -> (Rc<Transport>, impl Future<Output = ()>) {
    let config = Config {
        stream_window_bytes: CONFIG_WINDOWS.0,
        window_bytes: CONFIG_WINDOWS.1,
        ..Config::default()
    };
    let link = Rc::new(Transport {
        h2: RefCell::new(Connection::new(Role::Client, config)),
        task: RefCell::new(None),
        broken: RefCell::new(None),
        waiting: RefCell::default(),
        authority,
        scheme,
        token: RefCell::new(None),
        leader_path: Cell::new(None),
        probes_bandwidth: Cell::new(false),
        last_head: RefCell::default(),
    });
    let task = serve(Rc::downgrade(&link), io);
    (link, task)
}

async fn serve(weak: Weak<Transport>, mut io: impl AsyncRead + AsyncWrite + Unpin) {
    let mut scratch = vec![0; READ_BYTES];
    let turn = |cx: &mut Context<'_>| match weak.upgrade() {
        Some(link) => link.poll_turn(&mut io, &mut scratch, cx),
        // All handles were dropped.
        None => Poll::Ready(String::new()),
    };
    let why = Status::unavailable(poll_fn(turn).await);
    let Some(link) = weak.upgrade() else { return };
    let calls = link.h2.borrow_mut().take_streams();
    for call in calls {
        call.finish(Err(why.clone()));
    }
    link.refuse_waiting(&why);
    *link.broken.borrow_mut() = Some(why);
}

impl Drop for Transport {
    fn drop(&mut self) {
        self.wake();
    }
}

impl Transport {
    /// Sends `hasleader` with later calls of `path`, and with no others.
    pub fn require_leader(&self, path: Option<&'static str>) {
        if self.leader_path.replace(path) != path {
            self.last_head.take();
        }
    }

    /// From now on answers data with a PING and a WINDOW_UPDATE, as etcd's Go client does.
    pub fn probe_bandwidth(&self) {
        self.probes_bandwidth.set(true);
    }

    /// Sets the authentication token of later calls.
    pub fn set_token(&self, token: impl Into<Option<String>>) {
        *self.token.borrow_mut() = token.into();
        self.last_head.take();
    }

    /// Returns the reason if the connection accepts no more calls.
    pub fn broken(&self) -> Option<Status> {
        let broken = self.broken.borrow().clone();
        let leaving = || self.h2.borrow().has_received_goaway();
        broken.or_else(|| leaving().then(|| Status::unavailable(GOAWAY)))
    }

    /// Whether a further call would be sent at once.
    pub fn has_room(&self) -> bool {
        self.waiting.borrow().is_empty() && self.h2.borrow().has_room()
    }

    fn wake(&self) {
        if let Some(waker) = self.task.take() {
            waker.wake();
        }
    }

    /// Processes all available input, then flushes output. Returns `Ready` with the reason once the
    /// connection has closed.
    fn poll_turn(
        &self,
        io: &mut (impl AsyncRead + AsyncWrite + Unpin),
        scratch: &mut [u8],
        cx: &mut Context<'_>,
    ) -> Poll<String> {
        let h2 = &mut *self.h2.borrow_mut();
        loop {
            let mut buf = ReadBuf::new(scratch);
            match Pin::new(&mut *io).poll_read(cx, &mut buf) {
                Poll::Pending => break,
                Poll::Ready(Err(e)) => return Poll::Ready(e.to_string()),
                Poll::Ready(Ok(())) if buf.filled().is_empty() => {
                    return Poll::Ready("the server closed the connection".to_owned());
                }
                Poll::Ready(Ok(())) => {}
            }
            if let Err(broken) = h2.receive(buf.filled(), &mut Responses) {
                return Poll::Ready(broken.to_string());
            }
        }
        if self.probes_bandwidth.get() {
            h2.probe_bandwidth();
        }
        self.open_waiting(h2);
        if let Poll::Ready(Err(e)) = poll_send(h2, io, &mut Responses, cx) {
            return Poll::Ready(e.to_string());
        }
        *self.task.borrow_mut() = Some(cx.waker().clone());
        Poll::Pending
    }

    fn refuse_waiting(&self, why: &Status) {
        for waiting in self.waiting.take() {
            waiting.call.finish(Err(why.clone()));
        }
    }

    /// Starts queued calls up to the server's concurrent stream limit.
    fn open_waiting(&self, h2: &mut Connection<Reader>) {
        if h2.has_received_goaway() {
            return self.refuse_waiting(&Status::unavailable(GOAWAY));
        }
        while h2.has_room() {
            let Some(next) = self.waiting.borrow_mut().pop_front() else {
                return;
            };
            let frames = next.frames.into_iter();
            let reader = Reader::Call(next.call.clone());
            match self.open(h2, reader, &next.path, frames, next.last) {
                Ok(id) => next.call.id.set(id),
                Err(why) => next.call.finish(Err(why)),
            }
        }
    }

    /// Opens a stream, sends `frames`, and returns its ID. `last` closes the send side after them.
    fn open(
        &self,
        h2: &mut Connection<Reader>,
        reader: Reader,
        path: &str,
        frames: impl ExactSizeIterator<Item = Bytes>,
        last: bool,
    ) -> Result<u32, Status> {
        let (mut left, mut frames) = (frames.len(), frames.peekable());
        if let Some(only) = frames.next_if(|it| last && left == 1 && h2.can_send_whole(it.len())) {
            return self.open_whole(h2, reader, path, &only);
        }
        let opened = h2.open(reader, false, |block| self.write_head(path, block));
        let id = opened.ok_or_else(|| self.run_out_of_ids())?;
        for frame in frames {
            left -= 1;
            let sent = h2.data_out(id, frame.into(), last && left == 0);
            sent.map_err(|_| Status::unavailable("the stream has ended"))?;
        }
        Ok(id)
    }

    /// The same for a call's only `frame`, if that can be sent whole.
    fn open_whole(
        &self,
        h2: &mut Connection<Reader>,
        reader: Reader,
        path: &str,
        frame: &[u8],
    ) -> Result<u32, Status> {
        let opened = h2.open_whole(reader, |block| self.write_head(path, block), frame);
        opened.ok_or_else(|| self.run_out_of_ids())
    }

    fn write_head(&self, path: &str, block: &mut Block<'_>) {
        let (last_path, head) = &mut *self.last_head.borrow_mut();
        if last_path != path {
            path.clone_into(last_path);
            *head = Encoded::default();
        }
        block.repeated(head, |block| {
            block.common(b":method", b"POST");
            block.common(b":scheme", self.scheme.as_bytes());
            block.common(b":path", path.as_bytes());
            block.common(b":authority", self.authority.as_bytes());
            block.common(b"content-type", b"application/grpc");
            block.common(b"te", b"trailers");
            if self.leader_path.get() == Some(path) {
                block.common(b"hasleader", b"true");
            }
            if let Some(token) = &*self.token.borrow() {
                block.common(b"token", token.as_bytes());
            }
        });
    }

    /// Calls in flight go on. Marking the connection broken makes later callers reconnect.
    #[cold]
    fn run_out_of_ids(&self) -> Status {
        let why = Status::unavailable("the connection has run out of stream IDs");
        *self.broken.borrow_mut() = Some(why.clone());
        why
    }

    /// Starts a call to `path`, or queues it if the stream limit is reached. `last` closes the send
    /// side after `frame`.
    pub fn call(
        self: &Rc<Self>,
        path: &str,
        frame: Bytes,
        keep: Keep,
        last: bool,
    ) -> Result<Body, Status> {
        if let Some(why) = self.broken() {
            return Err(why);
        }
        let call = Rc::new(Call {
            id: Cell::new(0),
            keep,
            len: Cell::new(0),
            body: RefCell::default(),
            held: RefCell::default(),
            end: RefCell::default(),
            waker: RefCell::default(),
        });
        let h2 = &mut *self.h2.borrow_mut();
        let mut waiting = self.waiting.borrow_mut();
        if waiting.is_empty() && h2.has_room() {
            let reader = Reader::Call(call.clone());
            (call.id).set(self.open(h2, reader, path, std::iter::once(frame), last)?);
        } else {
            waiting.push_back(Waiting {
                call: call.clone(),
                path: path.to_owned(),
                frames: vec![frame],
                last,
            });
        }
        self.wake();
        Ok(Body {
            link: self.clone(),
            call,
        })
    }
}

/// A call's response body. Dropping it cancels the call.
pub struct Body {
    link: Rc<Transport>,
    call: Rc<Call>,
}

impl Body {
    /// Sends another request frame and leaves the send side open.
    pub fn send(&self, frame: Bytes) -> Result<(), Status> {
        if let Some(Err(status)) = &*self.call.end.borrow() {
            return Err(status.clone());
        }
        let id = self.call.id.get();
        if id == 0 {
            let mut waiting = self.link.waiting.borrow_mut();
            let mut waiting = waiting.iter_mut();
            let ours = waiting.find(|waiting| Rc::ptr_eq(&waiting.call, &self.call));
            let ours = ours.filter(|ours| !ours.last);
            let ours = ours.ok_or_else(|| Status::unavailable("the stream has ended"))?;
            ours.frames.push(frame);
            return Ok(());
        }
        let sent = self.link.h2.borrow_mut().data_out(id, frame.into(), false);
        sent.map_err(|_| Status::unavailable("the stream has ended"))?;
        self.link.wake();
        Ok(())
    }

    /// Response bytes received so far, including message prefixes.
    #[inline]
    pub fn received_bytes(&self) -> usize {
        self.call.len.get()
    }

    /// Waits for the call to end and returns its status.
    pub async fn end(&self) -> Result<(), Status> {
        poll_fn(|cx| match &*self.call.end.borrow() {
            Some(result) => Poll::Ready(result.clone()),
            None => {
                self.call.wait(cx);
                Poll::Pending
            }
        })
        .await
    }

    /// Waits for a call with [`Keep::Whole`] to end and decodes its response.
    pub async fn unary<A: Message + Default>(&self) -> Result<A, Status> {
        self.end().await?;
        let message = take(&mut self.call.body.borrow_mut());
        decode(message.ok_or_else(|| Status::new(Status::INTERNAL, "the response has no message"))?)
    }

    /// Decodes the next message. Returns `None` at the stream's end.
    pub async fn next<A: Message + Default>(&mut self) -> Result<Option<A>, Status> {
        self.read(take).await?.map(decode).transpose()
    }

    /// For [`Keep::Fields`]: decodes the fields that have arrived, and tells whether they end their
    /// message.
    pub async fn next_fields<A: Message + Default>(&mut self) -> Result<Option<(A, bool)>, Status> {
        let part = self.read(take_fields).await?;
        part.map(|(part, is_last)| Ok((decode(part)?, is_last)))
            .transpose()
    }

    async fn read<T>(
        &self,
        take: impl Fn(&mut BytesMut) -> Option<T>,
    ) -> Result<Option<T>, Status> {
        let message = poll_fn(|cx| {
            if let Some(message) = take(&mut self.call.body.borrow_mut()) {
                return Poll::Ready(Ok(Some(message)));
            }
            match &*self.call.end.borrow() {
                Some(result) => Poll::Ready(result.clone().map(|()| None)),
                None => {
                    self.call.wait(cx);
                    Poll::Pending
                }
            }
        })
        .await?;
        if let moved @ 1.. = self.call.refill() {
            self.link.h2.borrow_mut().release(self.call.id.get(), moved);
            self.link.wake();
        }
        Ok(message)
    }
}

impl Drop for Body {
    fn drop(&mut self) {
        if self.call.end.borrow().is_some() {
            return;
        }
        match self.call.id.get() {
            0 => {
                let mut waiting = self.link.waiting.borrow_mut();
                waiting.retain(|waiting| !Rc::ptr_eq(&waiting.call, &self.call));
            }
            id => {
                self.link.h2.borrow_mut().reset_out(id, Code::CANCEL);
                self.link.wake();
            }
        }
    }
}
