//! A minimal websocket server (RFC 6455) for the gateway. It receives size-limited messages, sends
//! text messages and answers pings.
//!
//! | offset | bits | content |
//! |---|---|---|
//! | 0 | 1, 3, 4 | FIN, reserved (must be 0), opcode |
//! | 1 | 1, 7 | masked, length; 126 and 127: the length follows in 2 or 8 bytes |
//! | 2.. | 32 | masking key, required in client frames |

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use http::HeaderMap;
use sha1::{Digest, Sha1};

/// The GUID that the handshake appends to the client's key.
const KEY_SUFFIX: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

const CONTROL_BYTES_MAX: usize = 125;

const FRAME_HEAD_BYTES_MAX: usize = 14;

const CONTINUATION: u8 = 0;
const TEXT: u8 = 1;
const BINARY: u8 = 2;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;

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
    let mut sha = Sha1::new();
    sha.update(key.as_bytes());
    sha.update(KEY_SUFFIX);
    let accept = BASE64_STANDARD.encode(sha.finalize());
    let bearer = bearer(headers).map_or("", |_| "sec-websocket-protocol: Bearer\r\n");
    Some(format!(
        "HTTP/1.1 101 Switching Protocols\r\nupgrade: websocket\r\nconnection: Upgrade\r\n\
         sec-websocket-accept: {accept}\r\n{bearer}\r\n"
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
        while let Some((first, content)) = self.take_frame(buf)? {
            let (is_final, kind) = (first & 0x80 != 0, first & 0x0f);
            if kind >= CLOSE {
                if !is_final || content.len() > CONTROL_BYTES_MAX {
                    return Err(End::Protocol);
                }
                match kind {
                    CLOSE => return Ok(Some(Received::Close)),
                    PING => return Ok(Some(Received::Ping(content.freeze()))),
                    PONG => continue,
                    _ => return Err(End::Protocol),
                }
            }
            let continues = kind == CONTINUATION;
            if kind > BINARY || continues != self.has_begun {
                return Err(End::Protocol);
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

    /// Removes a complete frame from `buf` and returns its first byte and unmasked payload.
    fn take_frame(&self, buf: &mut BytesMut) -> Result<Option<(u8, BytesMut)>, End> {
        let mut head: &[u8] = buf;
        let Some([first, second]) = head.first_chunk().copied() else {
            return Ok(None);
        };
        head.advance(2);
        let is_masked = second & 0x80 != 0;
        if first & 0x70 != 0 || !is_masked {
            return Err(End::Protocol);
        }
        let (more, short) = (head.len(), second & 0x7f);
        let len = match short {
            126 if more < 2 => return Ok(None),
            127 if more < 8 => return Ok(None),
            126 => u64::from(head.get_u16()),
            127 => head.get_u64(),
            short => u64::from(short),
        };
        let len = usize::try_from(len).unwrap_or(usize::MAX);
        if len > self.message_max {
            return Err(End::TooLarge);
        }
        let Some(mask) = head.first_chunk::<4>().copied() else {
            return Ok(None);
        };
        head.advance(4);
        if head.len() < len {
            return Ok(None);
        }
        let head_len = buf.len() - head.len();
        buf.advance(head_len);
        let mut content = buf.split_to(len);
        for (byte, mask) in content.iter_mut().zip(mask.iter().cycle()) {
            *byte ^= mask;
        }
        Ok(Some((first, content)))
    }
}

pub fn text(message: &[u8]) -> Vec<u8> {
    frame(TEXT, message)
}

pub fn pong(content: &[u8]) -> Vec<u8> {
    frame(PONG, content)
}

pub fn close(end: End) -> Vec<u8> {
    frame(CLOSE, &(end as u16).to_be_bytes())
}

fn frame(kind: u8, content: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(FRAME_HEAD_BYTES_MAX + content.len());
    out.put_u8(0x80 | kind);
    match content.len() {
        len @ 0..126 => out.put_u8(len as u8),
        len @ 126..65536 => {
            out.put_u8(126);
            out.put_u16(len as u16);
        }
        len => {
            out.put_u8(127);
            out.put_u64(len as u64);
        }
    }
    out.put_slice(content);
    out
}

#[cfg(test)]
mod tests;
