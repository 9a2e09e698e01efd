//! Handles incoming frames.

use super::{Connection, GoAwayState, Handler, RESETS_MAX, Role, SHUTDOWN_PING};
use crate::error::{Code, ConnectionError, Result};
use crate::frame::{
    self, Frame, HEAD_BYTES, Head, PAYLOAD_BYTES_DEFAULT, PAYLOAD_BYTES_MAX, WINDOW_MAX, flag,
    kind, setting,
};

/// Maximum capacity that the partial-frame buffer retains between frames.
const KEEP_BYTES: usize = 4 << 10;

/// Maximum payload of an outgoing frame, even if the peer accepts more. Larger frames gain nothing,
/// and each frame moves to the output as a unit.
const PAYLOAD_BYTES_SENT: usize = 64 << 10;

/// Fixed cost of a frame, expressed as the number of bytes that take as long to process.
pub(super) const FRAME_WORK: usize = 64;

/// Cost of serving a new stream, in the same unit.
pub(super) const STREAM_WORK: usize = 512;

impl<S> Connection<S> {
    /// Processes received bytes, which may be split at any boundary. Errors are fatal to the
    /// connection: call [`Connection::go_away`], flush the output and close.
    pub fn receive<H: Handler<Stream = S>>(&mut self, input: &[u8], handler: &mut H) -> Result {
        self.receive_some(input, usize::MAX, handler).map(drop)
    }

    /// Processes received bytes until this turn's work, measured in bytes read and written, reaches
    /// `work_max`. Returns the number of bytes consumed; pass the rest again in a later turn. The
    /// cost of a frame is bounded, so a turn never overshoots `work_max` by much.
    pub fn receive_some<H: Handler<Stream = S>>(
        &mut self,
        all: &[u8],
        work_max: usize,
        handler: &mut H,
    ) -> Result<usize> {
        let mut input = all;
        if !self.preface.is_empty() {
            let n = self.preface.len().min(input.len());
            let (expected, later) = self.preface.split_at(n);
            if &input[..n] != expected {
                return Err(ConnectionError::protocol("no HTTP/2 preface"));
            }
            self.preface = later;
            input = &input[n..];
        }
        if !self.partial.is_empty() && self.work < work_max {
            let mut partial = std::mem::take(&mut self.partial);
            let whole = self.complete(&mut partial, &mut input)?;
            if let Some(head) = whole {
                let payload = &partial[HEAD_BYTES..];
                self.frame(Frame { head, payload }, handler)?;
                partial.clear();
            }
            if partial.capacity() <= KEEP_BYTES || !partial.is_empty() {
                self.partial = partial;
            }
            if whole.is_none() {
                return Ok(all.len());
            }
        }
        while self.work < work_max {
            if let Some(rest) = self.predicted(input, handler) {
                input = rest;
                continue;
            }
            let frame = Head::read(input).map(check_len).transpose()?;
            let frame =
                frame.and_then(|head| Some((head, input.get(HEAD_BYTES..)?.get(..head.len)?)));
            let Some((head, payload)) = frame else {
                self.partial.extend_from_slice(input);
                return Ok(all.len());
            };
            self.frame(Frame { head, payload }, handler)?;
            input = &input[HEAD_BYTES + head.len..];
        }
        self.is_spent = true;
        Ok(all.len() - input.len())
    }

    /// Moves the rest of the current frame from `input` to `partial`. Returns its head once
    /// complete.
    fn complete(&self, partial: &mut Vec<u8>, input: &mut &[u8]) -> Result<Option<Head>> {
        let mut take = |partial: &mut Vec<u8>, len: usize| {
            let n = len.saturating_sub(partial.len()).min(input.len());
            partial.extend_from_slice(&input[..n]);
            *input = &input[n..];
        };
        take(partial, HEAD_BYTES);
        let Some(head) = Head::read(partial) else {
            return Ok(None);
        };
        let head = check_len(head)?;
        take(partial, HEAD_BYTES + head.len);
        Ok((partial.len() == HEAD_BYTES + head.len).then_some(head))
    }

