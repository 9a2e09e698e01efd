//! The bytes that a connection has framed and not yet sent.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes};

/// Pieces of at least this size are sent without copying. Smaller ones are cheaper to copy.
const BORROW_BYTES: usize = 2 << 10;

/// Maximum capacity that an empty output retains.
const KEEP_BYTES: usize = 16 << 10;

/// Size of the already sent prefix at which the buffer is compacted.
const COMPACT_BYTES: usize = 64 << 10;

/// Outgoing bytes in wire order. Small pieces are copied into one buffer, large ones are
/// referenced.
#[derive(Debug, Default)]
pub struct Output {
    gathered: Vec<u8>,
    sent: usize,
    /// Referenced pieces, each with the offset in `gathered` at which it belongs.
    borrowed: VecDeque<(usize, Bytes)>,
    borrowed_len: usize,
    /// The size of the last buffer that was too large to keep. The next begins with that.
    dropped_len: usize,
}

impl Output {
    /// Returns the number of unsent bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.gathered.len() - self.sent + self.borrowed_len
    }

    /// Whether everything has been sent.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Fills `slices` with the next bytes to send and returns the number of slices filled.
    pub fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let mut n = 0;
        let mut from = self.sent;
        let mut add = |bytes: &'a [u8]| {
            if !bytes.is_empty() && n < slices.len() {
                slices[n] = IoSlice::new(bytes);
                n += 1;
            }
            n < slices.len()
        };
        for (at, piece) in &self.borrowed {
            add(&self.gathered[from..*at]);
            if !add(piece) {
                break;
            }
            from = *at;
        }
        add(&self.gathered[from..]);
        n
    }

    /// Marks the next `n` bytes as sent.
    pub fn advance(&mut self, mut n: usize) {
        debug_assert!(n <= self.len());
        let (mut sent, mut whole, before) = (self.sent, 0, self.sent + n);
        for (at, piece) in &mut self.borrowed {
            let Some(beyond) = n.checked_sub(*at - sent) else {
                break;
            };
            (sent, n) = (*at, beyond.saturating_sub(piece.len()));
            if beyond < piece.len() {
                piece.advance(beyond);
                break;
            }
            whole += 1;
        }
        if whole > 0 {
            self.borrowed.drain(..whole);
        }
        self.sent = sent + n;
        self.borrowed_len -= before - self.sent;
        if self.is_empty() {
            self.sent = 0;
            if self.gathered.capacity() > KEEP_BYTES {
                self.dropped_len = std::mem::take(&mut self.gathered).len();
            } else {
                self.gathered.clear();
            }
        } else if self.sent >= COMPACT_BYTES {
            self.gathered.drain(..self.sent);
            for (at, _) in &mut self.borrowed {
                *at -= self.sent;
            }
            self.sent = 0;
        }
    }

    /// Returns the copy buffer, for appending only.
    pub(crate) fn tail(&mut self) -> &mut Vec<u8> {
        if self.gathered.capacity() == 0 {
            self.gathered.reserve(self.dropped_len.min(COMPACT_BYTES));
        }
        &mut self.gathered
    }

    /// References `piece` at an offset that [`Self::tail`] has reached, or is about to.
    #[inline]
    pub(crate) fn insert(&mut self, at: usize, piece: Bytes) {
        self.borrowed_len += piece.len();
        self.borrowed.push_back((at, piece));
    }

    #[inline]
    pub(crate) fn put(&mut self, piece: Bytes) {
        if piece.len() < BORROW_BYTES {
            self.gathered.extend_from_slice(&piece);
            return;
        }
        self.insert(self.gathered.len(), piece);
    }
}

#[cfg(test)]
mod tests;
