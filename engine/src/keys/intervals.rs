//! An interval tree of numbered key ranges, for watchers and claims.
//!
//! It is a treap ordered by start, end and number. Each node knows the span that ends last in its
//! subtree, and the lowest number there. Priorities are a hash of the nodes' ids, so the shape is
//! deterministic.
//!
//! The `iset` crate needs bounds that are `Copy`, which keys are not.

use std::cmp::Ordering;

use super::KeyRange;
use crate::memory::PagedSlab;

const NONE: u32 = u32::MAX;

#[derive(Debug)]
pub(crate) struct Intervals {
    nodes: PagedSlab<Node>,
    root: u32,
    #[cfg(test)]
    pub visits: std::sync::atomic::AtomicU64,
}

/// Names a range until it is removed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IntervalId(u32);

#[derive(Debug)]
struct Node {
    range: KeyRange,
    number: u64,
    left: u32,
    right: u32,
    /// The node of this subtree whose span ends last. `NONE` if it has only single keys.
    last: u32,
    /// The lowest number in this subtree.
    lowest: u64,
}

impl Default for Intervals {
    fn default() -> Self {
        Self {
            nodes: PagedSlab::default(),
            root: NONE,
            #[cfg(test)]
            visits: 0.into(),
        }
    }
}

impl Intervals {
    pub fn insert(&mut self, range: KeyRange, number: u64) -> IntervalId {
        let node = Node {
            range,
            number,
            left: NONE,
            right: NONE,
            last: NONE,
            lowest: number,
        };
        let new = self.nodes.insert(node) as u32;
        self.root = self.insert_below(self.root, new);
        IntervalId(new)
    }

    pub fn remove(&mut self, id: IntervalId) {
        self.root = self.remove_below(self.root, id.0);
        self.nodes.remove(id.0 as usize);
    }

    pub fn is_empty(&self) -> bool {
        self.root == NONE
    }

    pub fn number(&self, id: IntervalId) -> u64 {
        self.node(id.0).number
    }

    pub fn range(&self, id: IntervalId) -> &KeyRange {
        &self.node(id.0).range
    }

    /// A range that equals `range`.
    pub fn find(&self, range: &KeyRange) -> Option<IntervalId> {
        let mut at = self.root;
        while at != NONE {
            let node = self.node(at);
            at = match order(range, &node.range) {
                Ordering::Less => node.left,
                Ordering::Greater => node.right,
                Ordering::Equal => return Some(IntervalId(at)),
            };
        }
        None
    }

    /// Calls `found` with the number of each span that holds `key`, in order, at O(log n) each.
    /// For a tree without single keys.
    pub fn holding(&self, key: &[u8], mut found: impl FnMut(u64)) {
        self.holding_below(self.root, key, &mut found);
    }

    /// The number of a range that overlaps `range`, among the numbers below `limit`. Of several it
    /// takes one near the root, which is as good as one at random. No range may be empty.
    pub fn overlap(&self, range: &KeyRange, limit: u64) -> Option<u64> {
        self.overlap_below(self.root, range, limit)
    }

    fn overlap_below(&self, mut at: u32, range: &KeyRange, limit: u64) -> Option<u64> {
        let start = range.start();
        while at != NONE && self.node(at).lowest < limit {
            let node = self.node(at);
            let is_before = node.range.start() < start;
            if is_before && !self.has_span_above(at, start) {
                at = node.right;
            } else if !is_before && !range.ends_above(node.range.start()) {
                at = node.left;
            } else if node.number < limit && node.range.ends_above(start) {
                return Some(node.number);
            } else if (!is_before || self.has_span_above(node.left, start))
                && let Some(found) = self.overlap_below(node.left, range, limit)
            {
                return Some(found);
            } else {
                at = node.right;
            }
        }
        None
    }

    fn holding_below(&self, mut at: u32, key: &[u8], found: &mut impl FnMut(u64)) {
        while self.has_span_above(at, key) {
            let node = self.node(at);
            self.holding_below(node.left, key, found);
            if node.range.start().as_ref() > key {
                return;
            }
            if node.range.ends_above(key) {
                found(node.number);
            }
            at = node.right;
        }
    }

