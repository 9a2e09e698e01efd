//! A list's way through its range, in key order and at one revision. It searches the indexes a
//! window ahead, and counts the range only in its first search.

use super::{Encoded, RangeRead};
use crate::env::turn::pace;
use crate::error::Error;
use crate::keys::KeyRange;
use crate::limits::{STEP_BYTES, STEP_KEYS};
use crate::mvcc::read::{ENTRY_BYTES, Place, Search, Sort, share};

/// The pairs that one search finds at most, on all shards.
pub(crate) const WINDOW_PAIRS: usize = 16 << 10;

pub(crate) struct Cursor {
    /// The next pairs.
    ahead: Vec<Place>,
    /// What lies beyond those.
    rest: Option<KeyRange>,
    count: Option<u64>,
    /// The first pairs, if cores have sent them unasked.
    encoded: Encoded,
}

impl Cursor {
    pub fn new(range: KeyRange) -> Self {
        Self {
            ahead: Vec::new(),
            rest: Some(range),
            count: None,
            encoded: Vec::new(),
        }
    }

    /// The keys in the whole range, once it has looked ahead.
    pub fn count(&self) -> i64 {
        self.count.unwrap_or(0) as i64
    }

    /// How many of the next pairs it has found.
    pub fn known(&self) -> usize {
        self.ahead.len()
    }

    /// The keys and values of the next `pairs` among those.
    pub fn bytes_of(&self, pairs: usize) -> u64 {
        let next = &self.ahead[..pairs.min(self.known())];
        next.iter().map(|it| u64::from(it.bytes)).sum()
    }

    /// How many of the next `pairs` among those fit `bytes_max` when encoded, and their size then.
    /// The first always fits.
    pub fn fitting(&self, pairs: usize, bytes_max: usize) -> (usize, usize) {
        let (mut fitting, mut bytes) = (0, 0);
        for place in self.ahead.iter().take(pairs) {
            let more = bytes + ENTRY_BYTES + place.bytes as usize;
            if fitting > 0 && more > bytes_max {
                break;
            }
            (fitting, bytes) = (fitting + 1, more);
        }
        (fitting, bytes)
    }

    /// Finds the next `pairs`, or all that are left. Returns false if that needs a permit.
    ///
    /// # Errors
    /// The revision is compacted, or memory is short.
    pub async fn look_ahead(&mut self, read: &RangeRead<'_>, pairs: usize) -> Result<bool, Error> {
        while let Some(range) = self
            .rest
            .clone()
            .filter(|_| self.count.is_none() || self.known() < pairs)
        {
            let (holders, counts) = (
                read.shards.holders_since(&range, read.at)?,
                self.count.is_none(),
            );
            let quota = share(WINDOW_PAIRS.min(pairs - self.known()), holders.len());
            let search = Search {
                range,
                counts,
                ..read.request.search(read.at, Sort::BY_KEY, quota)
            };
            let Some((picks, encoded)) = read
                .search(&holders, &search, counts && !read.is_heavy)
                .await?
            else {
                return Ok(false);
            };
            self.count.get_or_insert(picks.count);
            self.encoded = encoded;
            self.rest = picks.horizon().and_then(|key| after(&search.range, key));
            self.ahead.reserve(picks.candidates());
            let mut places = picks.through_horizon();
            while self.add_step(&mut places) {
                pace().await;
            }
            if !read.is_heavy && self.known() >= WINDOW_PAIRS / 2 {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns whether `places` may have more.
    #[inline(never)]
    fn add_step(&mut self, places: &mut impl Iterator<Item = Place>) -> bool {
        for _ in 0..STEP_KEYS {
            let Some(place) = places.next() else {
                return false;
            };
            self.ahead.push(place);
        }
        true
    }

    /// Passes up to `pairs` that it has found, and returns them by turn.
    pub(super) async fn advance(&mut self, pairs: usize) -> (Vec<Vec<Place>>, Encoded) {
        let pairs = pairs.min(self.known());
        let (mut rest, mut turns) = (&self.ahead[..pairs], Vec::new());
        while !rest.is_empty() {
            if !turns.is_empty() {
                pace().await;
            }
            let (step, mut bytes) = (&rest[..rest.len().min(STEP_KEYS)], 0);
            let last = step.iter().position(|it| {
                bytes += it.bytes as usize;
                bytes >= STEP_BYTES
            });
            turns.extend(
                rest.split_off(..last.map_or(step.len(), |at| at + 1))
                    .map(<[_]>::to_vec),
            );
        }
        self.ahead.drain(..pairs);
        (turns, std::mem::take(&mut self.encoded))
    }
}

fn after(range: &KeyRange, key: &[u8]) -> Option<KeyRange> {
    let start = [key, b"\0"].concat().into();
    match range {
        KeyRange::One(_) => None,
        KeyRange::Span(_, end) => Some(KeyRange::Span(start, end.clone())),
        KeyRange::From(_) => Some(KeyRange::From(start)),
    }
}
