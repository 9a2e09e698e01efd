//! Finds the watchers of a key, by the ranges they watch. Used by the hub.
//!
//! Watchers of the same range share one entry. Single keys are found by hash, spans by a tree
//! ([`Intervals`]), so that an event costs nothing for watchers of other keys.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, DefaultHasher};

use bytes::Bytes;
use slab::Slab;
use smallvec::SmallVec;

use crate::keys::KeyRange;

#[derive(Debug, Default)]
pub(super) struct Ranges {
    entries: Slab<Entry>,
    /// Never iterated. The hasher is unseeded, to keep the engine deterministic.
    singles: HashMap<Bytes, u32, BuildHasherDefault<DefaultHasher>>,
    spans: Intervals,
}

#[derive(Debug)]
struct Entry {
    range: KeyRange,
    watchers: SmallVec<[u32; 2]>,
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
                }
                range => self
                    .spans
                    .remove(range.start(), range.end().map(|end| end.as_ref())),
            }
            return None;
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
        self.spans.holding(key, found);
    }

    pub(super) fn find(&self, range: &KeyRange) -> Option<u32> {
        match range {
            KeyRange::One(key) => self.singles.get(key).copied(),
            _ => self
                .spans
                .get(range.start(), range.end().map(|end| end.as_ref())),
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
            _ => self
                .spans
                .insert(range.start().clone(), range.end().cloned(), slot),
        }
        self.entries.insert(Entry {
            range,
            watchers: SmallVec::new(),
        });
        slot
    }
}

const NONE: u32 = u32::MAX;

/// An interval tree that maps distinct spans to values.
///
/// It is a treap ordered by (start, end), in which each node tracks the greatest end in its
/// subtree. Priorities are derived from the values, so the shape is deterministic. Finding the k
/// spans that contain a key costs O(log n) each, regardless of how many spans do not match.
#[derive(Debug)]
struct Intervals {
    nodes: Slab<Node>,
    root: u32,
}

#[derive(Debug)]
struct Node {
    start: Bytes,
    /// Exclusive end; `None` if unbounded.
    end: Option<Bytes>,
    value: u32,
    priority: u32,
    left: u32,
    right: u32,
    /// The node of this subtree whose span ends last.
    last: u32,
}

impl Default for Intervals {
    fn default() -> Self {
        Self {
            nodes: Slab::new(),
            root: NONE,
        }
    }
}

impl Intervals {
    fn get(&self, start: &[u8], end: Option<&[u8]>) -> Option<u32> {
        let mut at = self.root;
        while at != NONE {
            let node = self.node(at);
            at = match order(start, end, node) {
                Ordering::Less => node.left,
                Ordering::Greater => node.right,
                Ordering::Equal => return Some(node.value),
            };
        }
        None
    }

    /// Adds a span. Neither the span nor the value may be present already.
    fn insert(&mut self, start: Bytes, end: Option<Bytes>, value: u32) {
        debug_assert!(self.get(&start, end.as_deref()).is_none());
        let (left, right) = self.split(self.root, &start, end.as_deref());
        let priority = scramble(value);
        let node = Node {
            start,
            end,
            value,
            priority,
            left: NONE,
            right: NONE,
            last: NONE,
        };
        let at = self.nodes.insert(node) as u32;
        self.refresh(at);
        let left = self.join(left, at);
        self.root = self.join(left, right);
    }

    fn remove(&mut self, start: &[u8], end: Option<&[u8]>) {
        self.root = self.remove_below(self.root, start, end);
    }

    /// Calls `found` with the value of each span that holds `key`, ordered by (start, end).
    fn holding(&self, key: &[u8], mut found: impl FnMut(u32)) {
        self.holding_below(self.root, key, &mut found);
    }

