//! The list of staged versions, in revision order. The shard reads it to seal them, then records
//! their page slots with [`Index::mark_sealed`].

use std::collections::VecDeque;
use std::ops::ControlFlow;

use super::Index;
use crate::mvcc::history::Change;
use crate::mvcc::{Key, PageSlot, Value, Version};

/// The versions not yet sealed. Compaction and sealing leave stale changes in the list, which are
/// dropped when they reach the front.
#[derive(Debug, Default)]
pub(super) struct Staging {
    /// Sorted by revision.
    pub changes: VecDeque<Change>,
    /// Total size of the values that are still staged.
    pub bytes: u64,
}

impl Staging {
    pub fn drop_above(&mut self, rev: i64) {
        while self.changes.back().is_some_and(|change| change.main > rev) {
            self.changes.pop_back();
        }
    }
}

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
        F: FnMut(Unsealed, &'a Key, &'a Version) -> ControlFlow<()>,
    {
        let changes = &self.staging.changes;
        let start = after.map_or(0, |Unsealed(last)| {
            changes.partition_point(|change| change.revision() <= last.revision())
        });
        let upto = changes
            .range(start..)
            .take_while(|change| change.main <= upto);
        for change in upto {
            if let Some((key, version)) = self.staged(*change)
                && take(Unsealed(*change), key, version).is_break()
            {
                return;
            }
        }
    }

    /// Marks a version from [`Index::unsealed`] as sealed in `slot`. Returns `false` if it is gone
    /// or no longer staged, which makes `slot` garbage.
    pub fn mark_sealed(&mut self, Unsealed(change): Unsealed, slot: PageSlot) -> bool {
        let Some(version) = self.slab[change.id].version_of_mut(change.revision()) else {
            return false;
        };
        let Value::Staged(value) = &version.value else {
            return false;
        };
        self.staging.bytes -= value.len() as u64;
        version.value = Value::Sealed(slot);
        true
    }

    /// Drops stale changes from the front.
    pub fn prune_staged(&mut self) {
        while let Some(change) = self.staging.changes.front()
            && self.staged(*change).is_none()
        {
            self.staging.changes.pop_front();
        }
    }

    fn staged(&self, change: Change) -> Option<(&Key, &Version)> {
        let entry = &self.slab[change.id];
        let version = entry.version_of(change.revision())?;
        matches!(version.value, Value::Staged(_)).then_some((entry.key(), version))
    }
}
