//! A shard's key creations and deletions, in revision order. Historical counts use this list
//! instead of the full history, where most changes are updates that do not affect any count.

use super::history::{Change, History};
use crate::ids::Revision;

/// The creations and deletions that have not been compacted.
#[derive(Debug, Default)]
pub(super) struct KeyLifetimes {
    born: History,
    died: History,
}

impl KeyLifetimes {
    /// Records a creation (`is_birth`) or deletion. It must be newer than all others.
    pub fn note(&mut self, change: Change, is_birth: bool) {
        match is_birth {
            true => self.born.push(change),
            false => self.died.push(change),
        }
    }

    pub fn memory_bytes(&self) -> usize {
        self.born.memory_bytes() + self.died.memory_bytes()
    }

    /// The number of creations and deletions above `rev`.
    pub fn len_above(&self, rev: i64) -> usize {
        let above = |list: &History| list.len() - list.seek(first_above(rev));
        above(&self.born) + above(&self.died)
    }

    /// The creations from `next` onward, or the deletions if `dying`.
    pub fn from(&self, next: Revision, dying: bool) -> impl Iterator<Item = &Change> {
        let list = if dying { &self.died } else { &self.born };
        list.iter_from(list.seek(next))
    }

    pub fn drop_above(&mut self, rev: i64) {
        for list in [&mut self.born, &mut self.died] {
            while list.back().is_some_and(|change| change.main > rev) {
                list.pop_back();
            }
        }
    }

    /// Drops the changes up to `rev`, below which counts are no longer requested.
    pub fn drop_through(&mut self, rev: i64) {
        for list in [&mut self.born, &mut self.died] {
            while list.front().is_some_and(|change| change.main <= rev) {
                list.pop_front();
            }
        }
    }
}

fn first_above(rev: i64) -> Revision {
    Revision::new(rev.saturating_add(1), 0)
}