    fn frame<H: Handler<Stream = S>>(&mut self, frame: Frame<'_>, handler: &mut H) -> Result {
        let head = frame.head;
        if !self.greeted {
            if head.kind != kind::SETTINGS || head.has(flag::ACK) {
                return Err(ConnectionError::protocol("the first frame is not SETTINGS"));
            }
            self.greeted = true;
        }
        if let Some(block) = &self.block
            && (head.kind != kind::CONTINUATION || head.stream != block.id)
        {
            return Err(ConnectionError::protocol("expected CONTINUATION"));
        }
        self.work += FRAME_WORK + head.len;
        let before = self.idle_frames;
        let result = self.dispatch(frame, handler);
        if self.idle_frames == before {
            self.idle_frames = 0;
        }
        if self.block.is_none() {
            self.finished += 1;
        }
        result
    }

    fn dispatch<H: Handler<Stream = S>>(&mut self, frame: Frame<'_>, handler: &mut H) -> Result {
        match frame.head.kind {
            kind::DATA => self.data(frame, handler),
            kind::HEADERS => self.headers(frame, handler),
            kind::CONTINUATION => self.continuation(frame, handler),
            kind::RST_STREAM => self.reset_frame(frame, handler),
            kind::SETTINGS => self.settings(frame),
            kind::PING => self.ping_frame(frame),
            kind::WINDOW_UPDATE => self.window_update(frame, handler),
            kind::GOAWAY => self.goaway(frame, handler),
            kind::PRIORITY => self.priority(frame, handler),
            kind::PUSH_PROMISE => Err(ConnectionError::protocol("server push is disabled")),
            // RFC 9113 requires unknown frame types to be ignored.
            _ => self.idle_frame(),
        }
    }

    fn data<H: Handler<Stream = S>>(&mut self, frame: Frame<'_>, handler: &mut H) -> Result {
        let head = frame.head;
        let id = head.stream;
        let padded = "padding longer than its frame";
        let data = frame.unpadded().ok_or(ConnectionError::protocol(padded))?;
        if data.is_empty() && !head.has(flag::END_STREAM) {
            self.idle_frame()?;
        }
        let len = head.len as i64;
        self.receive_window -= len;
        if self.receive_window < 0 {
            let what = "connection window exceeded";
            return Err(ConnectionError::new(Code::FLOW_CONTROL_ERROR, what));
        }
        self.consumed(len);
        let Some(stream) = self.streams.get_mut(id) else {
            return self.late(id);
        };
        if stream.received_end {
            return self.fail(id, Code::STREAM_CLOSED, handler);
        }
        stream.receive_window -= len;
        if stream.receive_window < 0 {
            return self.fail(id, Code::FLOW_CONTROL_ERROR, handler);
        }
        let end = head.has(flag::END_STREAM);
        if !stream.count_body(data.len() as u64, end) {
            return self.fail(id, Code::PROTOCOL_ERROR, handler);
        }
        stream.received_end = end;
        match handler.data(id, &mut stream.user, data, end) {
            Ok(done) => {
                self.release(id, done + (head.len - data.len()));
                self.close_if_over(id);
                Ok(())
            }
            Err(code) => self.fail(id, code, handler),
        }
    }

    /// Validates a PRIORITY frame. The priority itself is ignored.
    fn priority<H: Handler<Stream = S>>(&mut self, frame: Frame<'_>, handler: &mut H) -> Result {
        self.idle_frame()?;
        let id = frame.head.stream;
        if id == 0 {
            return Err(ConnectionError::protocol("PRIORITY on stream 0"));
        }
        if frame.payload.len() != 5 {
            return Err(wrong_size());
        }
        if frame::depends_on(frame.payload) != Some(id) {
            return Ok(());
        }
        if self.is_idle(id) {
            return Err(ConnectionError::protocol("stream depends on itself"));
        }
        match self.streams.get(id) {
            Some(_) => self.fail(id, Code::PROTOCOL_ERROR, handler),
            None => Ok(()),
        }
    }

