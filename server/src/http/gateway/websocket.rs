//! A minimal websocket server (RFC 6455) for the gateway. It receives size-limited messages, sends
//! text messages and answers pings.
//!
//! `tungstenite` handles frame headers. Its `WebSocket` is not used, because it owns the stream and
//! a buffer that could not be charged to the core's memory budget.

use std::io::Cursor;

use bytes::{Buf, Bytes, BytesMut};
use http::HeaderMap;
use tungstenite::handshake::derive_accept_key;
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{Control, Data, OpCode};

const CONTROL_BYTES_MAX: usize = 125;

const FRAME_HEAD_BYTES_MAX: usize = 14;

/// The status code of a close frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub enum End {
    Normal = 1000,
    Protocol = 1002,
    TooLarge = 1009,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Received {
    Message(Bytes),
    Ping(Bytes),
    Close,
}

/// Builds the handshake response, or returns `None` for an invalid upgrade request. Selects the
/// `Bearer` subprotocol if the client passed a token that way.
pub fn accept(headers: &HeaderMap) -> Option<String> {
    let version = headers.get("sec-websocket-version")?;
    let key = headers.get("sec-websocket-key")?;
    if version != "13" || key.is_empty() {
        return None;
    }
    let accept = derive_accept_key(key.as_bytes());
    let bearer = bearer(headers).map_or("", |_| "Sec-WebSocket-Protocol: Bearer\r\n");
    Some(format!(
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Accept: {accept}\r\n{bearer}\r\n"
    ))
}

/// Returns the token that follows `Bearer` in the subprotocol list. Browsers pass it there because
/// they cannot set headers.
pub fn bearer(headers: &HeaderMap) -> Option<&str> {
    let list = headers.get("sec-websocket-protocol")?.to_str().ok()?;
    let (word, token) = list.split_once(',')?;
    (word.trim() == "Bearer").then_some(token.trim())
}

#[derive(Debug)]
pub struct Reader {
    message_max: usize,
    partial: BytesMut,
    has_begun: bool,
}

impl Reader {
    pub fn new(message_max: usize) -> Self {
        Self {
            message_max,
            partial: BytesMut::new(),
            has_begun: false,
        }
    }

    /// Returns the buffer size needed to hold the largest accepted frame.
    pub fn buffer_max(&self) -> usize {
        self.message_max + FRAME_HEAD_BYTES_MAX
    }

    pub fn kept(&self) -> usize {
        self.partial.len()
    }

    /// Consumes frames from `buf` until a message is complete. Returns `None` if more bytes are
    /// needed. The error is the close code to send.
    pub fn take(&mut self, buf: &mut BytesMut) -> Result<Option<Received>, End> {
        while let Some((header, content)) = self.take_frame(buf)? {
            let is_final = header.is_final;
            match header.opcode {
                OpCode::Control(_) if !is_final || content.len() > CONTROL_BYTES_MAX => {
                    return Err(End::Protocol);
                }
                OpCode::Control(Control::Close) => return Ok(Some(Received::Close)),
                OpCode::Control(Control::Ping) => {
                    return Ok(Some(Received::Ping(content.freeze())));
                }
                OpCode::Control(Control::Pong) => continue,
                OpCode::Data(Data::Continue) if self.has_begun => {}
                OpCode::Data(Data::Text | Data::Binary) if !self.has_begun => {}
                _ => return Err(End::Protocol),
            }
            if self.partial.len() + content.len() > self.message_max {
                return Err(End::TooLarge);
            }
            self.has_begun = !is_final;
            self.partial.unsplit(content);
            if is_final {
                let message = std::mem::take(&mut self.partial).freeze();
                return Ok(Some(Received::Message(message)));
            }
        }
        Ok(None)
    }

    /// Removes a complete frame from `buf` and returns its header and unmasked payload.
    fn take_frame(&self, buf: &mut BytesMut) -> Result<Option<(FrameHeader, BytesMut)>, End> {
        let mut cursor = Cursor::new(&buf[..]);
        let Some((header, len)) = FrameHeader::parse(&mut cursor).map_err(|_| End::Protocol)?
        else {
            return Ok(None);
        };
        let mask = header.mask.ok_or(End::Protocol)?;
        if header.rsv1 || header.rsv2 || header.rsv3 {
            return Err(End::Protocol);
        }
        let len = usize::try_from(len).unwrap_or(usize::MAX);
        if len > self.message_max {
            return Err(End::TooLarge);
        }
        if cursor.remaining() < len {
            return Ok(None);
        }
        let header_len = buf.len() - cursor.remaining();
        buf.advance(header_len);
        let mut content = buf.split_to(len);
        for (byte, mask) in content.iter_mut().zip(mask.iter().cycle()) {
            *byte ^= mask;
        }
        Ok(Some((header, content)))
    }
}

pub fn text(message: &[u8]) -> Vec<u8> {
    frame(OpCode::Data(Data::Text), message)
}

pub fn pong(content: &[u8]) -> Vec<u8> {
    frame(OpCode::Control(Control::Pong), content)
}

pub fn close(end: End) -> Vec<u8> {
    frame(OpCode::Control(Control::Close), &(end as u16).to_be_bytes())
}

fn frame(opcode: OpCode, content: &[u8]) -> Vec<u8> {
    let header = FrameHeader {
        opcode,
        ..FrameHeader::default()
    };
    let mut out = Vec::with_capacity(FRAME_HEAD_BYTES_MAX + content.len());
    let written = header.format(content.len() as u64, &mut out);
    written.expect("writing to a Vec cannot fail");
    out.extend_from_slice(content);
    out
}

#[cfg(test)]
mod tests;
