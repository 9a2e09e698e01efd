//! The lowest level of the tree. A leaf has keys and the ids of their entries, and each entry knows
//! its leaf, so that an id leads to its key.

use std::cell::Cell;
use std::ops::ControlFlow;

use smallvec::SmallVec;

use super::arena::Arena;
use super::entry::Entry;
use super::keys::{CAP, Keys, joined, separator};
use crate::env::prefetch::{prefetch, prefetch_start};
use crate::mvcc::packed::Packed;
use crate::mvcc::version::{Key, Value};

/// A leaf with this many bytes of keys is full, since an insert moves them.
pub(super) const LEAF_BYTES: usize = 64 << 10;
/// Number of entries that a walk prefetches at a time.
pub(super) const PREFETCH_ENTRIES: usize = 16;

#[derive(Debug)]
pub(super) struct Leaf {
    pub keys: Keys,
    ids: [u32; CAP],
    /// Bit i is set if the newest version of key i is a put.
    pub live: u64,
    /// Bit i is set if the index file lacks something of key i.
    pub unsaved: Cell<u64>,
}

impl Leaf {
    pub fn ids(&self) -> &[u32] {
        &self.ids[..self.keys.len()]
    }

    /// The id of the entry of `key`, if it is in this leaf.
    #[inline]
    pub fn id_of(&self, key: &[u8]) -> Option<u32> {
        Some(self.ids()[self.keys.search(key).ok()?])
    }

    /// Begins to fetch the id at `place` and the bounds of its key. Returns `place`.
    #[inline]
    pub fn prefetch_place(&self, place: usize) -> usize {
        prefetch(&self.ids[place]);
        self.keys.prefetch_bounds(place);
        place
    }

    fn is_full(&self) -> bool {
        self.keys.len() == CAP || self.keys.len() > 1 && self.keys.whole_bytes() > LEAF_BYTES
    }

    fn insert(&mut self, place: usize, key: &[u8], id: u32) {
        self.ids.copy_within(place..self.keys.len(), place + 1);
        self.ids[place] = id;
        self.keys.insert(place, key);
        for bits in [&mut self.live, self.unsaved.get_mut()] {
            *bits = *bits & below(place) | (*bits & !below(place)) << 1;
        }
    }

    fn remove(&mut self, place: usize) {
        self.ids.copy_within(place + 1..self.keys.len(), place);
        self.keys.remove(place);
        for bits in [&mut self.live, self.unsaved.get_mut()] {
            *bits = *bits & below(place) | *bits >> 1 & !below(place);
        }
    }
}

/// The bits of the keys before `place`.
pub(super) fn below(place: usize) -> u64 {
    !u64::MAX.unbounded_shl(place as u32)
}

#[derive(Debug, Default)]
pub(super) struct Leaves {
    leaves: Arena<Leaf, 64>,
    pub entries: Arena<Entry, 1024>,
    /// What the leaves have allocated for keys.
    key_bytes: usize,
}

impl Leaves {
    pub fn get(&self, leaf: u32) -> &Leaf {
        &self.leaves[leaf]
    }

    pub fn memory_bytes(&self) -> usize {
        let entries = self.entries.len() * size_of::<Entry>();
        self.leaves.len() * size_of::<Leaf>() + entries + self.key_bytes
    }

    /// Brings the newest versions of the first [`PREFETCH_ENTRIES`] of `ids` into the CPU's cache.
    /// Each step to them is a tight loop over all, which lets their cache misses overlap.
    pub fn prefetch(&self, ids: impl Iterator<Item = u32>) {
        let mut newest = [None; PREFETCH_ENTRIES];
        for (newest, id) in newest.iter_mut().zip(ids) {
            *newest = self.entries.get(id).and_then(|it| it.versions().last());
        }
        let staged = std::hint::black_box(newest.map(|it| it.and_then(Packed::boxed)));
        for version in staged.into_iter().flatten() {
            std::hint::black_box((version.revision, version.value_len()));
        }
    }

    /// As [`Leaves::prefetch`], and with their keys and the start of their staged values.
    pub fn prefetch_pairs(&self, ids: impl Iterator<Item = u32>) {
        let entries = ids
            .take(PREFETCH_ENTRIES)
            .filter_map(|id| self.entries.get(id));
        let entries: SmallVec<_, PREFETCH_ENTRIES> = entries.collect();
        let newest = || entries.iter().filter_map(|it| it.versions().last());
        let places = || (entries.iter()).map(|it| (self.get(it.leaf), it.place.get().into()));
        newest().for_each(prefetch);
        places().for_each(|(leaf, place)| _ = leaf.prefetch_place(place));
        newest().filter_map(Packed::boxed).for_each(prefetch);
        places().for_each(|(leaf, place)| leaf.keys.prefetch_key(place));
        for version in newest().filter_map(Packed::boxed) {
            if let Value::Staged(value) = &version.value {
                prefetch_start(value);
            }
        }
    }

    /// The key of entry `id`, in two parts.
    #[inline(always)]
    pub fn key_parts(&self, id: u32) -> [&[u8]; 2] {
        let entry = &self.entries[id];
        let leaf = &self.leaves[entry.leaf];
        if leaf.ids().get(usize::from(entry.place.get())) != Some(&id) {
            let place = leaf.ids().iter().position(|it| *it == id);
            entry
                .place
                .set(place.expect("an entry is in its leaf") as u8);
        }
        [
            leaf.keys.prefix(),
            leaf.keys.suffix(entry.place.get().into()),
        ]
    }

    #[inline]
    pub fn key(&self, id: u32) -> Key {
        joined(self.key_parts(id))
    }

