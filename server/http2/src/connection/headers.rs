//! Handles incoming HEADERS and CONTINUATION frames. Requests that violate RFC 9113, section 8, are
//! rejected here, before they reach the handler.

use super::receive::{STREAM_WORK, wrong_size};
use super::streams::Stream;
use super::{Connection, GoAwayState, Handler, Role};
use crate::error::{Code, ConnectionError, Result};
use crate::frame::{self, Frame, flag};
use crate::hpack::{Field, Fields, Malformed};

/// Maximum encoded size of a header block, as in etcd. Fields beyond the header list limit are
/// decoded and discarded.
const BLOCK_BYTES_MAX: usize = 16 << 20;

/// Maximum number of small CONTINUATION frames in one header block.
const SMALL_FRAMES_MAX: usize = 256;

/// A CONTINUATION frame below this size counts as small.
const SMALL_FRAME_BYTES: usize = 1 << 10;

/// A header block that is still waiting for END_HEADERS.
#[derive(Debug)]
pub(super) struct OpenBlock {
    pub id: u32,
    end_stream: bool,
    /// The HEADERS frame was invalid, so the stream is reset once the block is decoded.
    is_wrong: bool,
    bytes: usize,
    frames: usize,
}

impl<S> Connection<S> {
    /// Returns the bytes buffered for an incomplete header block.
    #[must_use]
    pub fn block_held(&self) -> usize {
        match self.block {
            Some(_) => self.decoder.held() + self.list.held(),
            None => 0,
        }
    }

    /// Stops buffering the incomplete header block and marks its list as too large.
    pub fn drop_block(&mut self) {
        if self.block.is_some() {
            self.decoder.shed(&mut self.list);
        }
    }

    pub(super) fn headers<H: Handler<Stream = S>>(
        &mut self,
        frame: Frame<'_>,
        handler: &mut H,
    ) -> Result {
        let padded = "padding longer than its frame";
        let mut piece = frame.unpadded().ok_or(ConnectionError::protocol(padded))?;
        let head = frame.head;
        let mut is_wrong = false;
        if head.has(flag::PRIORITY) {
            let (priority, rest) = piece.split_at_checked(5).ok_or(wrong_size())?;
            is_wrong = frame::depends_on(priority) == Some(head.stream);
            piece = rest;
        }
        if head.stream == 0 {
            return Err(ConnectionError::protocol("HEADERS on stream 0"));
        }
        let block = OpenBlock {
            id: head.stream,
            end_stream: head.has(flag::END_STREAM),
            is_wrong,
            bytes: piece.len(),
            frames: 0,
        };
        let max = self.config.header_bytes_max as usize;
        self.decoder.begin(&mut self.list, max);
        self.block_piece(block, piece, head.has(flag::END_HEADERS), handler)
    }

    pub(super) fn continuation<H: Handler<Stream = S>>(
        &mut self,
        frame: Frame<'_>,
        handler: &mut H,
    ) -> Result {
        let Some(mut block) = self.block.take() else {
            return Err(ConnectionError::protocol("unexpected CONTINUATION"));
        };
        block.bytes += frame.payload.len();
        block.frames += 1;
        let small = block.frames.saturating_sub(block.bytes / SMALL_FRAME_BYTES);
        if block.bytes > BLOCK_BYTES_MAX || small > SMALL_FRAMES_MAX {
            let what = "header block too large or too fragmented";
            return Err(ConnectionError::new(Code::ENHANCE_YOUR_CALM, what));
        }
        self.block_piece(
            block,
            frame.payload,
            frame.head.has(flag::END_HEADERS),
            handler,
        )
    }

    fn block_piece<H: Handler<Stream = S>>(
        &mut self,
        block: OpenBlock,
        piece: &[u8],
        last: bool,
        handler: &mut H,
    ) -> Result {
        let before = self.decoder.work();
        let read = self.decoder.read(piece, last, &mut self.list);
        self.work += self.decoder.work() - before;
        read.map_err(|Malformed| {
            ConnectionError::new(Code::COMPRESSION_ERROR, "invalid HPACK encoding")
        })?;
        if !last {
            self.block = Some(block);
            return Ok(());
        }
        let result = self.header_list(&block, handler);
        if self.role == Role::Client {
            let whole = (block.frames == 0).then_some(piece);
            (self.prediction).learn(whole, block.end_stream, &mut self.list);
        }
        self.list.clear();
        result
    }