    fn reset_frame<H: Handler<Stream = S>>(&mut self, frame: Frame<'_>, handler: &mut H) -> Result {
        let code = frame::number(frame.payload).ok_or(wrong_size())?;
        let id = frame.head.stream;
        if self.is_idle(id) {
            let what = "RST_STREAM on an idle stream";
            return Err(ConnectionError::protocol(what));
        }
        if let Some(stream) = self.take_out(id) {
            handler.reset(id, stream.user, Code(code), stream.waiting.len());
            self.resets += usize::from(stream.turn == self.turn);
            if self.role == Role::Server && self.resets > RESETS_MAX {
                let what = "too many rapid stream resets";
                return Err(ConnectionError::new(Code::ENHANCE_YOUR_CALM, what));
            }
        }
        Ok(())
    }

    fn ping_frame(&mut self, Frame { head, payload }: Frame<'_>) -> Result {
        if head.stream != 0 {
            return Err(ConnectionError::protocol("PING on a stream"));
        }
        let echo: [u8; 8] = payload.try_into().map_err(|_| wrong_size())?;
        if head.has(flag::ACK) {
            if echo == SHUTDOWN_PING && self.leaving == GoAwayState::Begun {
                self.go_away(Code::NO_ERROR);
            } else if echo == super::PROBE_PING {
                self.owed_at_probe = Some(self.receive_owed);
            }
            return Ok(());
        }
        self.pings += 1;
        self.write_ping(flag::ACK, echo);
        self.control(HEAD_BYTES + 8)
    }

    fn window_update<H: Handler<Stream = S>>(
        &mut self,
        frame: Frame<'_>,
        handler: &mut H,
    ) -> Result {
        let more = frame::number(frame.payload).ok_or(wrong_size())? & 0x7fff_ffff;
        let id = frame.head.stream;
        if id == 0 {
            self.send_window += i64::from(more);
            if more == 0 {
                return Err(ConnectionError::protocol(
                    "WINDOW_UPDATE with a zero increment",
                ));
            }
            if self.send_window > WINDOW_MAX {
                return Err(ConnectionError::window());
            }
            return Ok(());
        }
        let Some(stream) = self.streams.get_mut(id) else {
            let what = "WINDOW_UPDATE on an idle stream";
            return match self.is_idle(id) {
                true => Err(ConnectionError::protocol(what)),
                false => Ok(()),
            };
        };
        if more == 0 {
            return self.fail(id, Code::PROTOCOL_ERROR, handler);
        }
        if self.sending.window(stream) == 0 && stream.waiting.is_empty() {
            handler.window_opened(&mut stream.user);
        }
        self.sending.shift(id, stream, i64::from(more));
        if self.sending.window(stream) > WINDOW_MAX {
            return self.fail(id, Code::FLOW_CONTROL_ERROR, handler);
        }
        self.sending.queue_up(id, stream);
        Ok(())
    }

    fn goaway<H: Handler<Stream = S>>(&mut self, frame: Frame<'_>, handler: &mut H) -> Result {
        if frame.head.stream != 0 {
            return Err(ConnectionError::protocol("GOAWAY on a stream"));
        }
        let last = frame.payload.get(..4).and_then(frame::number);
        let last = last.ok_or(wrong_size())? & 0x7fff_ffff;
        let before = self.peer_goaway.replace(last);
        if self.role == Role::Client {
            self.reset_streams_above(last, before.unwrap_or(WINDOW_MAX as u32), handler);
        }
        Ok(())
    }

    /// Resets the streams above `last`, which the peer will not process. An earlier GOAWAY already
    /// reset those above `before`. Scans the ID range or the stream table, whichever is smaller, so
    /// repeated GOAWAYs cost no more in total than the number of IDs they retire.
    fn reset_streams_above<H: Handler<Stream = S>>(
        &mut self,
        last: u32,
        before: u32,
        handler: &mut H,
    ) {
        let end = before.min(self.own_next.saturating_sub(1));
        let candidates = end.saturating_sub(last) as usize;
        let over: Vec<u32> = if candidates < self.streams.len() {
            (last + 1..=end).collect()
        } else {
            let ids = self.streams.all().map(|(id, _)| id);
            ids.filter(|id| *id > last).collect()
        };
        for id in over {
            if let Some(stream) = self.take_out(id) {
                let unsent = stream.waiting.len();
                handler.reset(id, stream.user, Code::REFUSED_STREAM, unsent);
            }
        }
    }

