//! A gRPC connection that sends bursts of requests encoded beforehand and only counts the answers,
//! so that the server gets nearly all of the CPUs.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};

use prost::Message;
use testkit::limit::WAIT_TIMEOUT;
use testkit::raw::{ACK, END_HEADERS, END_STREAM, PREFACE, frame, head, kind, setting};

const FRAME_HEAD_BYTES: usize = 9;
const MESSAGE_HEAD_BYTES: usize = 5;
const WINDOW_BYTES: u32 = 1 << 30;

/// [`head`] by its HPACK indexes, once its last four fields are the newest in the dynamic table.
const INDEXED_HEAD: [u8; 6] = [0x83, 0x86, 0xc1, 0xc0, 0xbf, 0xbe];

/// [`head`] with its last four fields as literals that enter the dynamic table.
fn literal_head(path: &str) -> Vec<u8> {
    let mut block = INDEXED_HEAD[..2].to_vec();
    for (name, value) in &head(path)[2..] {
        block.push(0x40);
        for text in [name, value] {
            block.push(text.len() as u8);
            block.extend(text.bytes());
        }
    }
    block
}

/// A `WatchResponse`, as far as it takes to count its events.
#[derive(Message)]
struct Events {
    #[prost(message, repeated, tag = "11")]
    events: Vec<()>,
}

/// Requests as they go on the wire, except for their stream ids.
#[derive(Default)]
pub struct Burst {
    bytes: Vec<u8>,
    /// Where each frame begins.
    frames: Vec<usize>,
    requests: usize,
}

impl Burst {
    /// A call for each of `messages`, to `path` or else to that of the call before.
    pub fn of_calls(mut path: Option<&str>, messages: impl IntoIterator<Item = Vec<u8>>) -> Self {
        let mut burst = Self::default();
        for message in messages {
            let head = path.take().map_or(INDEXED_HEAD.to_vec(), literal_head);
            burst.push(kind::HEADERS, END_HEADERS, &head);
            burst.push(kind::DATA, END_STREAM, &message);
        }
        burst
    }

    /// `messages` on the connection's latest stream.
    pub fn on_stream(messages: impl IntoIterator<Item = Vec<u8>>) -> Self {
        let mut burst = Self::default();
        for message in messages {
            burst.push(kind::DATA, 0, &message);
        }
        burst
    }

    fn push(&mut self, kind: u8, flags: u8, payload: &[u8]) {
        self.frames.push(self.bytes.len());
        self.bytes.extend(frame(kind, flags, 0, payload));
        self.requests += usize::from(kind == kind::DATA);
    }
}

pub struct Connection {
    tcp: TcpStream,
    /// The id of the latest stream.
    stream: u32,
    /// Received bytes, of which the first `filled` are not parsed yet.
    input: Box<[u8]>,
    filled: usize,
    /// Answers and events that have not arrived in full.
    awaited: usize,
    /// By stream, the start of a message that its next frame continues.
    partial: BTreeMap<u32, Vec<u8>>,
    /// The stream whose messages carry events.
    watch: u32,
    /// Bytes received since the last window update.
    unacknowledged: u32,
}

impl Connection {
    pub fn open(addr: SocketAddr) -> io::Result<Self> {
        let mut tcp = TcpStream::connect(addr)?;
        tcp.set_nodelay(true)?;
        tcp.set_read_timeout(Some(WAIT_TIMEOUT))?;
        let window = WINDOW_BYTES.to_be_bytes();
        let settings = [&setting::INITIAL_WINDOW_SIZE.to_be_bytes()[..], &window].concat();
        let settings = frame(kind::SETTINGS, 0, 0, &settings);
        tcp.write_all(
            &[
                PREFACE,
                &settings,
                &frame(kind::WINDOW_UPDATE, 0, 0, &window),
            ]
            .concat(),
        )?;
        Ok(Self {
            tcp,
            stream: 1,
            input: vec![0; 256 << 10].into(),
            filled: 0,
            awaited: 0,
            partial: BTreeMap::new(),
            watch: 0,
            unacknowledged: 0,
        })
    }

