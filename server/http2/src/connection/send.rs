//! Writes outgoing frames.

use super::awaiting::Sent;
use super::streams::{Closed, End, OwnedField, SendState, Stream};
use super::{Connection, GoAwayState, Handler, KEEPALIVE_PING, Role, SHUTDOWN_PING};
use crate::error::Code;
use crate::frame::{self, HEAD_BYTES, Head, WINDOW_MAX, flag, kind};
use crate::hpack::{Encoder, Field};
use crate::output::Output;
use crate::pieces::Pieces;

/// High-water mark of the output. Above it data stays queued in its stream, so that one response
/// cannot block all others and a reset can drop data before it is copied.
const OUTPUT_MARK_BYTES: usize = 512 << 10;

/// Largest DATA frame, whatever the peer allows. Other streams cannot pass a frame.
const DATA_BYTES_MAX: usize = 64 << 10;

/// A longer body is not worth a copy.
const WHOLE_BYTES_MAX: usize = 4 << 10;

/// Encodes the fields of a header block. Add pseudo-headers first.
#[derive(Debug)]
pub struct Block<'a> {
    encoder: &'a mut Encoder,
    out: &'a mut Vec<u8>,
}

/// The last encoding of some fields on one connection.
#[derive(Debug, Default)]
pub struct Encoded {
    bytes: Vec<u8>,
    /// The encoder's changes before it, so that one which changed the table is never reused.
    changes: Option<u64>,
}

impl Block<'_> {
    /// Adds `fields`, which must be those of every earlier call with `last`. Skips their lookup if
    /// the HPACK table has not changed since.
    pub fn repeated(&mut self, last: &mut Encoded, fields: impl FnOnce(&mut Block<'_>)) {
        if last.changes != Some(self.encoder.changes()) {
            last.changes = Some(self.encoder.changes());
            last.bytes.clear();
            fields(&mut Block {
                encoder: self.encoder,
                out: &mut last.bytes,
            });
        }
        self.out.extend_from_slice(&last.bytes);
    }

    /// Adds a frequently repeated field, using the HPACK tables.
    pub fn common(&mut self, name: &[u8], value: &[u8]) {
        self.encoder.common(Field { name, value }, self.out);
    }

    /// Adds a rarely repeated field, without inserting it into the dynamic table.
    pub fn unique(&mut self, name: &[u8], value: &[u8]) {
        self.encoder.unique(Field { name, value }, self.out);
    }
}