    fn holding_below(&self, mut at: u32, key: &[u8], found: &mut impl FnMut(u32)) {
        while at != NONE {
            let node = self.node(at);
            if !ends_above(self.node(node.last), key) {
                return;
            }
            self.holding_below(node.left, key, found);
            if node.start.as_ref() > key {
                return;
            }
            if ends_above(node, key) {
                found(node.value);
            }
            at = node.right;
        }
    }

    fn node(&self, at: u32) -> &Node {
        &self.nodes[at as usize]
    }

    fn node_mut(&mut self, at: u32) -> &mut Node {
        &mut self.nodes[at as usize]
    }

    /// Recomputes `last` from the node's children.
    fn refresh(&mut self, at: u32) {
        let mut last = at;
        for child in [self.node(at).left, self.node(at).right] {
            if child == NONE {
                continue;
            }
            let theirs = self.node(child).last;
            if ends_later(self.node(theirs), self.node(last)) {
                last = theirs;
            }
        }
        self.node_mut(at).last = last;
    }

    /// Splits a subtree into the spans that sort before (start, end) and the rest.
    fn split(&mut self, at: u32, start: &[u8], end: Option<&[u8]>) -> (u32, u32) {
        if at == NONE {
            return (NONE, NONE);
        }
        let parts = if order(start, end, self.node(at)) == Ordering::Greater {
            let (middle, right) = self.split(self.node(at).right, start, end);
            self.node_mut(at).right = middle;
            (at, right)
        } else {
            let (left, middle) = self.split(self.node(at).left, start, end);
            self.node_mut(at).left = middle;
            (left, at)
        };
        self.refresh(at);
        parts
    }

    /// Joins two subtrees; everything in `left` lies below everything in `right`.
    fn join(&mut self, left: u32, right: u32) -> u32 {
        if left == NONE {
            return right;
        }
        if right == NONE {
            return left;
        }
        let top = if self.node(left).priority >= self.node(right).priority {
            let below = self.join(self.node(left).right, right);
            self.node_mut(left).right = below;
            left
        } else {
            let below = self.join(left, self.node(right).left);
            self.node_mut(right).left = below;
            right
        };
        self.refresh(top);
        top
    }

    fn remove_below(&mut self, at: u32, start: &[u8], end: Option<&[u8]>) -> u32 {
        if at == NONE {
            return NONE;
        }
        match order(start, end, self.node(at)) {
            Ordering::Equal => {
                let node = self.nodes.remove(at as usize);
                return self.join(node.left, node.right);
            }
            Ordering::Less => {
                let left = self.remove_below(self.node(at).left, start, end);
                self.node_mut(at).left = left;
            }
            Ordering::Greater => {
                let right = self.remove_below(self.node(at).right, start, end);
                self.node_mut(at).right = right;
            }
        }
        self.refresh(at);
        at
    }
}

/// Compares (start, end) with the node's span. An unbounded end sorts last.
fn order(start: &[u8], end: Option<&[u8]>, node: &Node) -> Ordering {
    let ends = || match (end, node.end.as_deref()) {
        (Some(a), Some(b)) => a.cmp(b),
        (None, None) => Ordering::Equal,
        (None, Some(_)) => Ordering::Greater,
        (Some(_), None) => Ordering::Less,
    };
    start.cmp(node.start.as_ref()).then_with(ends)
}

fn ends_above(node: &Node, key: &[u8]) -> bool {
    node.end.as_deref().is_none_or(|end| key < end)
}

fn ends_later(a: &Node, b: &Node) -> bool {
    match (&a.end, &b.end) {
        (_, None) => false,
        (None, Some(_)) => true,
        (Some(a), Some(b)) => a > b,
    }
}

/// Spreads the bits of small numbers (the finaliser of MurmurHash3).
fn scramble(value: u32) -> u32 {
    let mut bits = value ^ 0x9e37_79b9;
    bits = (bits ^ (bits >> 16)).wrapping_mul(0x85eb_ca6b);
    bits = (bits ^ (bits >> 13)).wrapping_mul(0xc2b2_ae35);
    bits ^ (bits >> 16)
}
