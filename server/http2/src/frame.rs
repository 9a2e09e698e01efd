//! Frames on the wire (RFC 9113, section 4).
//!
//! | offset | size | content |
//! |---|---|---|
//! | 0 | 3 | length of the payload, big-endian |
//! | 3 | 1 | kind |
//! | 4 | 1 | flags |
//! | 5 | 4 | stream, big-endian; the highest bit is ignored |

pub const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

pub const HEAD_BYTES: usize = 9;

/// The default SETTINGS_MAX_FRAME_SIZE, and the largest payload that this crate accepts.
pub const PAYLOAD_BYTES_DEFAULT: usize = 16 << 10;

pub const PAYLOAD_BYTES_MAX: usize = (1 << 24) - 1;

pub const WINDOW_MAX: i64 = (1 << 31) - 1;

/// Initial connection window, and initial stream window unless SETTINGS changes it.
pub const WINDOW_DEFAULT: i64 = 65_535;

pub mod kind {
    pub const DATA: u8 = 0;
    pub const HEADERS: u8 = 1;
    pub const PRIORITY: u8 = 2;
    pub const RST_STREAM: u8 = 3;
    pub const SETTINGS: u8 = 4;
    pub const PUSH_PROMISE: u8 = 5;
    pub const PING: u8 = 6;
    pub const GOAWAY: u8 = 7;
    pub const WINDOW_UPDATE: u8 = 8;
    pub const CONTINUATION: u8 = 9;
}

pub mod flag {
    pub const END_STREAM: u8 = 0x1;
    /// SETTINGS and PING only. Shares its bit with END_STREAM.
    pub const ACK: u8 = 0x1;
    pub const END_HEADERS: u8 = 0x4;
    pub const PADDED: u8 = 0x8;
    pub const PRIORITY: u8 = 0x20;
}

pub mod setting {
    pub const HEADER_TABLE_SIZE: u16 = 1;
    pub const ENABLE_PUSH: u16 = 2;
    pub const MAX_CONCURRENT_STREAMS: u16 = 3;
    pub const INITIAL_WINDOW_SIZE: u16 = 4;
    pub const MAX_FRAME_SIZE: u16 = 5;
    pub const MAX_HEADER_LIST_SIZE: u16 = 6;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    pub len: usize,
    pub kind: u8,
    pub flags: u8,
    /// 0 is the connection.
    pub stream: u32,
}

impl Head {
    /// Parses the frame head at the start of `bytes`. Returns `None` if it is incomplete.
    pub fn read(bytes: &[u8]) -> Option<Self> {
        let &[a, b, c, kind, flags, s0, s1, s2, s3] = bytes.first_chunk::<HEAD_BYTES>()?;
        Some(Self {
            len: u32::from_be_bytes([0, a, b, c]) as usize,
            kind,
            flags,
            stream: u32::from_be_bytes([s0 & 0x7f, s1, s2, s3]),
        })
    }

    pub fn bytes(self) -> [u8; HEAD_BYTES] {
        debug_assert!(self.len <= PAYLOAD_BYTES_MAX);
        let [_, a, b, c] = (self.len as u32).to_be_bytes();
        let [s0, s1, s2, s3] = self.stream.to_be_bytes();
        [a, b, c, self.kind, self.flags, s0, s1, s2, s3]
    }

    pub fn write(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.bytes());
    }

    pub fn has(self, flag: u8) -> bool {
        self.flags & flag != 0
    }
}

#[derive(Clone, Copy)]
pub struct Frame<'a> {
    pub head: Head,
    pub payload: &'a [u8],
}

impl<'a> Frame<'a> {
    /// The payload without its padding; `None` when the padding is longer than the frame.
    pub fn unpadded(self) -> Option<&'a [u8]> {
        if !self.head.has(flag::PADDED) {
            return Some(self.payload);
        }
        let (&padding, rest) = self.payload.split_first()?;
        rest.get(..rest.len().checked_sub(padding.into())?)
    }
}

pub fn write(out: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    let head = Head {
        len: payload.len(),
        kind,
        flags,
        stream,
    };
    head.write(out);
    out.extend_from_slice(payload);
}

/// Appends a frame whose payload is one `u32`: RST_STREAM or WINDOW_UPDATE.
pub fn write_number(out: &mut Vec<u8>, kind: u8, stream: u32, number: u32) {
    write(out, kind, 0, stream, &number.to_be_bytes());
}

/// Parses a payload of exactly four bytes as a big-endian `u32`.
pub fn number(payload: &[u8]) -> Option<u32> {
    payload.try_into().ok().map(u32::from_be_bytes)
}

/// Returns the stream dependency of a five-byte priority field.
pub fn depends_on(priority: &[u8]) -> Option<u32> {
    let stream = priority.first_chunk::<4>()?;
    Some(u32::from_be_bytes(*stream) & 0x7fff_ffff)
}