    fn header_list<H: Handler<Stream = S>>(
        &mut self,
        block: &OpenBlock,
        handler: &mut H,
    ) -> Result {
        let (id, end) = (block.id, block.end_stream);
        if self.streams.get_mut(id).is_some() {
            return self.more_headers(block, handler);
        }
        if self.role == Role::Client {
            return self.late(id);
        }
        if id.is_multiple_of(2) {
            return Err(ConnectionError::protocol("even stream ID from a client"));
        }
        if id <= self.peer_last {
            return self.late_headers(id);
        }
        self.note_skipped(id);
        self.peer_last = id;
        if let GoAwayState::Said(last) = self.leaving
            && id > last
        {
            return Ok(());
        }
        if self.streams.len() >= self.config.streams_max as usize {
            return self.refuse(id, Code::REFUSED_STREAM);
        }
        let fields = self.list.fields();
        let content_length = match check_request(fields) {
            Ok(length) if !block.is_wrong && (!end || length.is_none_or(|n| n == 0)) => length,
            _ => return self.refuse(id, Code::PROTOCOL_ERROR),
        };
        self.work += STREAM_WORK;
        match handler.opened(id, fields, end) {
            Ok(user) => {
                let window = i64::from(self.config.stream_window_bytes);
                let mut stream = Stream::new(user, window, self.turn);
                stream.received_end = end;
                stream.body_left = content_length;
                self.streams.insert(id, stream);
                Ok(())
            }
            Err(code) => self.refuse(id, code),
        }
    }

    /// Handles response headers or trailers on an open stream.
    fn more_headers<H: Handler<Stream = S>>(
        &mut self,
        block: &OpenBlock,
        handler: &mut H,
    ) -> Result {
        let (id, end) = (block.id, block.end_stream);
        let Some(stream) = self.streams.get_mut(id) else {
            return Ok(());
        };
        if stream.received_end {
            return self.fail(id, Code::STREAM_CLOSED, handler);
        }
        let fields = self.list.fields();
        let is_right = match self.role {
            // Trailers must end the request.
            Role::Server => end && is_trailers(fields) && stream.body_left.is_none_or(|n| n == 0),
            Role::Client => fields.is_well_formed(),
        };
        if !is_right || block.is_wrong {
            return self.fail(id, Code::PROTOCOL_ERROR, handler);
        }
        stream.received_end = end;
        match handler.headers(id, &mut stream.user, fields, end) {
            Ok(()) => {
                self.close_if_over(id);
                Ok(())
            }
            Err(code) => self.fail(id, code, handler),
        }
    }

    /// Handles headers for a stream that is closed or whose ID was skipped.
    fn late_headers(&mut self, id: u32) -> Result {
        if self.forgotten.contains(&id) {
            return Ok(());
        }
        if self.skipped.iter().any(|skipped| skipped.contains(&id)) {
            let what = "stream ID lower than an earlier one";
            return Err(ConnectionError::protocol(what));
        }
        let what = "HEADERS on a closed stream";
        Err(ConnectionError::new(Code::STREAM_CLOSED, what))
    }
}

/// Validates request headers and returns the `content-length`, if present.
fn check_request(fields: Fields<'_>) -> Result<Option<u64>, Malformed> {
    if !fields.is_well_formed() {
        return Err(Malformed);
    }
    let mut seen = [false; 4];
    for Field { name, value } in fields.pseudo() {
        let at = if name == b":method" {
            0
        } else if name == b":scheme" {
            1
        } else if name == b":path" && !value.is_empty() {
            2
        } else if name == b":authority" {
            3
        } else {
            return Err(Malformed);
        };
        if std::mem::replace(&mut seen[at], true) {
            return Err(Malformed);
        }
    }
    let mut content_length = None;
    for field in fields.regular().filter(|it| it.name == b"content-length") {
        let length = number(field.value).ok_or(Malformed)?;
        if content_length.replace(length).is_some_and(|n| n != length) {
            return Err(Malformed);
        }
    }
    // An oversized list was truncated, which may have dropped the required pseudo-headers.
    let is_whole = matches!(seen, [true, true, true, _]) || fields.is_too_large();
    is_whole.then_some(content_length).ok_or(Malformed)
}

fn is_trailers(fields: Fields<'_>) -> bool {
    fields.is_well_formed() && fields.iter().all(|f| f.name.first() != Some(&b':'))
}

fn number(digits: &[u8]) -> Option<u64> {
    let plain = !digits.is_empty() && digits.iter().all(u8::is_ascii_digit);
    let digits = std::str::from_utf8(digits).ok().filter(|_| plain)?;
    digits.parse().ok()
}