    /// Makes a leaf of existing entries. `bits` are [`Leaf::live`] and [`Leaf::unsaved`].
    pub fn add(&mut self, keys: &[Key], ids: &[u32], bits: [u64; 2]) -> u32 {
        let leaf = Leaf {
            keys: Keys::of(keys),
            ids: std::array::from_fn(|at| ids.get(at).copied().unwrap_or(0)),
            live: bits[0],
            unsaved: Cell::new(bits[1]),
        };
        self.key_bytes += leaf.keys.heap_bytes();
        let number = self.leaves.insert(leaf);
        for id in ids {
            self.entries[*id].leaf = number;
        }
        number
    }

    /// Takes a leaf out, but not its entries.
    pub fn remove(&mut self, number: u32) -> Leaf {
        let leaf = self.leaves.remove(number);
        self.key_bytes -= leaf.keys.heap_bytes();
        leaf
    }

    /// Replaces two neighbours with one leaf.
    pub fn join(&mut self, left: u32, right: u32) -> u32 {
        let (left, right) = (self.remove(left), self.remove(right));
        let keys = [left.keys.to_vec(), right.keys.to_vec()].concat();
        let live = left.live | right.live << left.keys.len();
        let unsaved = left.unsaved.get() | right.unsaved.get() << left.keys.len();
        self.add(&keys, &[left.ids(), right.ids()].concat(), [live, unsaved])
    }

    /// Calls `change` with the entry of `key` in leaf `number`. The entry is made if there is none,
    /// and removed if it is left without versions. Returns the separator and the new right
    /// neighbour if the leaf was split.
    pub fn update(
        &mut self,
        mut number: u32,
        key: &[u8],
        change: &mut dyn FnMut(u32, &mut Entry),
    ) -> Option<(Key, u32)> {
        let (mut found, mut split) = (self.leaves[number].keys.search(key), None);
        if let Err(place) = found
            && self.leaves[number].is_full()
        {
            let (separator, right) = split.insert(self.split(number, place, key));
            number = if key < &separator[..] { number } else { *right };
            found = self.leaves[number].keys.search(key);
        }
        let leaf = &mut self.leaves[number];
        let (Ok(place) | Err(place)) = found;
        if found.is_err() {
            self.key_bytes -= leaf.keys.heap_bytes();
            leaf.insert(place, key, self.entries.insert(Entry::default()));
            self.key_bytes += leaf.keys.heap_bytes();
        }
        let id = leaf.ids[place];
        let entry = &mut self.entries[id];
        entry.leaf = number;
        entry.place.set(place as u8);
        change(id, entry);
        leaf.live = leaf.live & !(1 << place) | u64::from(entry.is_alive()) << place;
        *leaf.unsaved.get_mut() |= 1 << place;
        if entry.versions().is_empty() {
            self.key_bytes -= leaf.keys.heap_bytes();
            leaf.remove(place);
            self.key_bytes += leaf.keys.heap_bytes();
            self.entries.remove(id);
        }
        split
    }

    /// Makes room for `key`, which belongs at `place`.
    fn split(&mut self, number: u32, place: usize, key: &[u8]) -> (Key, u32) {
        let leaf = &mut self.leaves[number];
        let (keys, ids) = (leaf.keys.to_vec(), leaf.ids);
        // Split at the end for an append, so that ascending inserts leave full leaves.
        let at = if place == keys.len() {
            place
        } else {
            keys.len() / 2
        };
        self.key_bytes -= leaf.keys.heap_bytes();
        leaf.keys = Keys::of(&keys[..at]);
        self.key_bytes += leaf.keys.heap_bytes();
        let bits = [&mut leaf.live, leaf.unsaved.get_mut()];
        let bits = bits.map(|it| std::mem::replace(it, *it & below(at)).unbounded_shr(at as u32));
        let separator = match keys.get(at) {
            Some(first) => separator(&keys[at - 1], first),
            // All keys in the gap go to the new leaf, or descending ones would get a leaf each.
            None if keys[at - 1].len() <= key.len() + CAP => successor(&keys[at - 1]),
            None => separator(&keys[at - 1], key),
        };
        (separator, self.add(&keys[at..], &ids[at..keys.len()], bits))
    }

    /// Calls `f` with the ids, keys and entries of `leaf` at `places`.
    pub fn visit<'a>(
        &'a self,
        leaf: &Leaf,
        places: std::ops::Range<usize>,
        f: &mut impl FnMut(u32, &[u8], &'a Entry) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let (prefix, mut buffer) = (leaf.keys.prefix(), Key::from(leaf.keys.prefix()));
        let mut room = &mut buffer[..];
        for from in places.clone().step_by(PREFETCH_ENTRIES) {
            let ids = &leaf.ids[from..places.end.min(from + PREFETCH_ENTRIES)];
            let mut entries = [&self.entries[ids[0]]; PREFETCH_ENTRIES];
            // Entries are scattered in memory. A tight loop lets their cache misses overlap.
            for (entry, id) in entries.iter_mut().zip(ids) {
                *entry = &self.entries[*id];
                std::hint::black_box(entry.versions().last().map(Packed::main));
            }
            for ((place, id), entry) in (from..places.end).zip(ids).zip(&entries) {
                let suffix = leaf.keys.suffix(place);
                let len = prefix.len() + suffix.len();
                if room.len() < len {
                    buffer.resize(len, 0);
                    room = &mut buffer[..];
                }
                let key = &mut room[..len];
                key[prefix.len()..].copy_from_slice(suffix);
                f(*id, key, entry)?;
            }
        }
        ControlFlow::Continue(())
    }
}

/// The least key above `key`.
pub(super) fn successor(key: &[u8]) -> Key {
    let mut next = Key::from(key);
    next.push(0);
    next
}
