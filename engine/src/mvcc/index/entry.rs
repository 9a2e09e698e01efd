//! The versions of one key. The key itself is in a leaf of the tree.

use std::borrow::Cow;
use std::cell::Cell;

use crate::format::page::record_bytes;
use crate::ids::Revision;
use crate::mvcc::packed::Packed;
use crate::mvcc::version::Version;

#[derive(Debug, Default)]
pub(in crate::mvcc) struct Entry {
    versions: Versions,
    pub(super) leaf: u32,
    /// Its place in the leaf when that was last looked for.
    pub(super) place: Cell<u8>,
    /// The index file may have versions of this key.
    pub(super) is_saved: Cell<bool>,
    /// A value has moved to another page since it was saved.
    pub(super) has_moved: Cell<bool>,
}

const _: () = assert!(size_of::<Entry>() == 40);

/// Nearly every key has a single version after compaction, so that case is stored inline.
#[derive(Debug)]
enum Versions {
    One(Packed),
    Many(Vec<Packed>),
}

impl Default for Versions {
    fn default() -> Self {
        Self::Many(Vec::new())
    }
}

/// The position of `revision` in `versions`. It is usually among the newest, so those are searched
/// first: a search of all touches a cache line per step.
fn place_of(versions: &[Packed], revision: Revision) -> Option<usize> {
    let order = |it: &Packed| {
        it.main()
            .cmp(&revision.main)
            .then_with(|| it.revision().cmp(&revision))
    };
    let (last, near) = (
        versions.len().checked_sub(1)?,
        versions.len().saturating_sub(8),
    );
    let from = [last, near]
        .into_iter()
        .find(|at| order(&versions[*at]).is_le())
        .unwrap_or(0);
    Some(from + versions[from..].binary_search_by(order).ok()?)
}

/// How many of `versions` a compaction at `rev` drops. Of those up to `rev`, only the newest stays,
/// unless it is a delete below `rev`. A delete at `rev` stays, because a watch may start there.
pub(super) fn compacted_len(versions: &[Packed], rev: i64) -> usize {
    // A sweep comes to a key once for each of its changes, and drops all at the first.
    let first_two = &versions[..versions.len().min(2)];
    let past = match first_two.partition_point(|it| it.main() <= rev) {
        2 => versions.partition_point(|it| it.main() <= rev),
        past => past,
    };
    match versions[..past].last() {
        Some(newest) if newest.is_delete() && newest.main() < rev => past,
        _ => past.saturating_sub(1),
    }
}

impl Entry {
    /// An entry that was read from the index file.
    pub(super) fn saved(versions: &[Packed]) -> Self {
        Self {
            versions: match versions {
                [one] => Versions::One(one.clone()),
                many => Versions::Many(many.to_vec()),
            },
            is_saved: Cell::new(true),
            ..Self::default()
        }
    }

    /// All versions, oldest first.
    #[inline]
    pub fn versions(&self) -> &[Packed] {
        match &self.versions {
            Versions::One(version) => std::slice::from_ref(version),
            Versions::Many(versions) => versions,
        }
    }

    #[inline(always)]
    pub fn versions_upto(&self, upto: i64) -> &[Packed] {
        let versions = self.versions();
        match versions {
            [.., last] if last.main() <= upto => versions,
            [.., before, _] if before.main() <= upto => &versions[..versions.len() - 1],
            _ => &versions[..versions.partition_point(|it| it.main() <= upto)],
        }
    }

    pub fn versions_between(&self, from: Revision, upto: i64) -> &[Packed] {
        let versions = self.versions_upto(upto);
        &versions[versions.partition_point(|it| {
            it.main() < from.main || it.main() == from.main && it.revision() < from
        })..]
    }

    /// The version visible at `rev`, unless it is a delete.
    #[inline]
    pub fn at(&self, rev: i64) -> Option<Cow<'_, Version>> {
        let newest = self.versions_upto(rev).last()?;
        (!newest.is_delete()).then(|| newest.unpack())
    }

    pub fn version_of(&self, revision: Revision) -> Option<&Packed> {
        self.versions().get(place_of(self.versions(), revision)?)
    }

    pub(super) fn version_of_mut(&mut self, revision: Revision) -> Option<&mut Packed> {
        let versions = match &mut self.versions {
            Versions::One(version) => std::slice::from_mut(version),
            Versions::Many(versions) => versions.as_mut_slice(),
        };
        versions.get_mut(place_of(versions, revision)?)
    }

    /// Whether the newest version is a put.
    #[inline]
    pub fn is_alive(&self) -> bool {
        self.versions().last().is_some_and(|it| !it.is_delete())
    }

    /// The size of the newest version as a record in a page; 0 for a delete.
    #[inline]
    pub(super) fn current_bytes(&self, key_len: usize) -> u64 {
        let len = self.versions().last().and_then(Packed::value_len);
        len.map_or(0, |len| record_bytes(key_len, len as usize) as u64)
    }

    /// The lease that the key is attached to, or 0.
    pub fn lease(&self) -> i64 {
        let newest = self.versions().last().filter(|it| !it.is_delete());
        newest.map_or(0, Packed::lease)
    }

    pub(super) fn push(&mut self, version: Packed) {
        if let Versions::Many(versions) = &mut self.versions
            && !versions.is_empty()
        {
            if versions.len() == versions.capacity() {
                // Doubling would leave a quarter of all history's memory unused.
                versions.reserve_exact(versions.len() / 4 + 2);
            }
            return versions.push(version);
        }
        self.versions = match std::mem::take(&mut self.versions) {
            Versions::One(first) => Versions::Many(vec![first, version]),
            Versions::Many(_) => Versions::One(version),
        };
    }

    /// Removes the versions at `places`, and passes each to `dropped`.
    pub(super) fn remove(&mut self, places: std::ops::Range<usize>, dropped: impl FnMut(Packed)) {
        let mut versions = match std::mem::take(&mut self.versions) {
            Versions::One(version) => vec![version],
            Versions::Many(versions) => versions,
        };
        versions.drain(places).for_each(dropped);
        self.versions = match <[Packed; 1]>::try_from(versions) {
            Ok([one]) => Versions::One(one),
            Err(mut versions) => {
                if versions.capacity() > 2 * versions.len() {
                    versions.shrink_to_fit();
                }
                Versions::Many(versions)
            }
        };
    }
}