impl<S> Connection<S> {
    /// Opens a stream (clients only). Returns `None` and drops `user` if the peer's stream limit is
    /// reached, the peer has sent GOAWAY or stream IDs are exhausted.
    pub fn open(&mut self, user: S, end: bool, fields: impl FnOnce(&mut Block<'_>)) -> Option<u32> {
        let id = self.next_id()?;
        let window = i64::from(self.config.stream_window_bytes);
        let mut stream = Stream::new(user, window, self.turn);
        if end {
            stream.end = End::Sent;
        }
        self.streams.insert(id, stream);
        self.write_headers(id, end, fields);
        Some(id)
    }

    /// Whether a body of `len` bytes is short and could be sent now.
    #[must_use]
    pub fn can_send_whole(&self, len: usize) -> bool {
        let window = self.sending.initial().min(self.send_window);
        len <= WHOLE_BYTES_MAX && len as i64 <= window && self.out.len() < OUTPUT_MARK_BYTES
    }

    /// As [`Connection::open`], and sends the whole `body`, which it [can](Self::can_send_whole).
    pub fn open_whole(
        &mut self,
        user: S,
        fields: impl FnOnce(&mut Block<'_>),
        body: &[u8],
    ) -> Option<u32> {
        assert!(self.can_send_whole(body.len()), "the windows have room");
        let (id, body_bytes) = (self.next_id()?, body.len() as u32);
        self.write_headers(id, false, fields);
        frame::write(self.out.tail(), kind::DATA, flag::END_STREAM, id, body);
        self.send_window -= i64::from(body_bytes);
        self.streams.insert_sent(id, Sent { user, body_bytes });
        Some(id)
    }

    fn next_id(&mut self) -> Option<u32> {
        let full = self.streams.len() >= self.peer_streams_max as usize;
        if full || self.peer_goaway.is_some() || i64::from(self.own_next) > WINDOW_MAX {
            return None;
        }
        self.own_next += 2;
        Some(self.own_next - 2)
    }

    /// Sends headers on an open stream.
    pub fn headers_out(
        &mut self,
        id: u32,
        end: bool,
        fields: impl FnOnce(&mut Block<'_>),
    ) -> Result<(), Closed> {
        self.streams.sendable(id)?;
        self.write_headers(id, end, fields);
        if end {
            self.ended(id);
        }
        Ok(())
    }

    /// Sends body data. Returns the number of bytes left queued by flow control or a full output;
    /// [`Handler::moved`] reports their progress.
    pub fn data_out(&mut self, id: u32, mut body: Pieces, end: bool) -> Result<usize, Closed> {
        let stream = self.streams.sendable(id)?;
        if stream.waiting.is_empty() {
            let mut sent_end = false;
            while !sent_end && self.out.len() < OUTPUT_MARK_BYTES {
                let window = self.sending.window(stream).min(self.send_window);
                let n = frame_len(body.len(), window, self.peer_payload_max);
                if n == 0 && !(body.is_empty() && end) {
                    break;
                }
                sent_end = end && n == body.len();
                write_data(&mut self.out, id, &mut body, n, sent_end);
                self.has_sent = true;
                self.sending.shift(id, stream, -(n as i64));
                self.send_window -= n as i64;
            }
            if sent_end {
                self.ended(id);
                return Ok(0);
            }
        }
        let waits = body.len();
        if waits == 0 && !end {
            return Ok(0);
        }
        self.queued += waits;
        stream.waiting.append(body);
        if end {
            stream.end = End::Data;
        }
        self.sending.queue_up(id, stream);
        Ok(waits)
    }

    /// Ends a stream with trailers, after any queued data. On a server this closes the stream even
    /// if the client has not ended its side.
    pub fn trailers_out(&mut self, id: u32, fields: &[(&[u8], &[u8], bool)]) -> Result<(), Closed> {
        let stream = self.streams.sendable(id)?;
        if stream.waiting.is_empty() {
            self.write_headers(id, true, |block| put_fields(block, fields.iter().copied()));
            self.ended(id);
            return Ok(());
        }
        let own = |(name, value, common): &(&[u8], &[u8], bool)| -> OwnedField {
            ((*name).into(), (*value).into(), *common)
        };
        stream.end = End::Trailers(fields.iter().map(own).collect());
        Ok(())
    }

    /// Resets a stream, drops its queued data, and returns its user state and the bytes dropped.
    pub fn reset_out(&mut self, id: u32, code: Code) -> Option<(S, usize)> {
        let stream = self.take_out(id)?;
        self.write_reset(id, code);
        Some((stream.user, stream.waiting.len()))
    }

    pub(super) fn write_reset(&mut self, id: u32, code: Code) {
        self.forget(id);
        frame::write_number(self.out.tail(), kind::RST_STREAM, id, code.0);
    }

    /// Moves queued data to the output, one frame per stream in round-robin order, as far as flow
    /// control and the high-water mark allow.
    pub fn pump<H: Handler<Stream = S>>(&mut self, handler: &mut H) {
        while self.out.len() < OUTPUT_MARK_BYTES
            && let Some(id) = self.sending.next(&mut self.streams)
        {
            let Some(stream) = self.streams.get_mut(id) else {
                self.sending.was_stale();
                continue;
            };
            let waiting = stream.waiting.len();
            let window = self.sending.window(stream);
            let n = frame_len(waiting, window.min(self.send_window), self.peer_payload_max);
            if n == 0 && waiting > 0 {
                if self.send_window <= 0 && window > 0 {
                    // Only the connection window is exhausted, so the stream stays first in line.
                    self.sending.put_back(id);
                    return;
                }
                self.sending.requeue(id, stream);
                continue;
            }
            let last = n == waiting;
            let end = last && matches!(stream.end, End::Data);
            if n > 0 || end {
                write_data(&mut self.out, id, &mut stream.waiting, n, end);
                self.has_sent = true;
                self.sending.shift(id, stream, -(n as i64));
                self.send_window -= n as i64;
                self.queued -= n;
                handler.moved(id, &mut stream.user, n);
            }
            if end {
                stream.place = SendState::None;
                self.ended(id);
            } else if last && let End::Trailers(fields) = &mut stream.end {
                let fields = std::mem::take(fields);
                stream.place = SendState::None;
                let all = fields
                    .iter()
                    .map(|(name, value, common)| (&**name, &**value, *common));
                self.write_headers(id, true, |block| put_fields(block, all));
                self.ended(id);
            } else {
                self.sending.requeue(id, stream);
            }
        }
    }

    /// Returns a stream's flow-control credit for `bytes` consumed bytes. The connection's is
    /// returned on receipt, so that a stream which is not consumed holds back no other.
    pub fn release(&mut self, id: u32, bytes: usize) {
        let Some(stream) = self.streams.get_mut(id) else {
            return;
        };
        stream.receive_owed += bytes as i64;
        let half = stream.receive_owed * 2 >= i64::from(self.announced_window_bytes);
        if half && !stream.received_end {
            stream.receive_window += stream.receive_owed;
            let owed = std::mem::take(&mut stream.receive_owed) as u32;
            frame::write_number(self.out.tail(), kind::WINDOW_UPDATE, id, owed);
        }
    }

    /// While streams are [narrow](Connection::narrow_streams), lets the peer send `bytes` more on
    /// one at once. Later calls of [`Connection::release`] pay that back.
    pub fn lend(&mut self, id: u32, bytes: usize) {
        let is_narrow = self.announced_window_bytes < self.config.stream_window_bytes;
        let stream = self.streams.get_mut(id).filter(|it| !it.received_end);
        if let Some(stream) = stream.filter(|_| bytes > 0 && is_narrow) {
            stream.receive_window += bytes as i64;
            stream.receive_owed -= bytes as i64;
            frame::write_number(self.out.tail(), kind::WINDOW_UPDATE, id, bytes as u32);
        }
    }

    /// Asks the peer to send no more than `bytes` ahead on each stream, or with `None` as much as
    /// at first. Only the configured window is enforced, since frames may be on their way.
    pub fn narrow_streams(&mut self, bytes: Option<u32>) {
        let configured = self.config.stream_window_bytes;
        let bytes = bytes.map_or(configured, |bytes| bytes.min(configured));
        if std::mem::replace(&mut self.announced_window_bytes, bytes) == bytes {
            return;
        }
        let name = frame::setting::INITIAL_WINDOW_SIZE.to_be_bytes();
        let payload = [&name[..], &bytes.to_be_bytes()].concat();
        frame::write(self.out.tail(), kind::SETTINGS, 0, 0, &payload);
        // What a stream is owed may now be more than its window.
        for id in Vec::from_iter(self.streams.all().map(|(id, _)| id)) {
            self.release(id, 0);
        }
    }

    /// Stops or resumes opening the connection's receive window. Frames other than DATA, such as
    /// resets and pings, arrive either way.
    pub fn withhold_credit(&mut self, withholds: bool) {
        self.withholds_credit = withholds;
        self.consumed(0);
    }

    /// Sends a keepalive PING.
    pub fn ping(&mut self) {
        self.write_ping(0, KEEPALIVE_PING);
    }

    /// Sends a WINDOW_UPDATE and a PING if data has arrived since the last such PING was answered.
    /// gRPC for Go estimates the bandwidth so.
    pub fn probe_bandwidth(&mut self) {
        if self.receive_owed > 0 && self.owed_at_probe.is_some_and(|it| it != self.receive_owed) {
            self.owed_at_probe = None;
            self.give_credit();
            self.write_ping(0, super::PROBE_PING);
        }
    }

    /// Starts a graceful shutdown. Open streams run to completion, as do those that the peer opens
    /// before it receives the GOAWAY.
    pub fn leave(&mut self) {
        if self.leaving == GoAwayState::No {
            self.leaving = GoAwayState::Begun;
            self.write_goaway(WINDOW_MAX as u32, Code::NO_ERROR, b"");
            self.write_ping(0, SHUTDOWN_PING);
        }
    }

    /// Sends the final GOAWAY with `code`.
    pub fn go_away(&mut self, code: Code) {
        self.go_away_with_debug_data(code, b"");
    }

    /// Like [`Connection::go_away`], with debug data that the peer may display.
    pub fn go_away_with_debug_data(&mut self, code: Code, words: &[u8]) {
        self.leaving = GoAwayState::Said(self.peer_last);
        self.write_goaway(self.peer_last, code, words);
    }

    fn write_goaway(&mut self, last: u32, code: Code, words: &[u8]) {
        let both = u64::from(last) << 32 | u64::from(code.0);
        let payload = [&both.to_be_bytes()[..], words].concat();
        frame::write(self.out.tail(), kind::GOAWAY, 0, 0, &payload);
    }

    pub(super) fn write_ping(&mut self, flags: u8, payload: [u8; 8]) {
        frame::write(self.out.tail(), kind::PING, flags, 0, &payload);
    }

    fn write_headers(&mut self, id: u32, end: bool, fields: impl FnOnce(&mut Block<'_>)) {
        self.has_sent = true;
        let out = self.out.tail();
        let start = out.len();
        out.extend_from_slice(&[0; HEAD_BYTES]);
        self.encoder.begin(out);
        fields(&mut Block {
            encoder: &mut self.encoder,
            out,
        });
        let len = out.len() - start - HEAD_BYTES;
        let end_stream = if end { flag::END_STREAM } else { 0 };
        if len <= self.peer_payload_max {
            let head = Head {
                len,
                kind: kind::HEADERS,
                flags: flag::END_HEADERS | end_stream,
                stream: id,
            };
            out[start..start + HEAD_BYTES].copy_from_slice(&head.bytes());
            return;
        }
        let block = out.split_off(start + HEAD_BYTES);
        out.truncate(start);
        let frames = block.chunks(self.peer_payload_max);
        let count = frames.len();
        for (at, piece) in frames.enumerate() {
            let (kind, flags) = match at {
                0 => (kind::HEADERS, end_stream),
                _ if at + 1 == count => (kind::CONTINUATION, flag::END_HEADERS),
                _ => (kind::CONTINUATION, 0),
            };
            frame::write(out, kind, flags, id, piece);
        }
    }

    /// Updates a stream after its END_STREAM was written.
    fn ended(&mut self, id: u32) {
        let Some(stream) = self.streams.get_mut(id) else {
            return;
        };
        stream.end = End::Sent;
        if stream.received_end {
            self.take_out(id);
        } else if self.role == Role::Server {
            // The rest of the request will not be read.
            self.reset_out(id, Code::NO_ERROR);
        }
    }

    pub(super) fn close_if_over(&mut self, id: u32) {
        if let Some(stream) = self.streams.get(id)
            && stream.received_end
            && matches!(stream.end, End::Sent)
        {
            self.take_out(id);
        }
    }

    /// Returns a stream's send window. That of a closed stream is unlimited.
    #[must_use]
    pub fn window(&self, id: u32) -> usize {
        let window = |stream| usize::try_from(self.sending.window(stream)).unwrap_or(0);
        self.streams.get(id).map_or(usize::MAX, window)
    }

    /// Iterates over the streams that wait for their own window: user state and queued bytes.
    pub fn blocked(&mut self) -> impl Iterator<Item = (&mut S, usize)> {
        let all = self.streams.all().map(|(_, stream)| stream);
        let blocked = all.filter(|stream| stream.place == SendState::Blocked);
        blocked.map(|stream| (&mut stream.user, stream.waiting.len()))
    }

    /// Iterates over the user state of all open streams.
    pub fn streams(&mut self) -> impl Iterator<Item = &mut S> {
        self.streams.all().map(|(_, stream)| &mut stream.user)
    }

    /// Resets every stream that has queued data and `is_chosen`, drops the data and calls
    /// [`Handler::reset`].
    pub fn reset_waiting<H: Handler<Stream = S>>(
        &mut self,
        code: Code,
        handler: &mut H,
        is_chosen: impl Fn(&S) -> bool,
    ) {
        let all = self.streams.all();
        let waits = all.filter(|(_, s)| !s.waiting.is_empty() && is_chosen(&s.user));
        let ids = waits.map(|(id, _)| id).collect();
        self.reset_each(ids, code, handler);
    }

    /// The same for all streams.
    pub fn reset_all<H: Handler<Stream = S>>(&mut self, code: Code, handler: &mut H) {
        let ids = self.streams.all().map(|(id, _)| id).collect();
        self.reset_each(ids, code, handler);
    }

    fn reset_each<H: Handler<Stream = S>>(&mut self, ids: Vec<u32>, code: Code, handler: &mut H) {
        for id in ids {
            if let Some(stream) = self.take_out(id) {
                handler.reset(id, stream.user, code, stream.waiting.len());
                self.write_reset(id, code);
            }
        }
    }

    /// Removes a stream and releases its share of the queued bytes.
    pub(super) fn take_out(&mut self, id: u32) -> Option<Box<Stream<S>>> {
        let stream = self.streams.remove(id)?;
        self.sending.remove(id, &stream, &self.streams);
        self.queued -= stream.waiting.len();
        Some(stream)
    }

    /// Credits the connection's receive window. Sends WINDOW_UPDATE once half the window is owed.
    pub(super) fn consumed(&mut self, bytes: i64) {
        self.receive_owed += bytes;
        if !self.withholds_credit && self.receive_owed * 2 >= i64::from(self.config.window_bytes) {
            self.give_credit();
        }
    }

    fn give_credit(&mut self) {
        self.receive_window += self.receive_owed;
        let owed = std::mem::take(&mut self.receive_owed) as u32;
        frame::write_number(self.out.tail(), kind::WINDOW_UPDATE, 0, owed);
    }
}

/// Returns how many of `waiting` bytes fit in the next DATA frame.
fn frame_len(waiting: usize, window: i64, payload_max: usize) -> usize {
    let window = usize::try_from(window).unwrap_or(0);
    waiting.min(window).min(payload_max).min(DATA_BYTES_MAX)
}

fn put_fields<'f>(block: &mut Block<'_>, fields: impl Iterator<Item = (&'f [u8], &'f [u8], bool)>) {
    for (name, value, common) in fields {
        if common {
            block.common(name, value);
        } else {
            block.unique(name, value);
        }
    }
}

fn write_data(out: &mut Output, id: u32, body: &mut Pieces, n: usize, end: bool) {
    let head = Head {
        len: n,
        kind: kind::DATA,
        flags: if end { flag::END_STREAM } else { 0 },
        stream: id,
    };
    head.write(out.tail());
    body.move_to(n, out);
}
