//! B+tree nodes. Leaves hold entry ids in key order. Inner nodes hold children, with the number of
//! keys and of live keys under each.

use std::ops::ControlFlow;

use super::super::Key;
use super::heads::{CAP, Heads};
use super::slab::Slab;

/// A node smaller than this is merged with a sibling if possible.
const SMALL: usize = CAP / 4;

/// Maximum size of a merged node.
const JOINED: usize = CAP * 3 / 4;

/// Number of entries that a walk prefetches at a time.
const PREFETCH_ENTRIES: usize = 16;

/// The number of keys in a subtree, and how many are live (newest version is not a delete).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::mvcc) struct Counts {
    pub keys: u64,
    pub live: u64,
}

impl Counts {
    pub fn plus(self, other: Self) -> Self {
        Self {
            keys: self.keys + other.keys,
            live: self.live + other.live,
        }
    }

    pub fn minus(self, other: Self) -> Self {
        Self {
            keys: self.keys - other.keys,
            live: self.live - other.live,
        }
    }
}

#[derive(Debug)]
pub(super) enum Node {
    Leaf(Box<Leaf>),
    Inner(Box<Inner>),
}

/// Up to [`CAP`] entries in key order.
#[derive(Debug)]
pub(super) struct Leaf {
    pub heads: Heads,
    pub ids: [u32; CAP],
    /// Bit i is set if entry i is live.
    pub live: u64,
}

/// Up to [`CAP`] children.
#[derive(Debug)]
pub(super) struct Inner {
    pub heads: Heads,
    /// Invariant: `keys of child i < seps[i] <= keys of child i + 1`.
    pub seps: Vec<Key>,
    pub kids: Vec<Node>,
    /// Number of keys under each child.
    pub keys: Vec<u32>,
    /// Number of live keys under each child.
    pub live: Vec<u32>,
}

/// The separator and the new right sibling, if a node was split.
pub(super) type Split = Option<(Key, Node)>;

impl Leaf {
    pub fn new() -> Self {
        Self {
            heads: Heads::new(),
            ids: [0; CAP],
            live: 0,
        }
    }

    /// Builds a leaf from at most [`CAP`] entries in key order.
    pub fn of(slab: &Slab, ids: &[u32]) -> Self {
        assert!(ids.len() <= CAP);
        let mut leaf = Self::new();
        leaf.ids[..ids.len()].copy_from_slice(ids);
        for (place, &id) in ids.iter().enumerate() {
            leaf.live |= u64::from(slab[id].is_alive()) << place;
        }
        leaf.heads.rebuild(ids.len(), |i| slab.key(ids[i]));
        leaf
    }

    pub fn ids(&self) -> &[u32] {
        &self.ids[..self.heads.len()]
    }

    /// The position of `key` (`Ok`) or its insertion point (`Err`).
    pub fn search(&self, slab: &Slab, key: &[u8]) -> Result<usize, usize> {
        self.heads.search(key, |i| slab.key(self.ids[i]))
    }

    fn insert(&mut self, slab: &Slab, id: u32) -> Split {
        let (Ok(place) | Err(place)) = self.search(slab, slab.key(id));
        if self.heads.len() < CAP {
            self.put(slab, place, id);
            return None;
        }
        let mut right = if place == CAP {
            // Split at the end, so that ascending inserts leave full nodes.
            Self::new()
        } else {
            let right = Self::of(slab, &self.ids[CAP / 2..]);
            *self = Self::of(slab, &self.ids[..CAP / 2]);
            right
        };
        match place.checked_sub(CAP / 2) {
            Some(in_right) => right.put(slab, in_right.min(right.heads.len()), id),
            None => self.put(slab, place, id),
        }
        let sep = slab[right.ids[0]].key().clone();
        Some((sep, Node::Leaf(Box::new(right))))
    }

    fn put(&mut self, slab: &Slab, place: usize, id: u32) {
        let len = self.heads.len();
        self.ids.copy_within(place..len, place + 1);
        self.ids[place] = id;
        let low = self.live & ((1 << place) - 1);
        let high = self.live & !((1 << place) - 1);
        self.live = low | (high << 1) | (u64::from(slab[id].is_alive()) << place);
        let ids = &self.ids;
        self.heads.insert(place, |i| slab.key(ids[i]));
    }

