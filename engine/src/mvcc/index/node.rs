//! The nodes of the B+tree. A parent knows of each subtree how many keys it has, how many of them
//! are live, and when it last changed.

use std::ops::ControlFlow;

use super::entry::Entry;
use super::keys::{CAP, Keys};
use super::leaves::{LEAF_BYTES, Leaf, Leaves};
use crate::mvcc::version::Key;

/// A node smaller than this is merged with a sibling if possible.
const SMALL: usize = CAP / 4;
/// Maximum size of a merged node.
const JOINED: usize = CAP * 3 / 4;

#[derive(Debug)]
pub(super) struct Subtree {
    pub node: Node,
    pub keys: u32,
    /// Keys whose newest version is a put.
    pub live: u32,
    /// No version in it has a later revision.
    pub newest: i64,
}

#[derive(Debug)]
pub(super) enum Node {
    Leaf(u32),
    Inner(Box<Inner>),
}

/// Up to [`CAP`] children.
#[derive(Debug)]
pub(super) struct Inner {
    /// Invariant: `keys of child i < separator i <= keys of child i + 1`.
    pub separators: Keys,
    pub children: Vec<Subtree>,
}

/// The separator and the new right sibling, if a node was split.
type Split = Option<(Key, Subtree)>;

impl Subtree {
    pub fn leaf(leaves: &Leaves, number: u32, newest: i64) -> Self {
        let leaf = leaves.get(number);
        Self {
            node: Node::Leaf(number),
            keys: leaf.keys.len() as u32,
            live: leaf.live.count_ones(),
            newest,
        }
    }

    pub fn inner(separators: &[Key], children: Vec<Self>) -> Self {
        assert!(separators.len() + 1 == children.len() && children.len() <= CAP);
        let separators = Keys::of(separators);
        Self {
            keys: children.iter().map(|it| it.keys).sum(),
            live: children.iter().map(|it| it.live).sum(),
            newest: children.iter().fold(0, |newest, it| it.newest.max(newest)),
            node: Node::Inner(Box::new(Inner {
                separators,
                children,
            })),
        }
    }

    /// See [`Leaves::update`]. The change counts as one at revision `newest`.
    pub fn update(
        &mut self,
        leaves: &mut Leaves,
        key: &[u8],
        newest: i64,
        change: &mut dyn FnMut(u32, &mut Entry),
    ) -> Split {
        self.newest = self.newest.max(newest);
        let inner = match self.node {
            Node::Inner(ref mut inner) => inner,
            Node::Leaf(number) => {
                let split = leaves.update(number, key, change);
                *self = Self::leaf(leaves, number, self.newest);
                return split.map(|(key, right)| (key, Self::leaf(leaves, right, self.newest)));
            }
        };
        let place = inner.child(key);
        let child = &mut inner.children[place];
        let (keys, live) = (child.keys, child.live);
        let split = child.update(leaves, key, newest, change);
        self.keys = self.keys - keys + child.keys;
        self.live = self.live - live + child.live;
        let Some((separator, right)) = split else {
            if child.keys < keys {
                inner.rebalance(leaves, place);
            }
            return None;
        };
        self.keys += right.keys;
        self.live += right.live;
        inner.separators.insert(place, &separator);
        inner.children.insert(place + 1, right);
        if inner.children.len() <= CAP {
            return None;
        }
        let (separators, at) = (inner.separators.to_vec(), CAP / 2);
        let right = Self::inner(&separators[at..], inner.children.split_off(at));
        let mut left = std::mem::take(&mut inner.children);
        left.shrink_to_fit();
        *self = Self::inner(&separators[..at - 1], left);
        Some((separators[at - 1].clone(), right))
    }

    /// Calls `f` with each leaf and the place of its first key that is not below `from`, leaving
    /// out the subtrees that `wants` rejects.
    pub fn walk<'a>(
        &self,
        leaves: &'a Leaves,
        from: &[u8],
        wants: &impl Fn(&Self) -> bool,
        f: &mut impl FnMut(&'a Leaf, usize) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        match &self.node {
            _ if !wants(self) => ControlFlow::Continue(()),
            Node::Leaf(number) => {
                let leaf = leaves.get(*number);
                let (Ok(first) | Err(first)) = leaf.keys.search(from);
                f(leaf, first)
            }
            Node::Inner(inner) => {
                let first = inner.child(from);
                inner.children[first].walk(leaves, from, wants, f)?;
                let mut rest = inner.children[first + 1..].iter();
                rest.try_for_each(|child| child.walk(leaves, &[], wants, f))
            }
        }
    }

    /// Keys or children directly in this node. Long keys count as several.
    fn fill(&self, leaves: &Leaves) -> usize {
        match &self.node {
            Node::Leaf(number) => {
                let keys = &leaves.get(*number).keys;
                keys.len().max(keys.whole_bytes() * CAP / LEAF_BYTES)
            }
            Node::Inner(inner) => inner.children.len(),
        }
    }

    fn join(self, leaves: &mut Leaves, separator: Key, right: Self) -> Self {
        match (self.node, right.node) {
            (Node::Leaf(first), Node::Leaf(second)) => {
                let joined = leaves.join(first, second);
                Self::leaf(leaves, joined, self.newest.max(right.newest))
            }
            (Node::Inner(mut first), Node::Inner(mut second)) => {
                let keys = [
                    first.separators.to_vec(),
                    vec![separator],
                    second.separators.to_vec(),
                ];
                first.children.append(&mut second.children);
                Self::inner(&keys.concat(), first.children)
            }
            _ => unreachable!("neighbours are of one level"),
        }
    }

    fn free(self, leaves: &mut Leaves) {
        match self.node {
            Node::Leaf(number) => drop(leaves.remove(number)),
            Node::Inner(inner) => inner.children.into_iter().for_each(|it| it.free(leaves)),
        }
    }
}

impl Inner {
    /// The index of the child whose range covers `key`.
    pub fn child(&self, key: &[u8]) -> usize {
        self.separators
            .search(key)
            .map_or_else(|place| place, |place| place + 1)
    }

    /// Merges child `place` with a sibling if it is underfull, or removes it if it is empty.
    fn rebalance(&mut self, leaves: &mut Leaves, place: usize) {
        if self.children[place].keys == 0 && self.children.len() > 1 {
            self.separators.remove(place.saturating_sub(1));
            return self.children.remove(place).free(leaves);
        }
        let fill = self.children[place].fill(leaves);
        let fits = |other: &Subtree| fill < SMALL && fill + other.fill(leaves) <= JOINED;
        let left = match place.checked_sub(1) {
            Some(before) if fits(&self.children[before]) => before,
            _ if self.children.get(place + 1).is_some_and(fits) => place,
            _ => return,
        };
        let (first, second) = (self.children.remove(left), self.children.remove(left));
        let joined = first.join(leaves, self.separators.key(left), second);
        self.children.insert(left, joined);
        self.separators.remove(left);
    }
}
