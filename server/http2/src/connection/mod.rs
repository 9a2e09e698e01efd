//! One endpoint of a connection. `receive` handles incoming frames, `headers` handles header blocks
//! and `send` writes frames. This file holds their shared state.

mod awaiting;
mod headers;
mod prediction;
mod receive;
mod schedule;
mod send;
mod streams;

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use crate::config::Config;
use crate::error::{Code, ConnectionError};
use crate::frame::{self, PREFACE, WINDOW_DEFAULT, kind, setting};
use crate::hpack::{self, Fields};
use crate::output::Output;
use prediction::Prediction;
use schedule::Schedule;
pub use send::{Block, Encoded};
pub use streams::Closed;
use streams::Streams;

/// Number of locally reset streams to remember, so that their late frames can be ignored.
const RECENT_RESETS_MAX: usize = 128;

/// Number of ranges of stream IDs skipped by the peer to remember.
const SKIPPED_MAX: usize = 16;

/// Maximum bytes of acknowledgements queued for a peer that does not read.
const CONTROL_BYTES_MAX: usize = 256 << 10;

/// Rapid reset limit: how many streams the peer may cancel in the turn that opened them. The count
/// carries over while turns exhaust their work budget; see [`Connection::begin_turn`].
const RESETS_MAX: usize = 1024;

/// Which end of the connection this is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Opens streams.
    Client,
    /// Accepts streams and responds on them.
    Server,
}

/// Callbacks for stream events. They run inside [`Connection::receive`] and [`Connection::pump`]
/// and cannot call back into the connection: record the event and act on it afterwards. Returning
/// an error resets the stream with that code.
pub trait Handler {
    /// Per-stream user state.
    type Stream;

    /// Called when the peer opens a stream (servers only). `end` is the END_STREAM flag.
    fn opened(&mut self, id: u32, fields: Fields<'_>, end: bool) -> Result<Self::Stream, Code>;

    /// Called for response headers or trailers on an open stream.
    fn headers(
        &mut self,
        id: u32,
        stream: &mut Self::Stream,
        fields: Fields<'_>,
        end: bool,
    ) -> Result<(), Code>;

    /// Called with body data. Returns the number of bytes consumed; the rest count against the
    /// stream's flow-control window until [`Connection::release`].
    fn data(
        &mut self,
        id: u32,
        stream: &mut Self::Stream,
        data: &[u8],
        end: bool,
    ) -> Result<usize, Code>;

    /// Called when the peer resets a stream or causes a stream error. `unsent` queued bytes were
    /// dropped.
    fn reset(&mut self, id: u32, stream: Self::Stream, code: Code, unsent: usize);

    /// Called when `bytes` of a stream's queued data have moved to the output.
    fn moved(&mut self, id: u32, stream: &mut Self::Stream, bytes: usize);

    /// Called when a WINDOW_UPDATE opens the send window of a stream that has nothing queued.
    fn window_opened(&mut self, _stream: &mut Self::Stream) {}
}

/// One endpoint of an HTTP/2 connection. `S` is the per-stream user state.
#[derive(Debug)]
pub struct Connection<S> {
    role: Role,
    config: Config,
    decoder: hpack::Decoder,
    encoder: hpack::Encoder,
    list: hpack::List,
    prediction: Prediction,
    /// The part of the client preface that is still expected.
    preface: &'static [u8],
    /// Whether the peer's initial SETTINGS frame has arrived.
    greeted: bool,
    /// A partially received frame.
    partial: Vec<u8>,
    block: Option<headers::OpenBlock>,
    streams: Streams<S>,
    sending: Schedule,
    /// Recently reset streams, for which the peer may still have frames in flight.
    forgotten: VecDeque<u32>,
    skipped: VecDeque<RangeInclusive<u32>>,
    peer_last: u32,
    own_next: u32,
    send_window: i64,
    /// Bytes the peer may still send, and bytes consumed since the last WINDOW_UPDATE.
    receive_window: i64,
    receive_owed: i64,
    withholds_credit: bool,
    /// The receive window of a new stream, as the peer was last told.
    announced_window_bytes: u32,
    peer_payload_max: usize,
    peer_streams_max: u32,
    queued: usize,
    out: Output,
    written: usize,
    /// Bytes of control frame replies written since the output was last empty.
    control_bytes: usize,
    /// Streams cancelled in the turn that opened them, since the last turn that ended under budget.
    resets: usize,
    /// The current turn, the work done in it, and whether it exhausted its budget.
    turn: u64,
    work: usize,
    is_spent: bool,
    /// Number of complete frames received. A header block counts as one.
    finished: u64,
    /// Number of consecutive no-op frames.
    idle_frames: usize,
    pings: u32,
    /// `receive_owed` when the last bandwidth probe was answered. `None` while one is on its way.
    owed_at_probe: Option<i64>,
    has_sent: bool,
    leaving: GoAwayState,
    peer_goaway: Option<u32>,
}

/// Progress of this endpoint's graceful shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GoAwayState {
    No,
    /// The first GOAWAY was sent. Streams are accepted until the PING after it is acknowledged.
    Begun,
    /// The final GOAWAY was sent. Streams with a higher ID are ignored.
    Said(u32),
}

