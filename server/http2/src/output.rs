//! Send buffers: [`Output`] holds bytes in wire order, [`Pieces`] a body that is not yet framed.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes};

/// Pieces of at least this size are sent without copying. Smaller ones are cheaper to copy.
const BORROW_BYTES: usize = 2 << 10;

/// Maximum capacity that an empty output retains.
const KEEP_BYTES: usize = 16 << 10;

/// Size of the already sent prefix at which the buffer is compacted.
const COMPACT_BYTES: usize = 64 << 10;

/// A body stored as a sequence of buffers.
#[derive(Debug, Default)]
pub struct Pieces {
    first: Bytes,
    #[expect(
        clippy::box_collection,
        reason = "a body is moved often, and most have one piece"
    )]
    rest: Option<Box<VecDeque<Bytes>>>,
    len: usize,
}

impl Pieces {
    /// Creates a body of `first` followed by `rest`.
    #[must_use]
    pub fn new(first: Bytes, rest: VecDeque<Bytes>) -> Self {
        let len = first.len() + rest.iter().map(Bytes::len).sum::<usize>();
        let rest = (!rest.is_empty()).then(|| Box::new(rest));
        Self { first, rest, len }
    }

    /// Bytes left.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether nothing is left.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The pieces left.
    pub fn iter(&self) -> impl Iterator<Item = &Bytes> {
        std::iter::once(&self.first)
            .chain(self.rest.as_deref().map(VecDeque::iter).unwrap_or_default())
    }

    /// The same, as a list.
    #[must_use]
    pub fn into_vec(self) -> Vec<Bytes> {
        let mut all = vec![self.first];
        if let Some(rest) = self.rest {
            all.extend(*rest);
        }
        all
    }

    pub(crate) fn append(&mut self, other: Pieces) {
        if self.is_empty() {
            *self = other;
            return;
        }
        self.len += other.len;
        let rest = self.rest.get_or_insert_default();
        rest.push_back(other.first);
        rest.extend(other.rest.into_iter().flat_map(|more| *more));
    }

    /// Moves the first `n` bytes to an output.
    pub(crate) fn move_to(&mut self, mut n: usize, out: &mut Output) {
        self.len -= n;
        if n < self.first.len() {
            return out.put(self.first.split_to(n));
        }
        n -= self.first.len();
        out.put(std::mem::take(&mut self.first));
        let Some(rest) = self.rest.as_deref_mut() else {
            return;
        };
        while let Some(mut piece) = rest.pop_front() {
            if n < piece.len() {
                out.put(piece.split_to(n));
                self.first = piece;
                return;
            }
            n -= piece.len();
            out.put(piece);
        }
    }
}

impl From<Bytes> for Pieces {
    fn from(first: Bytes) -> Self {
        let (len, rest) = (first.len(), None);
        Self { first, rest, len }
    }
}

/// Outgoing bytes in wire order. Small pieces are copied into one buffer, large ones are
/// referenced.
#[derive(Debug, Default)]
pub struct Output {
    gathered: Vec<u8>,
    sent: usize,
    /// Referenced pieces, each with the offset in `gathered` at which it belongs.
    borrowed: VecDeque<(usize, Bytes)>,
    borrowed_len: usize,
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
        while let Some((at, piece)) = self.borrowed.front_mut() {
            let before = n.min(*at - self.sent);
            self.sent += before;
            n -= before;
            let here = n.min(piece.len());
            self.borrowed_len -= here;
            n -= here;
            if here < piece.len() {
                piece.advance(here);
                break;
            }
            self.borrowed.pop_front();
        }
        self.sent += n;
        if self.is_empty() {
            self.sent = 0;
            if self.gathered.capacity() > KEEP_BYTES {
                self.gathered = Vec::new();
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
        &mut self.gathered
    }

    #[inline]
    pub(crate) fn put(&mut self, piece: Bytes) {
        if piece.len() < BORROW_BYTES {
            self.gathered.extend_from_slice(&piece);
            return;
        }
        self.borrowed_len += piece.len();
        self.borrowed.push_back((self.gathered.len(), piece));
    }
}

#[cfg(test)]
mod tests;