    /// Sends `message` on a new stream to `path` and waits for an answer. The calls of later bursts
    /// go to the same path. Unless `is_unary`, the stream stays open.
    pub fn call(&mut self, path: &str, message: &[u8], is_unary: bool) -> io::Result<()> {
        let mut burst = Burst::default();
        burst.push(kind::HEADERS, END_HEADERS, &literal_head(path));
        burst.push(kind::DATA, if is_unary { END_STREAM } else { 0 }, message);
        self.send(&mut burst)?;
        self.wait()
    }

    /// Takes the latest stream as a watch.
    pub fn set_watch(&mut self) {
        self.watch = self.stream;
    }

    /// Has the next wait include `count` events.
    pub fn expect_events(&mut self, count: usize) {
        self.awaited += count;
    }

    /// Returns the number of requests sent.
    pub fn send(&mut self, burst: &mut Burst) -> io::Result<usize> {
        for at in &burst.frames {
            let head = &mut burst.bytes[*at..][..FRAME_HEAD_BYTES];
            self.stream += 2 * u32::from(head[3] == kind::HEADERS);
            head[5..].copy_from_slice(&self.stream.to_be_bytes());
        }
        self.awaited += burst.requests;
        self.tcp.write_all(&burst.bytes)?;
        Ok(burst.requests)
    }

    /// Reads until every request has its answer.
    ///
    /// # Errors
    /// The server refused a request or closed the connection.
    pub fn wait(&mut self) -> io::Result<()> {
        let mut input = std::mem::take(&mut self.input);
        while self.awaited > 0 {
            let end = match self.tcp.read(&mut input[self.filled..])? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                read => self.filled + read,
            };
            let mut at = 0;
            while let Some((head, rest)) = input[at..end].split_first_chunk::<FRAME_HEAD_BYTES>()
                && let [a, b, c, kind, flags, stream @ ..] = *head
                && let Some(payload) = rest.get(..u32::from_be_bytes([0, a, b, c]) as usize)
            {
                self.take(kind, flags, u32::from_be_bytes(stream), payload)?;
                at += FRAME_HEAD_BYTES + payload.len();
            }
            input.copy_within(at..end, 0);
            self.filled = end - at;
        }
        self.input = input;
        Ok(())
    }

    fn take(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) -> io::Result<()> {
        // Only an error ends a stream with the frame that also carries `:status: 200`.
        let is_refusal = flags & END_STREAM != 0 && payload.first() == Some(&0x88);
        match kind {
            kind::DATA => self.take_data(stream, payload),
            kind::HEADERS if is_refusal => Err(io::Error::other("the server refused a request")),
            kind::RST_STREAM | kind::GOAWAY => Err(io::Error::other("the server ended a stream")),
            kind::SETTINGS if flags & ACK == 0 => self.tcp.write_all(&frame(kind, ACK, 0, &[])),
            kind::PING if flags & ACK == 0 => self.tcp.write_all(&frame(kind, ACK, 0, payload)),
            _ => Ok(()),
        }
    }

    fn take_data(&mut self, stream: u32, payload: &[u8]) -> io::Result<()> {
        let mut partial = self.partial.remove(&stream).unwrap_or_default();
        partial.extend_from_slice(payload);
        let mut rest = &partial[..];
        while let Some(([_, len @ ..], more)) = rest.split_first_chunk::<MESSAGE_HEAD_BYTES>()
            && let Some((message, after)) = more.split_at_checked(u32::from_be_bytes(*len) as usize)
        {
            let arrived = match stream == self.watch {
                true => Events::decode(message)?.events.len(),
                false => 1,
            };
            let surplus = || io::Error::other("the server sent more than was asked for");
            self.awaited = self.awaited.checked_sub(arrived).ok_or_else(surplus)?;
            rest = after;
        }
        if !rest.is_empty() {
            partial.drain(..partial.len() - rest.len());
            self.partial.insert(stream, partial);
        }
        self.unacknowledged += payload.len() as u32;
        if self.unacknowledged < WINDOW_BYTES / 2 {
            return Ok(());
        }
        // A stream's own window is not renewed: it outlasts the longest measurement.
        let more = std::mem::take(&mut self.unacknowledged).to_be_bytes();
        self.tcp.write_all(&frame(kind::WINDOW_UPDATE, 0, 0, &more))
    }
}
