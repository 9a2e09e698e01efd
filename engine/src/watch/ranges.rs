//! Finds the watchers of a key, by the ranges they watch. Used by the hub.
//!
//! Watchers of the same range share one entry. Single keys are found by hash, spans by a tree
//! ([`Intervals`]), so that an event costs nothing for watchers of other keys.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, DefaultHasher};

use bytes::Bytes;
use smallvec::SmallVec;

use crate::keys::{Intervals, KeyRange};
use crate::memory::{PagedSlab, is_sparse};

#[derive(Debug, Default)]
pub(super) struct Ranges {
    entries: PagedSlab<Entry>,
    /// Never iterated. The hasher is unseeded, to keep the engine deterministic.
    singles: HashMap<Bytes, u32, BuildHasherDefault<DefaultHasher>>,
    spans: Intervals,
}

#[derive(Debug)]
struct Entry {
    range: KeyRange,
    watchers: SmallVec<u32, 2>,
}

/// A watcher's position in [`Ranges`].
#[derive(Clone, Copy, Debug)]
pub(super) struct RangeSlot {
    /// The entry of its range.
    pub(super) slot: u32,
    /// Its index in the range's list of watchers.
    pub(super) at: u32,
}

impl Ranges {
    pub(super) fn add(&mut self, range: &KeyRange, watcher: u32) -> RangeSlot {
        let slot = self.find(range).unwrap_or_else(|| self.insert(range));
        let watchers = &mut self.entries[slot as usize].watchers;
        watchers.push(watcher);
        RangeSlot {
            slot,
            at: watchers.len() as u32 - 1,
        }
    }

    /// Swap-removes the watcher at `place`. Returns the watcher that took its position, if any.
    pub(super) fn remove(&mut self, place: RangeSlot) -> Option<u32> {
        let entry = &mut self.entries[place.slot as usize];
        entry.watchers.swap_remove(place.at as usize);
        if entry.watchers.is_empty() {
            let entry = self.entries.remove(place.slot as usize);
            match &entry.range {
                KeyRange::One(key) => {
                    self.singles.remove(key);
                    if is_sparse(self.singles.len(), self.singles.capacity()) {
                        self.singles.shrink_to_fit();
                    }
                }
                range => {
                    let found = self.spans.find(range).expect("the span was added");
                    self.spans.remove(found);
                }
            }
            return None;
        }
        if is_sparse(entry.watchers.len(), entry.watchers.capacity()) {
            entry.watchers.shrink_to_fit();
        }
        entry.watchers.get(place.at as usize).copied()
    }

    pub(super) fn range(&self, slot: u32) -> &KeyRange {
        &self.entries[slot as usize].range
    }

    pub(super) fn watchers(&self, slot: u32) -> &[u32] {
        &self.entries[slot as usize].watchers
    }

    /// Calls `found` with the slot of each range that holds `key`.
    pub(super) fn holding(&self, key: &[u8], mut found: impl FnMut(u32)) {
        if let Some(&slot) = self.singles.get(key) {
            found(slot);
        }
        self.spans.holding(key, |slot| found(slot as u32));
    }

    pub(super) fn find(&self, range: &KeyRange) -> Option<u32> {
        match range {
            KeyRange::One(key) => self.singles.get(key).copied(),
            _ => self
                .spans
                .find(range)
                .map(|it| self.spans.number(it) as u32),
        }
    }

    fn insert(&mut self, range: &KeyRange) -> u32 {
        // Copy the keys: they are usually slices of a request buffer, which the watcher must not
        // keep alive.
        let own = |key: &Bytes| Bytes::copy_from_slice(key);
        let range = match range {
            KeyRange::One(key) => KeyRange::One(own(key)),
            KeyRange::Span(start, end) => KeyRange::Span(own(start), own(end)),
            KeyRange::From(start) => KeyRange::From(own(start)),
        };
        let slot = self.entries.vacant_key() as u32;
        match &range {
            KeyRange::One(key) => {
                self.singles.insert(key.clone(), slot);
            }
            _ => {
                self.spans.insert(range.clone(), slot.into());
            }
        }
        self.entries.insert(Entry {
            range,
            watchers: SmallVec::new(),
        });
        slot
    }
}
