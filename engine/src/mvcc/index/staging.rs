//! The list of staged versions, in revision order. The shard reads it to seal them, then records
//! their page slots with [`Index::mark_sealed`].

use std::ops::ControlFlow;

use super::Index;
use super::leaves::PREFETCH_ENTRIES;
use crate::limits::READ_TURN_KEYS;
use crate::mvcc::history::Change;
use crate::mvcc::{Key, PageSlot, Value, Version};

/// A handle to a staged version, which avoids a lookup by key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unsealed(Change);

impl Index {
    /// Calls `take` with each staged version after `after` (if given) and up to revision `upto`, in
    /// revision order, until it breaks.
    ///
    /// Each stays staged until it is passed to [`Index::mark_sealed`].
    pub fn unsealed<'a, F>(&'a self, after: Option<Unsealed>, upto: i64, mut take: F)
    where
        F: FnMut(Unsealed, Key, &'a Version) -> ControlFlow<()>,
    {
        let changes = &self.staged;
        let start = after.map_or(0, |Unsealed(last)| {
            changes.partition_point(|change| change.revision() <= last.revision())
        });
        let upto = changes
            .range(start..)
            .take_while(|change| change.main <= upto);
        for (at, change) in upto.enumerate() {
            if at.is_multiple_of(PREFETCH_ENTRIES) {
                let next = changes.range(start + at..);
                self.tree.leaves.prefetch_pairs(next.map(|it| it.id));
            }
            if let Some(version) = self.staged(*change)
                && take(Unsealed(*change), self.tree.leaves.key(change.id), version).is_break()
            {
                return;
            }
        }
    }

    /// Calls [`Index::mark_sealed`] for each of `places` with its slot, and passes the slots that
    /// are garbage to `dead`.
    pub fn mark_all_sealed(
        &mut self,
        places: &[Unsealed],
        slots: &[PageSlot],
        mut dead: impl FnMut(&PageSlot),
    ) {
        assert_eq!(places.len(), slots.len(), "each version has a slot");
        for (at, (place, slot)) in places.iter().zip(slots).enumerate() {
            if at.is_multiple_of(PREFETCH_ENTRIES) {
                let next = places[at..].iter();
                self.tree.leaves.prefetch(next.map(|it| it.0.id));
            }
            if !self.mark_sealed(*place, *slot) {
                dead(slot);
            }
        }
    }

    /// Marks a version from [`Index::unsealed`] as sealed in `slot`. Returns `false` if it is gone
    /// or no longer staged, which makes `slot` garbage.
    pub fn mark_sealed(&mut self, Unsealed(change): Unsealed, slot: PageSlot) -> bool {
        let entry = self.tree.leaves.entries.get_mut(change.id);
        let version = entry.and_then(|entry| entry.version_of_mut(change.revision()));
        let staged = version.filter(|version| version.staged().is_some());
        let moved = staged.map(|version| (version.move_to(slot), version.is_boxed()));
        let Some((Value::Staged(value), is_boxed)) = moved else {
            return false;
        };
        self.sizes.oversized += u64::from(is_boxed);
        self.sizes.staged_bytes -= value.len() as u64;
        // Spares `prune_staged` a second search for this version.
        self.staged.pop_front_if(|first| *first == change);
        true
    }

    /// Drops stale changes from the front.
    pub fn prune_staged(&mut self) {
        while let Some(change) = self.staged.front()
            && self.staged(*change).is_none()
        {
            self.staged.pop_front();
        }
        if self.staged.capacity() > 4 * self.staged.len().max(READ_TURN_KEYS) {
            self.staged.shrink_to(2 * self.staged.len());
        }
    }

    fn staged(&self, change: Change) -> Option<&Version> {
        let entry = self.tree.leaves.entries.get(change.id)?;
        entry.version_of(change.revision())?.staged()
    }
}
