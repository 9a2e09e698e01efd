//! Lists the versions for a checkpoint, in key order: all, or a *delta* of those that were written
//! or moved since the last one.
//!
//! A delta does not name what a compaction has dropped, because loading compacts again. For that
//! it needs each key's last tombstone, so one that is swept before it was saved is kept for it.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use super::Index;
use super::entry::Entry;
use super::node::Subtree;
use crate::ids::Revision;
use crate::limits::{STEP_KEYS, key_weight};
use crate::mvcc::version::{Key, Version};

/// If more than 1/N of the keys have such a tombstone, they are dropped and all is saved anew.
const SWEPT_PARTS: usize = 8;

type Tombstones = BTreeMap<Box<[u8]>, Revision>;

/// How an index relates to its file.
#[derive(Debug, Default)]
pub(super) struct Saved {
    /// The revision of the last checkpoint.
    pub upto: i64,
    /// `None` if no delta can follow.
    swept: Option<Tombstones>,
}

impl Saved {
    pub fn at(upto: i64) -> Self {
        let swept = Some(Tombstones::new());
        Self { upto, swept }
    }

    /// Notes that the sweep drops the tombstone of a saved key, one of `keys`.
    pub fn sweep(&mut self, key: &[u8], tombstone: Revision, keys: usize) {
        if let Some(swept) = self.swept.as_mut().filter(|_| tombstone.main > self.upto) {
            swept.insert(key.into(), tombstone);
        }
        self.swept
            .take_if(|swept| swept.len() * key_weight(key) > STEP_KEYS.max(keys / SWEPT_PARTS));
    }
}

/// One pass for a checkpoint. The index may change between its steps, but must not be swept.
#[derive(Debug)]
pub struct Saver {
    upto: i64,
    /// For a delta, the revision of the last checkpoint.
    since: Option<i64>,
    swept: Tombstones,
    next: Key,
    /// Where to resume among the versions of `next`.
    within: Option<Revision>,
}

impl Saver {
    /// Begins the checkpoint at revision `upto`. Ask for a delta only if the last pass ended in a
    /// durable checkpoint.
    pub fn begin(index: &mut Index, upto: i64, wants_delta: bool) -> Self {
        let last = std::mem::replace(&mut index.saved, Saved::at(upto));
        // A later compaction may have dropped saved versions for ones that are not saved now.
        let is_possible = index.compacted <= upto && last.upto <= upto;
        let swept = last.swept.filter(|_| wants_delta && is_possible);
        Self {
            upto,
            since: swept.is_some().then_some(last.upto),
            swept: swept.unwrap_or_default(),
            next: Key::new(),
            within: None,
        }
    }

    pub fn is_delta(&self) -> bool {
        self.since.is_some()
    }

    /// Passes about `budget` more versions to `save`. Returns whether any remain.
    pub fn step(&mut self, index: &Index, budget: usize, save: &mut Save<'_>) -> bool {
        let (from, since, leaves) = (self.next.clone(), self.since, &index.tree.leaves);
        let mut out = Output { budget, save };
        let wants = |it: &Subtree| since.is_none_or(|since| it.newest > since);
        let walked = index
            .tree
            .root
            .walk(leaves, &from, &wants, &mut |leaf, first| {
                let wanted = since.map_or(u64::MAX, |_| leaf.unsaved.get());
                for place in (first..leaf.keys.len()).filter(|place| wanted >> place & 1 == 1) {
                    let entry = &leaves.entries[leaf.ids()[place]];
                    self.next = leaf.keys.key(place);
                    self.save_swept(false, &mut out)?;
                    self.save_entry(entry, &mut out)?;
                    let is_whole = entry.versions_upto(self.upto).len() == entry.versions().len();
                    if is_whole && !entry.has_moved.get() {
                        leaf.unsaved.update(|bits| bits & !(1 << place));
                    }
                    out.budget = out.budget.saturating_sub(key_weight(&self.next) - 1);
                    self.next.push(0);
                }
                ControlFlow::Continue(())
            });
        walked.is_break() || self.save_swept(true, &mut out).is_break()
    }

    /// Saves the swept tombstones up to the next key, or with `is_rest`, all.
    fn save_swept(&mut self, is_rest: bool, out: &mut Output<'_, '_>) -> ControlFlow<()> {
        while let Some(first) = self.swept.first_entry()
            && (is_rest || **first.key() <= *self.next)
        {
            out.spend()?;
            let (key, revision) = first.remove_entry();
            (out.save)(&key, &Version::tombstone(revision));
            out.budget = out.budget.saturating_sub(key_weight(&key) - 1);
            if *key > *self.next {
                // An earlier key whose value moves from now on belongs to the next delta.
                self.next = Key::from(&key[..]);
            }
        }
        ControlFlow::Continue(())
    }

    fn save_entry(&mut self, entry: &Entry, out: &mut Output<'_, '_>) -> ControlFlow<()> {
        out.spend()?;
        let from =
            self.within
                .take()
                .unwrap_or_else(|| match (entry.has_moved.take(), self.since) {
                    (false, Some(since)) => Revision::new(since + 1, 0),
                    _ => Revision::default(),
                });
        for (count, version) in entry.versions_between(from, self.upto).iter().enumerate() {
            if count > 0 && out.spend().is_break() {
                self.within = Some(version.revision());
                return ControlFlow::Break(());
            }
            entry.is_saved.set(true);
            (out.save)(&self.next, &version.unpack());
        }
        ControlFlow::Continue(())
    }
}

type Save<'a> = dyn FnMut(&[u8], &Version) + 'a;

struct Output<'a, 'b> {
    budget: usize,
    save: &'a mut Save<'b>,
}

impl Output<'_, '_> {
    fn spend(&mut self) -> ControlFlow<()> {
        let Some(left) = self.budget.checked_sub(1) else {
            return ControlFlow::Break(());
        };
        self.budget = left;
        ControlFlow::Continue(())
    }
}
