//! A frame-level HTTP/2 client for behavior that libraries do not allow: zero windows, unread
//! responses and incomplete messages.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use super::limit::WAIT_TIMEOUT;

/// The client connection preface.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

pub mod kind {
    pub const DATA: u8 = 0;
    pub const HEADERS: u8 = 1;
    pub const RST_STREAM: u8 = 3;
    pub const SETTINGS: u8 = 4;
    pub const PING: u8 = 6;
    pub const GOAWAY: u8 = 7;
    pub const WINDOW_UPDATE: u8 = 8;
}

pub mod setting {
    pub const INITIAL_WINDOW_SIZE: u16 = 4;
    pub const MAX_FRAME_SIZE: u16 = 5;
}

/// Flags the sender's last frame on a stream.
pub const END_STREAM: u8 = 1;
/// Flags the acknowledgement of a PING or SETTINGS frame.
pub const ACK: u8 = 1;
/// The last frame of a header list.
pub const END_HEADERS: u8 = 4;

/// Largest frame payload that every server must accept.
const PAYLOAD_MAX: usize = 16 << 10;

pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut out = (payload.len() as u32).to_be_bytes()[1..].to_vec();
    out.extend([kind, flags]);
    out.extend(stream.to_be_bytes());
    out.extend(payload);
    out
}

/// A header list without any compression.
pub fn block(fields: &[(&str, &str)]) -> Vec<u8> {
    let mut out = Vec::new();
    for (name, value) in fields {
        // A literal header field without indexing.
        out.push(0);
        for text in [name, value] {
            out.push(u8::try_from(text.len()).unwrap_or(0).min(126));
            out.extend(text.bytes().take(126));
        }
    }
    out
}

/// The header list of a call of `path`.
pub fn head(path: &str) -> [(&str, &str); 6] {
    [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", path),
        (":authority", "raw"),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ]
}

/// The frames that open a call of `path`.
pub fn open(stream: u32, path: &str) -> Vec<u8> {
    frame(kind::HEADERS, END_HEADERS, stream, &block(&head(path)))
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// Its type, see [`kind`].
    pub kind: u8,
    pub flags: u8,
    /// Its stream, 0 for the connection.
    pub stream: u32,
    pub payload: Vec<u8>,
}

pub struct Raw {
    tcp: TcpStream,
    next: u32,
}

impl Raw {
    /// Connects and sends `settings`. Use [`Raw::window`] to grant more flow-control credit.
    pub fn connect(addr: SocketAddr, settings: &[(u16, u32)]) -> io::Result<Raw> {
        let mut tcp = TcpStream::connect(addr)?;
        tcp.set_nodelay(true)?;
        tcp.set_read_timeout(Some(WAIT_TIMEOUT))?;
        let mut payload = Vec::new();
        for (name, value) in settings {
            payload.extend(name.to_be_bytes());
            payload.extend(value.to_be_bytes());
        }
        tcp.write_all(PREFACE)?;
        tcp.write_all(&frame(kind::SETTINGS, 0, 0, &payload))?;
        Ok(Raw { tcp, next: 1 })
    }

    /// Sets the read timeout.
    pub fn set_read_timeout(&mut self, limit: Duration) -> io::Result<()> {
        self.tcp.set_read_timeout(Some(limit))
    }

    /// Sets the write timeout.
    pub fn set_write_timeout(&mut self, limit: Duration) -> io::Result<()> {
        self.tcp.set_write_timeout(Some(limit))
    }

    /// Sends bytes as they are.
    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.tcp.write_all(bytes)
    }

    /// Opens a call and sends `body`, with `END_STREAM` if `end`. Returns the stream id.
    pub fn call(&mut self, path: &str, body: &[u8], end: bool) -> io::Result<u32> {
        let stream = self.next;
        self.next += 2;
        let mut out = open(stream, path);
        let mut pieces = body.chunks(PAYLOAD_MAX).peekable();
        while let Some(piece) = pieces.next() {
            let is_last = end && pieces.peek().is_none();
            let flags = if is_last { END_STREAM } else { 0 };
            out.extend(frame(kind::DATA, flags, stream, piece));
        }
        self.send(&out)?;
        Ok(stream)
    }

    /// Lets the server send `more` bytes on a stream, or on the connection (0).
    pub fn window(&mut self, stream: u32, more: u32) -> io::Result<()> {
        let update = frame(kind::WINDOW_UPDATE, 0, stream, &more.to_be_bytes());
        self.send(&update)
    }

    /// Sends a PING frame.
    pub fn ping(&mut self, payload: [u8; 8]) -> io::Result<()> {
        self.send(&frame(kind::PING, 0, 0, &payload))
    }

    /// The next frame.
    pub fn read(&mut self) -> io::Result<Frame> {
        let mut head = [0; 9];
        self.tcp.read_exact(&mut head)?;
        let [a, b, c, kind, flags, stream @ ..] = head;
        let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        self.tcp.read_exact(&mut payload)?;
        Ok(Frame {
            kind,
            flags,
            stream: u32::from_be_bytes(stream),
            payload,
        })
    }

    /// Reads until the PING with this payload is acknowledged and returns the DATA bytes received.
    /// Replenishes the flow-control windows if `takes`.
    pub fn read_to_pong(&mut self, payload: [u8; 8], takes: bool) -> io::Result<usize> {
        let mut bytes = 0;
        loop {
            let frame = self.read()?;
            match frame.kind {
                kind::PING if frame.flags & ACK != 0 && frame.payload == payload => {
                    return Ok(bytes);
                }
                kind::DATA => {
                    bytes += frame.payload.len();
                    self.took(&frame, takes)?;
                }
                _ => {}
            }
        }
    }

    /// Reads until `stream` ends, replenishing the flow-control windows. Returns its body length
    /// and its reset code, if any.
    pub fn read_to_end(&mut self, stream: u32) -> io::Result<(usize, Option<u32>)> {
        let mut bytes = 0;
        loop {
            let frame = self.read()?;
            if frame.kind == kind::DATA {
                self.took(&frame, true)?;
            }
            if frame.stream != stream {
                continue;
            }
            match frame.kind {
                kind::DATA => bytes += frame.payload.len(),
                kind::RST_STREAM => {
                    let code = frame.payload.first_chunk().copied().unwrap_or_default();
                    return Ok((bytes, Some(u32::from_be_bytes(code))));
                }
                _ => {}
            }
            if matches!(frame.kind, kind::DATA | kind::HEADERS) && frame.flags & END_STREAM != 0 {
                return Ok((bytes, None));
            }
        }
    }

    /// Returns the flow-control credit that `frame` consumed, if `takes`.
    fn took(&mut self, frame: &Frame, takes: bool) -> io::Result<()> {
        let more = frame.payload.len() as u32;
        if takes && more > 0 {
            self.window(0, more)?;
            self.window(frame.stream, more)?;
        }
        Ok(())
    }
}

/// Discards input until the server closes or resets the connection.
///
/// # Errors
/// The connection stays open for [`WAIT_TIMEOUT`].
pub fn wait_closed(mut stream: TcpStream) -> io::Result<()> {
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    match io::copy(&mut stream, &mut io::sink()) {
        Err(error) if error.kind() != io::ErrorKind::ConnectionReset => Err(error),
        _ => Ok(()),
    }
}