    /// Whether a span of the subtree ends above `key`.
    fn has_span_above(&self, at: u32, key: &[u8]) -> bool {
        let last = if at == NONE { NONE } else { self.node(at).last };
        last != NONE && self.node(last).range.ends_above(key)
    }

    fn node(&self, at: u32) -> &Node {
        #[cfg(test)]
        self.visits
            .fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        &self.nodes[at as usize]
    }

    fn node_mut(&mut self, at: u32) -> &mut Node {
        &mut self.nodes[at as usize]
    }

    fn is_left_of(&self, a: u32, b: u32) -> bool {
        let (first, second) = (self.node(a), self.node(b));
        let by_number = (first.number, a).cmp(&(second.number, b));
        order(&first.range, &second.range).then(by_number).is_lt()
    }

    /// The node itself if it is a span.
    fn span(&self, at: u32) -> u32 {
        match self.node(at).range {
            KeyRange::One(_) => NONE,
            _ => at,
        }
    }

    /// Of two spans, or fewer, the one that ends later.
    fn later(&self, a: u32, b: u32) -> u32 {
        let end = |at| end(&self.node(at).range);
        if a == NONE || b != NONE && end(b) > end(a) {
            b
        } else {
            a
        }
    }

    /// Recomputes what the node knows of its subtree.
    fn refresh(&mut self, at: u32) {
        let node = self.node(at);
        let (mut last, mut lowest) = (self.span(at), node.number);
        for child in [node.left, node.right] {
            if child != NONE {
                let child = self.node(child);
                (last, lowest) = (self.later(last, child.last), lowest.min(child.lowest));
            }
        }
        let node = self.node_mut(at);
        (node.last, node.lowest) = (last, lowest);
    }

    fn insert_below(&mut self, at: u32, new: u32) -> u32 {
        if at == NONE || priority(new) > priority(at) {
            (self.node_mut(new).left, self.node_mut(new).right) = self.split(at, new);
            self.refresh(new);
            return new;
        }
        match self.is_left_of(new, at) {
            true => self.node_mut(at).left = self.insert_below(self.node(at).left, new),
            false => self.node_mut(at).right = self.insert_below(self.node(at).right, new),
        }
        self.node_mut(at).last = self.later(self.node(at).last, self.span(new));
        self.node_mut(at).lowest = self.node(at).lowest.min(self.node(new).number);
        at
    }

    fn remove_below(&mut self, at: u32, old: u32) -> u32 {
        if at == old {
            return self.join(self.node(at).left, self.node(at).right);
        }
        match self.is_left_of(old, at) {
            true => self.node_mut(at).left = self.remove_below(self.node(at).left, old),
            false => self.node_mut(at).right = self.remove_below(self.node(at).right, old),
        }
        if self.node(at).last == old || self.node(at).lowest == self.node(old).number {
            self.refresh(at);
        }
        at
    }

    /// Splits a subtree into the nodes that sort before `pivot` and the rest.
    fn split(&mut self, at: u32, pivot: u32) -> (u32, u32) {
        if at == NONE {
            return (NONE, NONE);
        }
        let parts = if self.is_left_of(at, pivot) {
            let (middle, right) = self.split(self.node(at).right, pivot);
            self.node_mut(at).right = middle;
            (at, right)
        } else {
            let (left, middle) = self.split(self.node(at).left, pivot);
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
        let top = if priority(left) > priority(right) {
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
}

fn order(a: &KeyRange, b: &KeyRange) -> Ordering {
    a.start().cmp(b.start()).then_with(|| end(a).cmp(&end(b)))
}

/// Sorts a single key first, and an open end last.
fn end(range: &KeyRange) -> (bool, Option<&[u8]>) {
    (
        matches!(range, KeyRange::From(_)),
        range.end().map(|end| &end[..]),
    )
}

/// Spreads the bits of small numbers (the finaliser of MurmurHash3).
fn priority(id: u32) -> u32 {
    let mut bits = id ^ 0x9e37_79b9;
    bits = (bits ^ (bits >> 16)).wrapping_mul(0x85eb_ca6b);
    bits = (bits ^ (bits >> 13)).wrapping_mul(0xc2b2_ae35);
    bits ^ (bits >> 16)
}