    fn remove(&mut self, place: usize) {
        let len = self.heads.len();
        assert!(place < len);
        self.ids.copy_within(place + 1..len, place);
        let low = self.live & ((1 << place) - 1);
        let high = (self.live >> place) >> 1;
        self.live = low | (high << place);
        self.heads.remove(place);
    }
}

impl Inner {
    /// Builds a node from at most [`CAP`] children and the separators between them.
    pub fn of(seps: Vec<Key>, kids: Vec<Node>) -> Self {
        assert_eq!(seps.len() + 1, kids.len());
        assert!(kids.len() <= CAP);
        let mut inner = Self {
            heads: Heads::new(),
            seps,
            keys: kids.iter().map(|kid| kid.counts().keys as u32).collect(),
            live: kids.iter().map(|kid| kid.counts().live as u32).collect(),
            kids,
        };
        inner.heads.rebuild(inner.seps.len(), |i| &inner.seps[i]);
        inner
    }

    /// The index of the child whose range covers `key`.
    pub fn child(&self, key: &[u8]) -> usize {
        match self.heads.search(key, |i| &self.seps[i]) {
            Ok(place) => place + 1,
            Err(place) => place,
        }
    }

    /// The total counts of the children before `place`.
    pub fn before(&self, place: usize) -> Counts {
        let sum = |counts: &[u32]| counts.iter().map(|&n| u64::from(n)).sum();
        Counts {
            keys: sum(&self.keys[..place]),
            live: sum(&self.live[..place]),
        }
    }

    fn recount(&mut self, place: usize) {
        let counts = self.kids[place].counts();
        self.keys[place] = counts.keys as u32;
        self.live[place] = counts.live as u32;
    }

    fn adopt(&mut self, place: usize, sep: Key, kid: Node) -> Split {
        self.seps.insert(place, sep);
        self.kids.insert(place + 1, kid);
        self.keys.insert(place + 1, 0);
        self.live.insert(place + 1, 0);
        self.recount(place);
        self.recount(place + 1);
        if self.kids.len() <= CAP {
            let seps = &self.seps;
            self.heads.insert(place, |i| &seps[i]);
            return None;
        }
        // As with leaves, an append splits at the end and leaves a full node.
        let at = if place + 2 == self.kids.len() {
            CAP
        } else {
            CAP / 2
        };
        let right_seps = self.seps.split_off(at);
        let sep = self.seps.pop().expect("a split node has separators");
        let right = Self::of(right_seps, self.kids.split_off(at));
        *self = Self::of(
            std::mem::take(&mut self.seps),
            std::mem::take(&mut self.kids),
        );
        Some((sep, Node::Inner(Box::new(right))))
    }

    /// Merges child `place` with a sibling if it is underfull, or removes it if it is empty.
    fn rebalance(&mut self, slab: &Slab, place: usize) {
        let len = self.kids[place].len();
        if len >= SMALL || self.kids.len() == 1 {
            return;
        }
        if self.keys[place] == 0 {
            let sep = place.saturating_sub(1);
            self.seps.remove(sep);
            self.heads.remove(sep);
            self.kids.remove(place);
            self.keys.remove(place);
            self.live.remove(place);
            return;
        }
        let fits = |other: usize| {
            self.kids
                .get(other)
                .is_some_and(|kid| len + kid.len() <= JOINED)
        };
        let left = match (place.checked_sub(1), place + 1) {
            (Some(before), _) if fits(before) => before,
            (_, after) if fits(after) => place,
            _ => return,
        };
        let sep = self.seps.remove(left);
        let right = self.kids.remove(left + 1);
        self.keys.remove(left + 1);
        self.live.remove(left + 1);
        self.kids[left].join(slab, sep, right);
        self.recount(left);
        self.heads.remove(left);
    }
}

