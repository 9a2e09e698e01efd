//! A body that is not yet framed.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::output::Output;

/// A body stored as a sequence of buffers.
#[derive(Debug, Default)]
pub struct Pieces {
    first: Bytes,
    #[expect(
        clippy::box_collection,
        reason = "a body is moved often, and most have one piece"
    )]
    rest: Option<Box<VecDeque<Piece>>>,
    len: usize,
}

/// A buffer with others in its gaps. A list has one for many values, because a buffer for each gap
/// between them would cost more than to copy the values.
#[derive(Debug)]
struct Piece {
    between: Bytes,
    /// How much of that is gone.
    from: usize,
    values: std::vec::IntoIter<(usize, Bytes)>,
}

impl Pieces {
    /// Creates a body of `first` followed by `rest`.
    #[must_use]
    pub fn new(first: Bytes, rest: Vec<Bytes>) -> Self {
        let mut all = Self::from(first);
        rest.into_iter()
            .for_each(|piece| all.push(piece, Vec::new()));
        all
    }

    /// Appends `between`, with each of `values` at its offset there. The offsets ascend.
    pub fn push(&mut self, between: Bytes, values: Vec<(usize, Bytes)>) {
        let len = between.len() + values.iter().map(|it| it.1.len()).sum::<usize>();
        if self.is_empty() && values.is_empty() {
            *self = between.into();
        } else if len > 0 {
            self.len += len;
            self.rest.get_or_insert_default().push_back(Piece {
                between,
                from: 0,
                values: values.into_iter(),
            });
        }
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
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        std::iter::once(&self.first[..]).chain(self.later().map(|(_, slice)| slice))
    }

    /// The same, as a list.
    #[must_use]
    pub fn into_vec(mut self) -> Vec<Bytes> {
        let mut all = vec![std::mem::take(&mut self.first)];
        all.extend(self.later().map(|(buffer, slice)| buffer.slice_ref(slice)));
        all
    }

    /// What follows the first piece, each with the buffer that has it.
    fn later(&self) -> impl Iterator<Item = (&Bytes, &[u8])> {
        self.rest
            .as_deref()
            .into_iter()
            .flatten()
            .flat_map(Piece::slices)
    }

    pub(crate) fn append(&mut self, other: Pieces) {
        if self.is_empty() {
            *self = other;
            return;
        }
        let len = self.len + other.len;
        self.push(other.first, Vec::new());
        self.rest
            .get_or_insert_default()
            .extend(other.rest.into_iter().flat_map(|more| *more));
        self.len = len;
    }

    /// Moves the first `n` bytes to an output.
    pub(crate) fn move_to(&mut self, mut n: usize, out: &mut Output) {
        self.len -= n;
        loop {
            if n < self.first.len() {
                return out.put(self.first.split_to(n));
            }
            n -= self.first.len();
            out.put(std::mem::take(&mut self.first));
            let Some(rest) = self.rest.as_deref_mut().filter(|_| n > 0) else {
                return;
            };
            self.first = match rest[0].move_to(&mut n, out) {
                Some(begun) => begun,
                None => rest.pop_front().expect("it was just read").into_end(),
            };
        }
    }
}

impl From<Bytes> for Pieces {
    #[inline]
    fn from(first: Bytes) -> Self {
        let (len, rest) = (first.len(), None);
        Self { first, rest, len }
    }
}

impl Piece {
    fn slices(&self) -> impl Iterator<Item = (&Bytes, &[u8])> {
        let (between, values, mut from) = (&self.between, self.values.as_slice(), self.from);
        let end = &between[values.last().map_or(from, |it| it.0)..];
        let pairs = values.iter().flat_map(move |(at, value)| {
            [
                (between, &between[std::mem::replace(&mut from, *at)..*at]),
                (value, &value[..]),
            ]
        });
        pairs.chain([(between, end)])
    }

    /// Moves up to `room` bytes, and takes them off that. Returns what comes before the rest of
    /// this piece, or `None` once it has no more values.
    fn move_to(&mut self, room: &mut usize, out: &mut Output) -> Option<Bytes> {
        let (start, base) = (self.from, out.tail().len());
        // The offset in `between` at which the room ends, unless further values come before.
        let (mut to, mut end) = (start, start + *room);
        let next = loop {
            if self.values.as_slice().first().is_some_and(|it| it.0 > end) {
                to = end;
                break Some(Bytes::new());
            }
            let Some((at, value)) = self.values.next() else {
                break None;
            };
            to = at;
            if value.len() > end - at {
                break Some(value);
            }
            end -= value.len();
            out.insert(base + at - start, value);
        };
        out.tail().extend_from_slice(&self.between[start..to]);
        (self.from, *room) = (to, end - to);
        next
    }

    fn into_end(mut self) -> Bytes {
        self.between.split_off(self.from)
    }
}
