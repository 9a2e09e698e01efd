//! The stream table and per-stream protocol state. Tests count table accesses to measure the work
//! that a frame causes.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

use super::awaiting::{Awaiting, Sent};
use crate::pieces::Pieces;

/// The stream is not open, or was ended from this side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Closed;

/// A trailer field queued behind data: name, value, and whether to index it.
pub(super) type OwnedField = (Box<[u8]>, Box<[u8]>, bool);

/// How the sending side of a stream ends once its queued data is written.
#[derive(Debug)]
pub(super) enum End {
    Open,
    /// With END_STREAM on the last DATA frame.
    Data,
    /// With trailers. They are encoded only when written, because HPACK state must follow wire
    /// order.
    Trailers(Vec<OwnedField>),
    Sent,
}

/// A stream's state in the send scheduler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SendState {
    None,
    Ready,
    /// The stream's send window is exhausted.
    Blocked,
}

#[derive(Debug)]
pub(super) struct Stream<S> {
    pub user: S,
    /// Send window minus the peer's initial window size.
    pub distance: i64,
    pub receive_window: i64,
    pub receive_owed: i64,
    /// Body bytes still expected, if the headers had a `content-length`.
    pub body_left: Option<u64>,
    pub turn: u64,
    pub received_end: bool,
    pub waiting: Pieces,
    pub end: End,
    pub place: SendState,
}

impl<S> Stream<S> {
    pub fn new(user: S, receive_window: i64, turn: u64) -> Self {
        Self {
            user,
            distance: 0,
            receive_window,
            receive_owed: 0,
            body_left: None,
            turn,
            received_end: false,
            waiting: Pieces::default(),
            end: End::Open,
            place: SendState::None,
        }
    }

    /// Accounts for body bytes, the final ones if `end`. Returns false on a `content-length`
    /// mismatch.
    pub fn count_body(&mut self, bytes: u64, end: bool) -> bool {
        let Some(left) = &mut self.body_left else {
            return true;
        };
        let Some(now) = left.checked_sub(bytes) else {
            return false;
        };
        *left = now;
        !end || now == 0
    }

    /// Whether the stream has a frame to send given its `window`. Ignores the connection window.
    pub fn can_send(&self, window: i64) -> bool {
        if self.waiting.is_empty() {
            matches!(self.end, End::Data | End::Trailers(_))
        } else {
            window > 0
        }
    }
}

/// Hashes stream IDs with one multiplication. The peer chooses the IDs, but they must increase, and
/// collisions only slow its own connection, bounded by the stream limit.
#[derive(Default)]
pub(super) struct IdHasher(u64);

impl Hasher for IdHasher {
    fn finish(&self) -> u64 {
        self.0 ^ self.0 >> 32
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u32((*byte).into());
        }
    }

    fn write_u32(&mut self, id: u32) {
        self.0 = (self.0 ^ u64::from(id)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
}

#[derive(Debug)]
pub(super) struct Streams<S> {
    /// Boxed, since the table would move each several times.
    by_id: HashMap<u32, Box<Stream<S>>, BuildHasherDefault<IdHasher>>,
    /// Each moves to `by_id` when it is looked at.
    awaiting: Awaiting<S>,
    /// The receive window with which those begin.
    window_bytes: u32,
    #[cfg(test)]
    pub looks: std::cell::Cell<usize>,
}

impl<S> Streams<S> {
    pub fn new(window_bytes: u32) -> Self {
        Self {
            by_id: HashMap::default(),
            awaiting: Awaiting::default(),
            window_bytes,
            #[cfg(test)]
            looks: std::cell::Cell::default(),
        }
    }

    #[cfg(test)]
    fn looked(&self, count: usize) {
        self.looks.set(self.looks.get() + count);
    }

    #[cfg(not(test))]
    fn looked(&self, _: usize) {}

    pub fn len(&self) -> usize {
        self.by_id.len() + self.awaiting.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds a stream whose request has been sent whole.
    pub fn insert_sent(&mut self, id: u32, sent: Sent<S>) {
        self.awaiting.push(id, sent);
        while let Some(straggler) = self.awaiting.straggler() {
            self.move_to_table(straggler);
        }
    }

    /// Removes a fully sent stream, unless it has moved to the table.
    pub fn take_sent(&mut self, id: u32) -> Option<S> {
        self.awaiting.take(id).map(|sent| sent.user)
    }

    #[inline]
    fn move_to_table(&mut self, id: u32) {
        if let Some(sent) = self.awaiting.take(id) {
            let mut stream = Stream::new(sent.user, self.window_bytes.into(), 0);
            (stream.distance, stream.end) = (-i64::from(sent.body_bytes), End::Sent);
            self.insert(id, stream);
        }
    }

    fn move_all_to_table(&mut self) {
        while let Some(first) = self.awaiting.first() {
            self.move_to_table(first);
        }
    }

    /// Only for a stream that has been looked at, or has had data to send.
    pub fn get(&self, id: u32) -> Option<&Stream<S>> {
        self.looked(1);
        self.by_id.get(&id).map(Box::as_ref)
    }

    pub fn get_mut(&mut self, id: u32) -> Option<&mut Stream<S>> {
        self.move_to_table(id);
        self.looked(1);
        self.by_id.get_mut(&id).map(Box::as_mut)
    }

    pub fn sendable(&mut self, id: u32) -> Result<&mut Stream<S>, Closed> {
        let stream = self.get_mut(id).ok_or(Closed)?;
        match stream.end {
            End::Open => Ok(stream),
            _ => Err(Closed),
        }
    }

    pub fn insert(&mut self, id: u32, stream: Stream<S>) {
        self.looked(1);
        self.by_id.insert(id, Box::new(stream));
    }

    pub fn remove(&mut self, id: u32) -> Option<Box<Stream<S>>> {
        self.move_to_table(id);
        self.looked(1);
        self.by_id.remove(&id)
    }

    pub fn all(&mut self) -> impl Iterator<Item = (u32, &mut Stream<S>)> {
        self.move_all_to_table();
        self.looked(self.by_id.len());
        self.by_id
            .iter_mut()
            .map(|(id, stream)| (*id, &mut **stream))
    }

    pub fn drain(&mut self) -> impl Iterator<Item = Stream<S>> {
        self.move_all_to_table();
        self.looked(self.by_id.len());
        self.by_id.drain().map(|(_, stream)| *stream)
    }
}