    fn is_idle(&self, id: u32) -> bool {
        match self.role {
            Role::Server => id > self.peer_last || id.is_multiple_of(2),
            Role::Client => id >= self.own_next || id.is_multiple_of(2),
        }
    }

    /// Handles a frame for a stream that is not open.
    pub(super) fn late(&mut self, id: u32) -> Result {
        if self.is_idle(id) {
            return Err(ConnectionError::protocol("frame on an idle stream"));
        }
        if self.forgotten.contains(&id) {
            return Ok(());
        }
        self.refuse(id, Code::STREAM_CLOSED)
    }

    /// Resets a stream that is not in the table.
    pub(super) fn refuse(&mut self, id: u32, code: Code) -> Result {
        self.write_reset(id, code);
        self.control(HEAD_BYTES + 4)
    }

    fn settings(&mut self, Frame { head, payload }: Frame<'_>) -> Result {
        if head.stream != 0 {
            return Err(ConnectionError::protocol("SETTINGS on a stream"));
        }
        let (settings, rest) = payload.as_chunks::<6>();
        let is_ack = head.has(flag::ACK);
        if !rest.is_empty() || is_ack && !payload.is_empty() {
            return Err(wrong_size());
        }
        if is_ack {
            return Ok(());
        }
        let mut window = None;
        for &[n0, n1, v0, v1, v2, v3] in settings {
            let value = u32::from_be_bytes([v0, v1, v2, v3]);
            match u16::from_be_bytes([n0, n1]) {
                setting::INITIAL_WINDOW_SIZE if i64::from(value) > WINDOW_MAX => {
                    return Err(ConnectionError::window());
                }
                // If the setting is repeated, the last value wins.
                setting::INITIAL_WINDOW_SIZE => window = Some(i64::from(value)),
                name => self.setting(name, value)?,
            }
        }
        if let Some(window) = window {
            self.sending.set_initial(window)?;
        }
        frame::write(self.out.tail(), kind::SETTINGS, flag::ACK, 0, &[]);
        self.control(HEAD_BYTES)
    }

    fn setting(&mut self, name: u16, value: u32) -> Result {
        match name {
            setting::HEADER_TABLE_SIZE => self.encoder.set_table_max(value as usize),
            setting::ENABLE_PUSH if value > 1 => {
                return Err(ConnectionError::protocol("ENABLE_PUSH is neither 0 nor 1"));
            }
            setting::MAX_CONCURRENT_STREAMS => self.peer_streams_max = value,
            setting::MAX_FRAME_SIZE => {
                let max = value as usize;
                if !(PAYLOAD_BYTES_DEFAULT..=PAYLOAD_BYTES_MAX).contains(&max) {
                    return Err(ConnectionError::protocol("MAX_FRAME_SIZE out of range"));
                }
                self.peer_payload_max = max.min(PAYLOAD_BYTES_SENT);
            }
            _ => {}
        }
        Ok(())
    }

    /// Resets an open stream after a stream error and notifies the handler.
    pub(super) fn fail<H: Handler<Stream = S>>(
        &mut self,
        id: u32,
        code: Code,
        handler: &mut H,
    ) -> Result {
        if let Some(stream) = self.take_out(id) {
            handler.reset(id, stream.user, code, stream.waiting.len());
        }
        self.refuse(id, code)
    }
}

fn check_len(head: Head) -> Result<Head> {
    if head.len > PAYLOAD_BYTES_DEFAULT {
        let what = "frame exceeds MAX_FRAME_SIZE";
        return Err(ConnectionError::new(Code::FRAME_SIZE_ERROR, what));
    }
    Ok(head)
}

pub(super) fn wrong_size() -> ConnectionError {
    ConnectionError::new(Code::FRAME_SIZE_ERROR, "invalid frame length")
}
