//! gRPC's length-prefixed messages. [`Reply`] is a framed outgoing message and [`Decoder`] splits
//! incoming data into messages. `call` and `stream` use both; the API services build replies.
//!
//! | offset | size | content |
//! |---|---|---|
//! | 0 | 1 | 1 if compressed, else 0 |
//! | 1 | 4 | length of the message, big-endian |
//! | 5 | length | the message |

use std::io::{Read, Write};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use engine::error::check_response_size;
use flate2::Compression;
use flate2::bufread::MultiGzDecoder;
use flate2::write::GzEncoder;
use http2::Pieces;
use prost::Message;

use super::status::{Code, Status};

pub const PREFIX_BYTES: usize = 5;

const COMPRESSED: u8 = 1;

/// A shorter message is cheaper to copy behind its prefix than to keep in two pieces.
const COPIED_BYTES_MAX: usize = 1 << 10;

/// One framed message. A large one consists of several pieces, which reference the stored data
/// instead of copying it.
#[derive(Debug, Default)]
pub struct Reply(Pieces);

impl Reply {
    pub fn encode<M: Message>(message: &M) -> Self {
        let len = message.encoded_len();
        let mut buf = Vec::with_capacity(PREFIX_BYTES + len);
        put_prefix(&mut buf, len);
        message.encode_raw(&mut buf);
        Self(Bytes::from(buf).into())
    }

    pub fn from_pieces(pieces: impl IntoIterator<Item = Bytes>) -> Self {
        let rest = Vec::from_iter(pieces);
        let mut buf = BytesMut::with_capacity(PREFIX_BYTES);
        put_prefix(&mut buf, rest.iter().map(Bytes::len).sum());
        Self(Pieces::new(buf.freeze(), rest))
    }

    /// Takes a frame whose first piece already begins with the prefix.
    pub(super) fn from_framed(pieces: Pieces) -> Self {
        Self(pieces)
    }

    /// Bytes on the wire, the prefix included.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Fails if the message is too large to send to a client.
    pub(super) fn check(&self) -> Result<(), Status> {
        Ok(check_response_size(
            self.len().saturating_sub(PREFIX_BYTES) as u64,
        )?)
    }

    /// Copies the message, without its prefix, into one buffer. For tests and HTTP/1 responses.
    pub fn message(&self) -> Bytes {
        let mut buf = BytesMut::with_capacity(self.len());
        self.0.iter().for_each(|piece| buf.put_slice(piece));
        buf.advance(PREFIX_BYTES.min(buf.len()));
        buf.freeze()
    }

    /// The message in pieces, without its prefix.
    pub fn into_message(self) -> Vec<Bytes> {
        let mut pieces = self.0.into_vec();
        if let Some(first) = pieces.first_mut() {
            first.advance(PREFIX_BYTES.min(first.len()));
        }
        pieces
    }

    /// The first piece of the message.
    pub fn start(&self) -> &[u8] {
        let mut pieces = self.0.iter();
        match pieces.next().and_then(|first| first.get(PREFIX_BYTES..)) {
            None | Some([]) => pieces.next().unwrap_or_default(),
            Some(start) => start,
        }
    }

    #[cfg(test)]
    pub(super) fn piece_at(&self, at: usize) -> Option<&[u8]> {
        self.0.iter().nth(at)
    }

    pub(super) fn into_pieces(self) -> Pieces {
        self.0
    }
}

impl From<Bytes> for Reply {
    fn from(message: Bytes) -> Self {
        if message.len() > COPIED_BYTES_MAX {
            return Self::from_pieces([message]);
        }
        let mut framed = Vec::with_capacity(PREFIX_BYTES + message.len());
        put_prefix(&mut framed, message.len());
        framed.extend_from_slice(&message);
        Self(Bytes::from(framed).into())
    }
}

/// Writes the prefix of a `len`-byte message. The length saturates; [`Reply::check`] rejects such a
/// message before it is sent.
pub(super) fn put_prefix(buf: &mut impl BufMut, len: usize) {
    buf.put_u8(0);
    buf.put_u32(u32::try_from(len).unwrap_or(u32::MAX));
}

/// Reassembles messages from incoming chunks. Copies them, because the read buffer is reused.
#[derive(Debug)]
pub struct Decoder {
    max: usize,
    takes_compressed: bool,
    prefix: [u8; PREFIX_BYTES],
    prefix_have: usize,
    /// The current message so far, if it spans several chunks.
    partial: BytesMut,
}

impl Decoder {
    pub fn new(max: usize) -> Self {
        Self {
            max,
            takes_compressed: false,
            prefix: [0; PREFIX_BYTES],
            prefix_have: 0,
            partial: BytesMut::new(),
        }
    }

    /// Sets whether to accept compressed messages. They are returned still compressed.
    #[must_use]
    pub fn with_compressed(mut self, takes_compressed: bool) -> Self {
        self.takes_compressed = takes_compressed;
        self
    }

    pub fn is_compressed(&self) -> bool {
        self.prefix[0] == COMPRESSED
    }

    /// Returns the bytes allocated for an incomplete message.
    pub fn held(&self) -> usize {
        self.partial.capacity()
    }

