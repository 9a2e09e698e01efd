//! Invariant checks for tests and the simulator. They must pass between any two index operations.

use super::Index;
use super::attachments::Attachments;
use super::leaves::Leaves;
use super::node::{Node, Subtree};
use super::sizes::Sizes;
use crate::ids::Revision;
use crate::mvcc::history::Change;
use crate::mvcc::version::Key;

impl Index {
    /// Checks the invariants of the whole index.
    ///
    /// # Errors
    /// A description of the first violation.
    pub fn check(&self) -> Result<(), String> {
        let (mut sizes, mut attachments) = (Sizes::default(), Attachments::default());
        let (mut changes, mut staged, mut turns) =
            (Vec::new(), Vec::new(), [Vec::new(), Vec::new()]);
        let (mut last, mut is_sorted, leaves) = (None::<Key>, true, &self.tree.leaves);
        self.seek_entries(None, usize::MAX, |id, key, entry| {
            is_sorted &= last.replace(leaves.key(id)).as_deref() < Some(key)
                && self.tree.find(key).is_some_and(|found| found.0 == id)
                && entry
                    .versions()
                    .is_sorted_by(|a, b| a.revision() < b.revision());
            sizes.key_bytes += key.len() as u64;
            sizes.current_bytes += entry.current_bytes(key.len());
            attachments.change(id, 0, entry.lease());
            let mut is_deleted = true;
            for version in entry.versions() {
                let change = Change::of(version.revision(), id);
                sizes.add(key.len(), &version.unpack());
                changes.push(change);
                staged.extend(version.staged().map(|_| change));
                if std::mem::replace(&mut is_deleted, version.is_delete()) != is_deleted {
                    turns[usize::from(is_deleted)].push(change);
                }
            }
        });
        let above = Revision::new(self.compacted + 1, 0);
        let lists = |mut found: Vec<Change>, listed: &mut dyn Iterator<Item = &Change>| {
            found.retain(|change| change.revision() >= above);
            found.sort_unstable();
            listed.eq(&found)
        };
        let (history, [born, died]) = (&self.history, turns);
        let is_listed = |it: &Change| history.get(history.seek(it.revision())) == Some(it);
        let first = history.front().map_or(i64::MAX, |it| it.main);
        let keys = leaves.entries.len() as u64;
        let is_staged = |it| self.staged.binary_search(it).is_ok();
        let is_old = |it: &Change| it.revision() <= self.newest;
        let mut oldest = changes.iter().filter(|it| it.main == self.compacted);
        ensure(is_sorted, "keys and versions ascend")?;
        ensure(depth(leaves, &self.tree.root).is_some(), "subtrees add up")?;
        ensure(self.tree.counts().keys == keys, "each entry has a key")?;
        ensure(sizes == self.sizes, "sizes add up")?;
        ensure(attachments == self.attachments, "leases have their keys")?;
        ensure(staged.iter().all(is_staged), "staged versions are listed")?;
        ensure(
            changes.iter().chain(&self.staged).all(is_old),
            "none is above the newest",
        )?;
        ensure(oldest.all(is_listed), "a watch can start at the compaction")?;
        ensure(!self.is_swept() || first >= self.compacted, "it is swept")?;
        let is_complete = lists(changes, &mut history.iter_from(history.seek(above)))
            && lists(born, &mut self.lifetimes.from(above, false))
            && lists(died, &mut self.lifetimes.from(above, true));
        ensure(is_complete, "changes, creations and deletions are listed")
    }
}

fn ensure(holds: bool, what: &str) -> Result<(), String> {
    holds
        .then_some(())
        .ok_or_else(|| format!("violated: {what}"))
}

/// The depth of all leaves, if it is the same and what is noted of each subtree is true.
fn depth(leaves: &Leaves, tree: &Subtree) -> Option<usize> {
    let (mut keys, mut live, mut newest, mut depths) = (0, 0, 0, Vec::new());
    match &tree.node {
        Node::Leaf(number) => {
            let leaf = leaves.get(*number);
            for (place, id) in leaf.ids().iter().enumerate() {
                let entry = &leaves.entries[*id];
                (entry.is_alive() == (leaf.live >> place & 1 == 1)).then_some(())?;
                (keys, live) = (keys + 1, live + u32::from(entry.is_alive()));
                newest = newest.max(entry.versions().last()?.main());
            }
            depths.push(0);
        }
        Node::Inner(inner) => {
            for child in &inner.children {
                (keys, live) = (keys + child.keys, live + child.live);
                newest = newest.max(child.newest);
                depths.push(depth(leaves, child).filter(|_| child.keys > 0)? + 1);
            }
        }
    }
    depths.dedup();
    let is_true = (keys, live) == (tree.keys, tree.live) && newest <= tree.newest;
    (is_true && depths.len() == 1).then(|| depths[0])
}