impl Node {
    /// Entries or children directly in this node.
    pub fn len(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.heads.len(),
            Self::Inner(inner) => inner.kids.len(),
        }
    }

    pub fn counts(&self) -> Counts {
        match self {
            Self::Leaf(leaf) => Counts {
                keys: leaf.heads.len() as u64,
                live: u64::from(leaf.live.count_ones()),
            },
            Self::Inner(inner) => inner.before(inner.kids.len()),
        }
    }

    /// Inserts an entry. Its key must not be in the tree.
    pub fn insert(&mut self, slab: &Slab, id: u32) -> Split {
        match self {
            Self::Leaf(leaf) => leaf.insert(slab, id),
            Self::Inner(inner) => {
                let place = inner.child(slab.key(id));
                match inner.kids[place].insert(slab, id) {
                    Some((sep, right)) => inner.adopt(place, sep, right),
                    None => {
                        inner.keys[place] += 1;
                        inner.live[place] += u32::from(slab[id].is_alive());
                        None
                    }
                }
            }
        }
    }

    /// Removes an entry. Its key must still be in the slab.
    pub fn remove(&mut self, slab: &Slab, id: u32) {
        match self {
            Self::Leaf(leaf) => {
                let place = leaf.search(slab, slab.key(id));
                leaf.remove(place.expect("an entry of the slab is in the tree"));
            }
            Self::Inner(inner) => {
                let place = inner.child(slab.key(id));
                inner.kids[place].remove(slab, id);
                inner.recount(place);
                inner.rebalance(slab, place);
            }
        }
    }

    /// Updates an entry's live bit from the slab. Returns whether it changed.
    pub fn set_live(&mut self, slab: &Slab, id: u32) -> bool {
        match self {
            Self::Leaf(leaf) => {
                let place = leaf.search(slab, slab.key(id));
                let bit = 1 << place.expect("an entry of the slab is in the tree");
                let before = leaf.live;
                leaf.live = if slab[id].is_alive() {
                    before | bit
                } else {
                    before & !bit
                };
                before != leaf.live
            }
            Self::Inner(inner) => {
                let place = inner.child(slab.key(id));
                let news = inner.kids[place].set_live(slab, id);
                if news && slab[id].is_alive() {
                    inner.live[place] += 1;
                } else if news {
                    inner.live[place] -= 1;
                }
                news
            }
        }
    }

    /// Calls `f` with each entry in key order. `from` is the lower bound, as (key, inclusive).
    pub fn walk<F>(&self, slab: &Slab, from: Option<(&[u8], bool)>, f: &mut F) -> ControlFlow<()>
    where
        F: FnMut(u32) -> ControlFlow<()>,
    {
        match self {
            Self::Leaf(leaf) => {
                let first = match from.map(|(key, inside)| (leaf.search(slab, key), inside)) {
                    None => 0,
                    Some((Ok(place), inside)) => place + usize::from(!inside),
                    Some((Err(place), _)) => place,
                };
                // On one of many shards, most walks end at their first entries.
                let (mut rest, mut len) =
                    (&leaf.ids()[first..], from.map_or(PREFETCH_ENTRIES, |_| 1));
                while let Some(ids @ [_, ..]) = rest.split_off(..len.min(rest.len())) {
                    slab.prefetch(ids);
                    ids.iter().try_for_each(|&id| f(id))?;
                    len = PREFETCH_ENTRIES.min(3 * len);
                }
                ControlFlow::Continue(())
            }
            Self::Inner(inner) => {
                let first = from.map_or(0, |(key, _)| inner.child(key));
                inner.kids[first].walk(slab, from, f)?;
                inner.kids[first + 1..]
                    .iter()
                    .try_for_each(|kid| kid.walk(slab, None, f))
            }
        }
    }

    fn join(&mut self, slab: &Slab, sep: Key, right: Self) {
        match (self, right) {
            (Self::Leaf(left), Self::Leaf(right)) => {
                let ids = [left.ids(), right.ids()].concat();
                **left = Leaf::of(slab, &ids);
            }
            (Self::Inner(left), Self::Inner(right)) => {
                let mut seps = std::mem::take(&mut left.seps);
                seps.push(sep);
                seps.extend(right.seps);
                let mut kids = std::mem::take(&mut left.kids);
                kids.extend(right.kids);
                **left = Inner::of(seps, kids);
            }
            _ => unreachable!("neighbours are of one level"),
        }
    }
}
