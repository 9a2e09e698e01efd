//! A client's streams whose request has been sent whole, and which have received nothing. They need
//! no state of the protocol, and mostly end in order, so a short queue holds them.

use std::collections::VecDeque;

/// The queue may have so many gaps more than streams, before its first stream has to leave.
const GAPS_MAX: usize = 256;

#[derive(Debug)]
pub(super) struct Sent<S> {
    pub user: S,
    pub body_bytes: u32,
}

#[derive(Debug)]
pub(super) struct Awaiting<S> {
    /// By ID. The first is no gap.
    streams: VecDeque<(u32, Option<Sent<S>>)>,
    len: usize,
}

impl<S> Default for Awaiting<S> {
    fn default() -> Self {
        Self {
            streams: VecDeque::new(),
            len: 0,
        }
    }
}

impl<S> Awaiting<S> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn first(&self) -> Option<u32> {
        self.streams.front().map(|(id, _)| *id)
    }

    /// The first stream, if many later ones have ended before it.
    pub fn straggler(&self) -> Option<u32> {
        self.first()
            .filter(|_| self.streams.len() > 2 * self.len + GAPS_MAX)
    }

    pub fn push(&mut self, id: u32, sent: Sent<S>) {
        assert!(
            self.streams.back().is_none_or(|last| last.0 < id),
            "IDs rise"
        );
        self.streams.push_back((id, Some(sent)));
        self.len += 1;
    }

    #[inline]
    pub fn take(&mut self, id: u32) -> Option<Sent<S>> {
        // Unless other streams were opened between them, the IDs are two apart.
        let guess = id.checked_sub(self.first()?)? as usize / 2;
        let place = match self.streams.get(guess) {
            Some((found, _)) if *found == id => guess,
            _ => self.streams.binary_search_by_key(&id, |it| it.0).ok()?,
        };
        let sent = self.streams[place].1.take()?;
        self.len -= 1;
        while self.streams.pop_front_if(|it| it.1.is_none()).is_some() {}
        Some(sent)
    }
}
