//! Looks up several keys at once. One lookup misses the CPU's cache five times, each time for the
//! address of the next. Here each step is taken for all keys, so that their misses overlap.

use std::borrow::Cow;

use smallvec::SmallVec;

use super::Index;
use super::entry::Entry;
use super::leaves::Leaf;
use crate::env::prefetch::prefetch;
use crate::mvcc::Version;

/// So many lookups go together. A CPU follows about as many misses at once.
pub const LOOKUPS: usize = 16;

/// One value for each lookup.
pub type Each<T> = SmallVec<T, LOOKUPS>;

/// [`Index::at`] for each index, key and revision.
pub fn at_each<'a>(lookups: &[(&'a Index, &[u8], i64)]) -> Each<Option<Cow<'a, Version>>> {
    let keys = Each::from_iter(lookups.iter().map(|(index, key, _)| (*index, *key)));
    let entries = find_each(&keys).into_iter().zip(lookups);
    entries.map(|(it, (.., rev))| it?.at(*rev)).collect()
}

/// Brings what a change of each key reads into the CPU's cache. A lone key would gain nothing.
pub fn prefetch_each(lookups: &[(&Index, &[u8])]) {
    if lookups.len() < 2 {
        return;
    }
    for entry in find_each(lookups).into_iter().flatten() {
        let staged = entry.versions().last().and_then(|it| it.boxed());
        staged.into_iter().for_each(prefetch);
    }
}

/// Each key's entry, whose newest version is then on its way to the CPU's cache.
fn find_each<'a>(lookups: &[(&'a Index, &[u8])]) -> Each<Option<&'a Entry>> {
    let keys = || lookups.iter().map(|(_, key)| *key);
    let arenas = || lookups.iter().map(|(index, _)| &index.tree.leaves);
    let numbers = lookups.iter().map(|(index, key)| index.tree.leaf_of(key));
    let numbers = Each::from_iter(numbers);
    let leaves: Each<&Leaf> = arenas().zip(numbers).map(|(it, at)| it.get(at)).collect();
    leaves.iter().for_each(|leaf| leaf.keys.prefetch_heads());
    let guess = |(leaf, key): (&&Leaf, _)| leaf.prefetch_place(leaf.keys.likely_place(key));
    let places = Each::from_iter(leaves.iter().zip(keys()).map(guess));
    for (leaf, place) in leaves.iter().zip(places) {
        leaf.keys.prefetch_key(place);
    }
    let ids = Each::from_iter(leaves.iter().zip(keys()).map(|(leaf, key)| leaf.id_of(key)));
    let entries: Each<_> = (arenas().zip(ids))
        .map(|(it, id)| it.entries.get(id?))
        .collect();
    let newest = entries.iter().filter_map(|it| (*it)?.versions().last());
    newest.for_each(prefetch);
    entries
}