/// Payload of the ping that follows the first GOAWAY.
const SHUTDOWN_PING: [u8; 8] = *b"leaving!";

const KEEPALIVE_PING: [u8; 8] = *b"alive?\0\0";

const PROBE_PING: [u8; 8] = *b"how far?";

impl<S> Connection<S> {
    /// Creates a connection and queues its preface and SETTINGS in the output.
    #[must_use]
    pub fn new(role: Role, config: Config) -> Self {
        let mut connection = Self {
            role,
            config,
            decoder: hpack::Decoder::default(),
            encoder: hpack::Encoder::default(),
            list: hpack::List::default(),
            prediction: Prediction::default(),
            preface: if role == Role::Server { PREFACE } else { &[] },
            greeted: false,
            partial: Vec::new(),
            block: None,
            streams: Streams::new(config.stream_window_bytes),
            sending: Schedule::default(),
            forgotten: VecDeque::new(),
            skipped: VecDeque::new(),
            peer_last: 0,
            own_next: 1,
            send_window: WINDOW_DEFAULT,
            receive_window: i64::from(config.window_bytes).max(WINDOW_DEFAULT),
            receive_owed: 0,
            withholds_credit: false,
            owed_at_probe: Some(0),
            announced_window_bytes: config.stream_window_bytes,
            peer_payload_max: frame::PAYLOAD_BYTES_DEFAULT,
            peer_streams_max: u32::MAX,
            queued: 0,
            out: Output::default(),
            written: 0,
            control_bytes: 0,
            resets: 0,
            turn: 0,
            work: 0,
            is_spent: false,
            finished: 0,
            idle_frames: 0,
            pings: 0,
            has_sent: false,
            leaving: GoAwayState::No,
            peer_goaway: None,
        };
        connection.greet();
        connection
    }

    fn greet(&mut self) {
        let config = &self.config;
        let out = self.out.tail();
        let first = match self.role {
            Role::Server => (setting::MAX_CONCURRENT_STREAMS, config.streams_max),
            Role::Client => {
                out.extend_from_slice(PREFACE);
                (setting::ENABLE_PUSH, 0)
            }
        };
        let settings = [
            first,
            (setting::INITIAL_WINDOW_SIZE, config.stream_window_bytes),
            (setting::MAX_HEADER_LIST_SIZE, config.header_bytes_max),
        ];
        let mut payload = Vec::with_capacity(6 * settings.len());
        for (name, value) in settings {
            payload.extend(name.to_be_bytes());
            payload.extend(value.to_be_bytes());
        }
        frame::write(out, kind::SETTINGS, 0, 0, &payload);
        let more = self.receive_window - WINDOW_DEFAULT;
        if more > 0 {
            frame::write_number(out, kind::WINDOW_UPDATE, 0, more as u32);
        }
    }

    /// Returns the bytes to write to the socket. Report progress with [`Connection::sent`].
    #[must_use]
    pub fn output(&self) -> &Output {
        &self.out
    }

    /// Removes `bytes` written bytes from the front of the output.
    pub fn sent(&mut self, bytes: usize) {
        self.out.advance(bytes);
        self.written = self.written.wrapping_add(bytes);
        if self.out.is_empty() {
            self.control_bytes = 0;
        }
    }