    pub fn at_boundary(&self) -> bool {
        self.prefix_have == 0
    }

    /// Consumes `chunk` until a message is complete or the chunk is empty. Errors are fatal to the
    /// stream.
    pub fn push(&mut self, chunk: &mut &[u8]) -> Result<Option<Bytes>, Status> {
        if self.prefix_have < PREFIX_BYTES {
            let n = chunk.len().min(PREFIX_BYTES - self.prefix_have);
            self.prefix[self.prefix_have..self.prefix_have + n].copy_from_slice(&chunk[..n]);
            self.prefix_have += n;
            *chunk = &chunk[n..];
            if self.prefix_have < PREFIX_BYTES {
                return Ok(None);
            }
        }
        let len = self.checked_len()?;
        if self.partial.is_empty() && chunk.len() >= len {
            self.prefix_have = 0;
            let (message, rest) = chunk.split_at(len);
            *chunk = rest;
            return Ok(Some(Bytes::copy_from_slice(message)));
        }
        let n = chunk.len().min(len - self.partial.len());
        self.make_room(n, len);
        self.partial.put_slice(&chunk[..n]);
        *chunk = &chunk[n..];
        if self.partial.len() < len {
            return Ok(None);
        }
        self.prefix_have = 0;
        Ok(Some(std::mem::take(&mut self.partial).freeze()))
    }

    /// Grows the buffer by doubling to fit `more` bytes of a `len`-byte message. Allocation follows
    /// the bytes received, never the untrusted length prefix alone.
    fn make_room(&mut self, more: usize, len: usize) {
        let have = self.partial.len();
        if self.partial.capacity() - have < more {
            // By halves of the whole, so that all copies together are smaller than the message.
            let room = len.div_ceil(1 << (len / (have + more)).ilog2());
            // `reserve` would over-allocate.
            let mut grown = BytesMut::with_capacity(room);
            grown.put_slice(&self.partial);
            self.partial = grown;
        }
    }

    /// The length of the incomplete message, once its prefix is known.
    pub fn expected(&self) -> Option<usize> {
        (self.prefix_have == PREFIX_BYTES).then(|| self.checked_len().ok())?
    }

    fn checked_len(&self) -> Result<usize, Status> {
        let [flag, length @ ..] = self.prefix;
        if flag > COMPRESSED {
            let text = format!("grpc: received unexpected payload format {flag}");
            return Err(Status::new(Code::Internal, text));
        }
        if flag == COMPRESSED && !self.takes_compressed {
            let text = "grpc: compressed flag set with identity or empty encoding";
            return Err(Status::new(Code::Internal, text));
        }
        let len = u32::from_be_bytes(length) as usize;
        if len > self.max {
            let max = self.max;
            let text = format!("grpc: received message larger than max ({len} vs. {max})");
            return Err(Status::new(Code::ResourceExhausted, text));
        }
        Ok(len)
    }
}

/// Largest response to compress. A larger one would stall the core, and every client accepts it
/// uncompressed.
const DEFLATE_BYTES_MAX: usize = 512 << 10;

const MAGIC: [u8; 2] = [0x1f, 0x8b];

/// Decompresses a gzip message of at most `max` decompressed bytes. The errors match grpc-go's.
pub fn inflate(bytes: &[u8], max: usize) -> Result<Bytes, Status> {
    if !bytes.starts_with(&MAGIC) {
        let why = match bytes.is_empty() {
            true => "EOF",
            false => "gzip: invalid header",
        };
        let text = format!("grpc: failed to decompress the message: {why}");
        return Err(Status::new(Code::Internal, text));
    }
    let mut message = Vec::new();
    let most = (max as u64).saturating_add(1);
    let read = MultiGzDecoder::new(bytes)
        .take(most)
        .read_to_end(&mut message);
    if let Err(error) = read {
        let text = format!("grpc: failed to read decompressed data: {error}");
        return Err(Status::new(Code::Internal, text));
    }
    if message.len() > max {
        let text = format!("grpc: received message after decompression larger than max {max}");
        return Err(Status::new(Code::ResourceExhausted, text));
    }
    Ok(message.into())
}

/// Compresses a response unless it is empty or too large.
pub(super) fn deflate(reply: Reply) -> Reply {
    let len = reply.len().saturating_sub(PREFIX_BYTES);
    if len == 0 || len > DEFLATE_BYTES_MAX {
        return reply;
    }
    let mut encoder = GzEncoder::new(Vec::with_capacity(len / 4), Compression::fast());
    let mut skip = PREFIX_BYTES;
    for piece in reply.0.iter() {
        let from = skip.min(piece.len());
        skip -= from;
        // Writing to memory cannot fail.
        let _ = encoder.write_all(&piece[from..]);
    }
    let Ok(compressed) = encoder.finish() else {
        return reply;
    };
    let mut framed = BytesMut::with_capacity(PREFIX_BYTES + compressed.len());
    put_prefix(&mut framed, compressed.len());
    framed[0] = COMPRESSED;
    framed.extend_from_slice(&compressed);
    Reply(framed.freeze().into())
}

#[cfg(test)]
mod tests;
