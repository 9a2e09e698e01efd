//! The receiving side of a connection's calls. [`Incoming`] is the HTTP/2 event handler and
//! [`Receiving`] is its per-call state.

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::task::{Context, Waker};

use bytes::Bytes;
use engine::request::meter::{Meter, Reserved};
use http2::{Code as H2Code, Fields, Handler};

use super::http_request::{self, Page};
use super::message::Decoder;
use super::metadata::{Metadata, Refusal};
use super::method::Method;
use super::status::{Code, Status};
use crate::admission::limits::{SMALL_BYTES_MAX, has_stalled};
use crate::admission::requests::Held;

/// Minimum size charged for a queued message.
pub(super) const MESSAGE_BYTES_MIN: usize = 64;

/// The result of parsing a request's headers.
#[derive(Debug)]
pub(super) enum Head {
    Call(Method, Metadata),
    Refused(Refusal),
    /// A non-gRPC request, on a listener that serves them.
    Page(Page),
}

/// What admits a connection's calls and their messages.
#[derive(Debug)]
pub(super) struct Intake {
    pub held: Rc<Held>,
    /// The streams that may have an incomplete large message.
    pub large: RefCell<BTreeSet<u32>>,
}

#[derive(Debug)]
pub(super) struct Receiving {
    _open: Reserved,
    pub decoder: Decoder,
    /// Whether the body is passed through raw instead of being decoded as gRPC messages.
    is_page: bool,
    /// Bytes charged for the head of a non-gRPC request until it completes.
    head: usize,
    /// Whether requests may be gzip-compressed and responses should be.
    pub gzip: bool,
    /// Messages, and whether they are compressed.
    pub messages: VecDeque<(Bytes, bool)>,
    pub queued: usize,
    /// Size of a message that the handler may still hold: the last decompressed one, or the
    /// request of a waiting call.
    pub plain: usize,
    /// The flow-control credit that the stream has not been given back.
    pub owed: usize,
    /// Whether the incomplete large message, if any, gets credit.
    pub is_let_in: bool,
    /// This call's share of [`Held::messages`].
    pub held: Reserved,
    pub failed: Option<Status>,
    pub ended: bool,
    pub reader: Option<Waker>,
    /// Woken when the call is over.
    pub watcher: Option<Waker>,
    pub meter: Option<Rc<Meter>>,
    /// When its response was first found waiting for its window, if none of it was sent since.
    pub blocked_since: Option<u64>,
}

impl Receiving {
    fn new(open: Reserved, all: &Held, gzip: bool, ended: bool) -> Self {
        Self {
            _open: open,
            decoder: Decoder::new(all.limits().message_bytes_max).with_compressed(gzip),
            is_page: false,
            head: 0,
            gzip,
            messages: VecDeque::with_capacity(1),
            queued: 0,
            plain: 0,
            owed: 0,
            is_let_in: false,
            held: all.messages.reserve(0),
            failed: None,
            ended,
            reader: None,
            watcher: None,
            meter: None,
            blocked_since: None,
        }
    }

    pub fn wake(&mut self) {
        wake(&mut self.reader);
        wake(&mut self.watcher);
    }

    pub fn account(&mut self) {
        (self.held).resize(self.decoder.held() + self.queued + self.plain + self.head);
    }

    /// The length of the incomplete message, if it is large.
    pub fn large_message(&self) -> Option<usize> {
        let expected = self.decoder.expected().filter(|_| self.failed.is_none());
        expected.filter(|bytes| *bytes > SMALL_BYTES_MAX)
    }

    pub fn is_stalled(&self, now_ns: u64) -> bool {
        let since = self.blocked_since;
        since.is_some_and(|since| has_stalled(since, now_ns))
    }

    /// Fails the call and frees its buffered messages.
    pub fn refuse(&mut self) {
        self.fail(too_many());
    }

    /// Frees all input of a call that has ended, and returns the credit that its stream is owed.
    pub fn close(&mut self) -> usize {
        let earlier = self.failed.take();
        (self.plain, self.head) = (0, 0);
        self.fail(earlier.unwrap_or(Status::new(Code::Internal, "the call has ended")));
        std::mem::take(&mut self.owed)
    }

    fn fail(&mut self, status: Status) {
        self.messages.clear();
        self.queued = 0;
        self.failed = Some(status);
        self.decoder = Decoder::new(0);
        self.account();
    }

    /// Charges a message of `bytes` that the handler holds, unless the core has too much.
    pub fn hold(&mut self, bytes: usize, all: &Held) -> Result<(), Status> {
        self.plain = bytes;
        self.account();
        (!all.is_refused()).then_some(()).ok_or_else(too_many)
    }

    /// Takes bytes of its response off the meter, since they were sent or dropped.
    pub fn unqueue(&self, bytes: usize) {
        self.meter.as_ref().inspect(|it| it.sub(bytes));
    }

    fn take(&mut self, data: &[u8], all: &Held) {
        let mut rest = data;
        if self.is_page && !data.is_empty() {
            self.queued += data.len().max(MESSAGE_BYTES_MIN);
            self.messages
                .push_back((Bytes::copy_from_slice(data), false));
            rest = &[];
        }
        while self.failed.is_none() && !rest.is_empty() {
            match self.decoder.push(&mut rest) {
                Ok(Some(message)) => {
                    self.is_let_in = false;
                    self.queued += message.len().max(MESSAGE_BYTES_MIN);
                    self.messages
                        .push_back((message, self.decoder.is_compressed()));
                }
                Ok(None) => {}
                Err(status) => self.failed = Some(status),
            }
        }
        self.account();
        if self.failed.is_none() && all.is_refused() {
            self.refuse();
        }
    }
}

