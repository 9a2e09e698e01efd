//! A B+tree from keys to entries. A rank costs one descent, and a walk can pass over subtrees
//! that have no live key or no recent change.

use std::ops::ControlFlow;

use super::entry::Entry;
use super::keys::CAP;
use super::leaves::{Leaves, below};
use super::node::{Node, Subtree};
use crate::mvcc::version::Key;

/// Fill of a bulk-loaded node. Leaves some space for inserts.
pub(super) const BUILT: usize = CAP * 7 / 8;

/// A number of keys, and how many of them are live.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    pub keys: u64,
    pub live: u64,
}

#[derive(Debug)]
pub(super) struct Tree {
    pub root: Subtree,
    pub leaves: Leaves,
}

impl Default for Tree {
    fn default() -> Self {
        Self::build(Leaves::default(), Vec::new())
    }
}

impl Tree {
    /// `level` has all of `leaves` in key order, each with the separator before it.
    pub fn build(mut leaves: Leaves, mut level: Vec<(Key, Subtree)>) -> Self {
        while level.len() > 1 {
            let groups = level.len().div_ceil(BUILT);
            let mut rest = level.into_iter();
            let parent = |group| {
                let take = rest.len().div_ceil(groups - group);
                let (keys, children): (Vec<_>, Vec<_>) = rest.by_ref().take(take).unzip();
                (keys[0].clone(), Subtree::inner(&keys[1..], children))
            };
            level = (0..groups).map(parent).collect();
        }
        let root = level.pop().map(|(_, root)| root).unwrap_or_else(|| {
            let empty = leaves.add(&[], &[], [0; 2]);
            Subtree::leaf(&leaves, empty, 0)
        });
        Self { root, leaves }
    }

    pub fn find(&self, key: &[u8]) -> Option<(u32, &Entry)> {
        let id = self.leaves.get(self.leaf_of(key)).id_of(key)?;
        Some((id, &self.leaves.entries[id]))
    }

    /// The number of the leaf in which `key` belongs.
    #[inline]
    pub fn leaf_of(&self, key: &[u8]) -> u32 {
        self.descend(key, |_| {})
    }

    /// See [`Subtree::update`].
    pub fn update<T>(
        &mut self,
        key: &[u8],
        newest: i64,
        change: impl FnOnce(u32, &mut Entry) -> T,
    ) -> T {
        let (mut change, mut result) = (Some(change), None);
        let mut once = |id, entry: &mut Entry| result = change.take().map(|it| it(id, entry));
        if let Some((key, right)) = self.root.update(&mut self.leaves, key, newest, &mut once) {
            let node = std::mem::replace(&mut self.root.node, Node::Leaf(0));
            self.root = Subtree::inner(&[key], vec![Subtree { node, ..self.root }, right]);
        }
        while let Node::Inner(inner) = &mut self.root.node
            && inner.children.len() == 1
        {
            self.root = inner.children.remove(0);
        }
        result.expect("each key has a leaf")
    }

    pub fn counts(&self) -> Counts {
        Counts {
            keys: self.root.keys.into(),
            live: self.root.live.into(),
        }
    }

    /// Counts the keys less than `key`.
    pub fn rank(&self, key: &[u8]) -> Counts {
        let (mut keys, mut live) = (0, 0);
        let leaf = self.descend(key, |it| (keys, live) = (keys + it.keys, live + it.live));
        let leaf = self.leaves.get(leaf);
        let (Ok(place) | Err(place)) = leaf.keys.search(key);
        Counts {
            keys: u64::from(keys) + place as u64,
            live: u64::from(live + (leaf.live & below(place)).count_ones()),
        }
    }

    /// Calls `f` with each id, key and entry from `from` to just before `end`, until it breaks.
    /// Leaves out the subtrees that `wants` rejects.
    pub fn walk<'a>(
        &'a self,
        (from, end): (&[u8], Option<&[u8]>),
        wants: impl Fn(&Subtree) -> bool,
        mut f: impl FnMut(u32, &[u8], &'a Entry) -> ControlFlow<()>,
    ) {
        let _ = self
            .root
            .walk(&self.leaves, from, &wants, &mut |leaf, first| {
                let len = leaf.keys.len();
                let (Ok(end) | Err(end)) = end.map_or(Err(len), |end| leaf.keys.search(end));
                self.leaves.visit(leaf, first..end, &mut f)?;
                match end < len {
                    true => ControlFlow::Break(()),
                    false => ControlFlow::Continue(()),
                }
            });
    }

    /// The leaf of `key`. `passed` gets the subtrees that have all keys before that leaf.
    fn descend(&self, key: &[u8], mut passed: impl FnMut(&Subtree)) -> u32 {
        let mut node = &self.root.node;
        loop {
            match node {
                Node::Leaf(number) => return *number,
                Node::Inner(inner) => {
                    let place = inner.child(key);
                    inner.children[..place].iter().for_each(&mut passed);
                    node = &inner.children[place].node;
                }
            }
        }
    }
}
