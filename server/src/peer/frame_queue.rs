//! Encoded frames on their way to a socket. Short pieces are joined, and long ones are not copied.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes};

use super::frame::{self, HEAD_BYTES, Kind};

/// Shorter pieces are copied.
const SHARED_BYTES_MIN: usize = 1 << 10;

/// Copies are joined in buffers of about this size.
const JOINED_BYTES: usize = 15 << 10;

#[derive(Default)]
pub(super) struct FrameQueue {
    pieces: VecDeque<Bytes>,
    /// Follows the pieces.
    joined: Vec<u8>,
    /// Where each unsent frame ends, in bytes since the connection began.
    ends: VecDeque<usize>,
    sent: usize,
}

impl FrameQueue {
    /// The frames that are not wholly sent.
    pub fn frames(&self) -> usize {
        self.ends.len()
    }

    pub fn bytes(&self) -> usize {
        self.ends.back().map_or(0, |end| end - self.sent)
    }

    pub fn push(&mut self, kind: Kind, token: u64, payload: &[Bytes]) {
        let mut end = self.sent + self.bytes() + HEAD_BYTES;
        if self.joined.len() >= JOINED_BYTES {
            self.seal();
        }
        self.joined
            .extend_from_slice(&frame::head(kind, token, payload));
        for piece in payload {
            end += piece.len();
            if piece.len() < SHARED_BYTES_MIN && self.joined.len() < JOINED_BYTES {
                self.joined.extend_from_slice(piece);
            } else if !piece.is_empty() {
                self.seal();
                self.pieces.push_back(piece.clone());
            }
        }
        self.ends.push_back(end);
    }

    fn seal(&mut self) {
        if !self.joined.is_empty() {
            self.pieces.push_back(Bytes::copy_from_slice(&self.joined));
            self.joined.clear();
        }
    }

    /// The unsent bytes, in order.
    pub fn slices(&self) -> impl Iterator<Item = IoSlice<'_>> {
        let pieces = self.pieces.iter().map(|piece| &piece[..]);
        pieces.chain([&self.joined[..]]).map(IoSlice::new)
    }

    /// Drops the first `bytes`, which are sent.
    pub fn advance(&mut self, mut bytes: usize) {
        assert!(bytes <= self.bytes(), "only queued bytes are sent");
        self.sent += bytes;
        while self.ends.pop_front_if(|end| *end <= self.sent).is_some() {}
        while let Some(piece) = self.pieces.pop_front_if(|piece| piece.len() <= bytes) {
            bytes -= piece.len();
        }
        match self.pieces.front_mut() {
            Some(piece) => piece.advance(bytes),
            None => drop(self.joined.drain(..bytes)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_leave_whole_and_in_order_however_much_the_socket_takes() {
        for most in [1, 17, 5000, usize::MAX] {
            let (mut queue, mut sent, mut expected) = (FrameQueue::default(), vec![], vec![]);
            for token in 0.. {
                if token < 100 {
                    let lengths = [token % 3, token * 13];
                    let payload = lengths.map(|len| Bytes::from(vec![token as u8; len as usize]));
                    queue.push(Kind::Call, token, &payload);
                    expected.extend(frame::encode(Kind::Call, token, &payload));
                } else if queue.frames() == 0 {
                    break;
                }
                let first = queue.slices().next().unwrap();
                let taken = first.len().min(most);
                sent.extend_from_slice(&first[..taken]);
                queue.advance(taken);
                assert_eq!(queue.bytes(), expected.len() - sent.len());
            }
            assert!(sent == expected, "{most} at a time");
        }
    }
}