    /// Returns the wrapping total of the bytes reported to [`Connection::sent`].
    #[must_use]
    pub fn written(&self) -> usize {
        self.written
    }

    /// Returns the bytes queued in streams, blocked by flow control or by a full output.
    #[must_use]
    pub fn queued(&self) -> usize {
        self.queued
    }

    /// Starts a turn with a fresh work budget. Also clears the rapid reset count, unless the
    /// previous turn exhausted its budget.
    pub fn begin_turn(&mut self) {
        if !std::mem::take(&mut self.is_spent) {
            self.resets = 0;
        }
        self.turn += 1;
        self.work = 0;
    }

    /// Returns the work done in this turn, in the units of [`Connection::receive_some`].
    #[must_use]
    pub fn work(&self) -> usize {
        self.work
    }

    /// Returns the sequence number of the partially received frame or header block, if there is
    /// one. The number stays the same until that frame or block is complete.
    #[must_use]
    pub fn unfinished(&self) -> Option<u64> {
        let is_unfinished = !self.partial.is_empty() || self.block.is_some();
        is_unfinished.then_some(self.finished)
    }

    /// Returns the user state of an open stream.
    pub fn stream(&mut self, id: u32) -> Option<&mut S> {
        self.streams.get_mut(id).map(|stream| &mut stream.user)
    }

    /// Whether the peer's preface and initial SETTINGS have arrived.
    #[must_use]
    pub fn has_peer_settings(&self) -> bool {
        self.greeted
    }

    /// Number of open streams.
    #[must_use]
    pub fn open_streams(&self) -> usize {
        self.streams.len()
    }

    /// Pings received since the last call.
    pub fn take_pings(&mut self) -> u32 {
        std::mem::take(&mut self.pings)
    }

    /// Whether headers or data were written since the last call.
    pub fn take_has_sent(&mut self) -> bool {
        std::mem::take(&mut self.has_sent)
    }

    /// Removes all streams and returns their user state. Call this once the connection has closed.
    pub fn take_streams(&mut self) -> Vec<S> {
        self.queued = 0;
        self.sending.clear();
        self.streams.drain().map(|stream| stream.user).collect()
    }

    /// Whether either endpoint has sent GOAWAY and no streams or output remain.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        let leaving = self.peer_goaway.is_some() || matches!(self.leaving, GoAwayState::Said(_));
        leaving && self.streams.is_empty() && self.out.is_empty()
    }

    /// Whether the peer's SETTINGS have arrived and allow another concurrent stream. Clients check
    /// this before [`Connection::open`], which assumes no limit until then.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.greeted && self.streams.len() < self.peer_streams_max as usize
    }

    /// Whether the peer has sent GOAWAY.
    #[must_use]
    pub fn has_received_goaway(&self) -> bool {
        self.peer_goaway.is_some()
    }

    fn forget(&mut self, id: u32) {
        if self.forgotten.len() == RECENT_RESETS_MAX {
            self.forgotten.pop_front();
        }
        self.forgotten.push_back(id);
    }

    /// Records the stream IDs that the peer skipped by opening `id`. They can no longer be opened.
    fn note_skipped(&mut self, id: u32) {
        let (first, last) = (self.peer_last + 1, id - 1);
        if last <= first {
            return;
        }
        if self.skipped.len() == SKIPPED_MAX {
            self.skipped.pop_front();
        }
        self.skipped.push_back(first..=last);
    }

    /// Counts a no-op frame against the flood limit. Each costs CPU, and no real client sends many.
    fn idle_frame(&mut self) -> Result<(), ConnectionError> {
        self.idle_frames += 1;
        if self.idle_frames > self.config.idle_frames_max {
            let what = "too many no-op frames";
            return Err(ConnectionError::new(Code::ENHANCE_YOUR_CALM, what));
        }
        Ok(())
    }

    fn control(&mut self, bytes: usize) -> Result<(), ConnectionError> {
        self.control_bytes += bytes;
        if self.control_bytes > CONTROL_BYTES_MAX {
            let what = "too many unread control frame responses";
            return Err(ConnectionError::new(Code::ENHANCE_YOUR_CALM, what));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