/// The error for exceeding a limit on buffered messages.
fn too_many() -> Status {
    let text = "grpc: too many incomplete messages";
    Status::new(Code::ResourceExhausted, text)
}

pub(super) fn set_waker(slot: &mut Option<Waker>, cx: &Context<'_>) {
    (slot.get_or_insert_with(|| cx.waker().clone())).clone_from(cx.waker());
}

pub(super) struct Incoming<'a> {
    pub intake: &'a Intake,
    pub now_ns: u64,
    /// Whether non-gRPC requests are served.
    pub has_pages: bool,
    /// New calls, to be started after the input has been processed.
    pub opened: &'a mut Vec<(u32, Head)>,
}

impl<'a> Incoming<'a> {
    /// Creates a handler for the send path, which never opens calls.
    pub fn sending(intake: &'a Intake, opened: &'a mut Vec<(u32, Head)>) -> Self {
        Self {
            intake,
            now_ns: 0,
            has_pages: false,
            opened,
        }
    }
}

impl Handler for Incoming<'_> {
    type Stream = Receiving;

    fn opened(&mut self, id: u32, fields: Fields<'_>, end: bool) -> Result<Receiving, H2Code> {
        let open = self.intake.held.open_call();
        // REFUSED_STREAM means that nothing was executed, so the client may retry.
        let open = open.ok_or(H2Code::REFUSED_STREAM)?;
        let is_page = self.has_pages && http_request::is_page(fields);
        let page = is_page.then(|| Page::of(fields, end)).flatten();
        let held = page.as_ref().map_or(0, Page::held);
        let mut head = if fields.is_too_large() || is_page && page.is_none() {
            let text = "header list is too large";
            Head::Refused(Refusal::new(431, Code::ResourceExhausted, text))
        } else if let Some(page) = page {
            Head::Page(page)
        } else {
            match admit(fields, self.now_ns)? {
                Ok((method, meta)) => Head::Call(method, meta),
                Err(refusal) => Head::Refused(refusal),
            }
        };
        let gzip = matches!(&head, Head::Call(_, meta) if meta.gzip);
        let mut call = Receiving {
            is_page,
            head: held,
            ..Receiving::new(open, &self.intake.held, gzip, end)
        };
        if held > 0 {
            call.account();
            if self.intake.held.is_refused() {
                call.head = 0;
                call.refuse();
                let text = "too many requests";
                head = Head::Refused(Refusal::new(503, Code::ResourceExhausted, text));
            }
        }
        self.opened.push((id, head));
        Ok(call)
    }

    fn headers(
        &mut self,
        _: u32,
        call: &mut Receiving,
        _: Fields<'_>,
        _: bool,
    ) -> Result<(), H2Code> {
        // Request trailers only mark the end of the stream.
        call.ended = true;
        wake(&mut call.reader);
        Ok(())
    }

    fn data(
        &mut self,
        id: u32,
        call: &mut Receiving,
        data: &[u8],
        end: bool,
    ) -> Result<usize, H2Code> {
        if data.is_empty() && !end {
            return Ok(0);
        }
        call.ended = end;
        if call.failed.is_none() {
            call.take(data, &self.intake.held);
        }
        wake(&mut call.reader);
        if !call.is_let_in && call.large_message().is_some() {
            self.intake.large.borrow_mut().insert(id);
        } else if call.messages.is_empty() {
            // Return the flow-control credit now: incomplete messages have their own limit.
            return Ok(data.len());
        }
        call.owed += data.len();
        Ok(0)
    }

    fn reset(&mut self, _: u32, mut call: Receiving, _: H2Code, unsent: usize) {
        call.unqueue(unsent);
        call.wake();
    }

    fn moved(&mut self, _: u32, call: &mut Receiving, bytes: usize) {
        call.blocked_since = None;
        call.unqueue(bytes);
    }

    fn window_opened(&mut self, call: &mut Receiving) {
        wake(&mut call.watcher);
    }
}

pub(super) fn wake(slot: &mut Option<Waker>) {
    if let Some(waker) = slot.take() {
        waker.wake();
    }
}

type Admitted = Result<(Method, Metadata), Refusal>;

/// The method and metadata of a call, or why it is refused.
fn admit(fields: Fields<'_>, now_ns: u64) -> Result<Admitted, H2Code> {
    // The HTTP/2 layer has checked that `:method` and `:path` appear exactly once. Like Go, accept
    // any `:authority`: etcd's 3.4 client sends whole URLs.
    let (mut name, mut path, mut has_host) = (None, None, false);
    for field in fields.pseudo() {
        match field.name {
            b":method" => name = Some(field.value),
            b":path" => path = Some(field.value),
            b":authority" => has_host = true,
            _ => {}
        }
    }
    let (name, path) = name.zip(path).ok_or(H2Code::PROTOCOL_ERROR)?;
    if !has_host && fields.get(b"host").is_none() {
        let text = "no host or :authority header present";
        return Ok(Err(Refusal::new(400, Code::Internal, text)));
    }
    if name != b"POST" {
        let name = String::from_utf8_lossy(name);
        let text = format!("Received a HEADERS frame with :method {name:?} which should be POST");
        return Ok(Err(Refusal::new(405, Code::Internal, text)));
    }
    let meta = match Metadata::parse(fields.regular(), now_ns) {
        Ok(meta) => meta,
        Err(refusal) => return Ok(Err(refusal)),
    };
    let without_query = || path.split(|b| *b == b'?').next().unwrap_or(path);
    let known = Method::from_path(path).or_else(|| Method::from_path(without_query()));
    Ok(known.map(|method| (method, meta)).ok_or_else(|| {
        let unknown = Method::unknown(&String::from_utf8_lossy(without_query()));
        Refusal::new(200, Code::Unimplemented, unknown)
    }))
}
