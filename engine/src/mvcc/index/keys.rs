//! The sorted keys of one tree node. The prefix that they share is stored once, and their suffixes
//! follow it in the same buffer unless they are long. Most comparisons need only a suffix's first
//! bytes, its *head*.

use std::cmp::Ordering;

use crate::env::prefetch::prefetch;
use crate::mvcc::version::{Key, shared_len};

/// Maximum number of keys in a node.
pub(super) const CAP: usize = 64;

/// A search finds one row of this many heads, and then the place in it.
const ROW: usize = 8;

/// Suffixes that are longer on average get an allocation each. Buffers that hold many of them would
/// grow through the allocator's size classes, and leave its pages of each class partly used.
const LONG_BYTES: usize = 128;

#[derive(Debug)]
pub(super) struct Keys {
    bytes: Vec<u8>,
    /// All suffixes if they are long, and otherwise none.
    apart: Vec<Box<[u8]>>,
    len: usize,
    /// Unused ones are the greatest number.
    heads: [u32; CAP],
    /// The end of the prefix in `bytes`, and then of each suffix as if it followed there.
    ends: [u32; CAP + 1],
}

impl Keys {
    pub fn of(keys: &[Key]) -> Self {
        let prefix = match keys.first().zip(keys.last()) {
            Some((first, last)) => &first[..shared_len(first, last)],
            None => &[],
        };
        let suffixes = keys.iter().map(|key| &key[prefix.len()..]);
        let bytes: usize = suffixes.clone().map(<[u8]>::len).sum();
        let are_long = bytes > LONG_BYTES * keys.len();
        let mut packed = Self {
            bytes: Vec::with_capacity(prefix.len() + if are_long { 0 } else { bytes }),
            apart: Vec::new(),
            len: keys.len(),
            heads: [u32::MAX; CAP],
            ends: [prefix.len() as u32; CAP + 1],
        };
        packed.bytes.extend_from_slice(prefix);
        for (place, suffix) in suffixes.enumerate() {
            match are_long {
                true => packed.apart.push(suffix.into()),
                false => packed.bytes.extend_from_slice(suffix),
            }
            packed.heads[place] = head(suffix);
            packed.ends[place + 1] = packed.ends[place] + suffix.len() as u32;
        }
        packed
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn heap_bytes(&self) -> usize {
        let apart = self.ends[self.len] as usize - self.bytes.len();
        self.bytes.capacity() + apart + self.apart.capacity() * size_of::<Box<[u8]>>()
    }

    /// The size of the keys if they shared nothing.
    pub fn whole_bytes(&self) -> usize {
        self.ends[self.len] as usize + self.len.saturating_sub(1) * self.prefix().len()
    }

    #[inline]
    pub fn prefix(&self) -> &[u8] {
        &self.bytes[..self.ends[0] as usize]
    }

    #[inline]
    pub fn suffix(&self, place: usize) -> &[u8] {
        // A suffix that is kept apart ends beyond the buffer.
        let packed = self
            .bytes
            .get(self.ends[place] as usize..self.ends[place + 1] as usize);
        packed.unwrap_or_else(|| &self.apart[place])
    }

    #[inline]
    pub fn key(&self, place: usize) -> Key {
        joined([self.prefix(), self.suffix(place)])
    }

    pub fn to_vec(&self) -> Vec<Key> {
        (0..self.len).map(|place| self.key(place)).collect()
    }

    /// The position of `key` (`Ok`) or its insertion point (`Err`).
    pub fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let Some(suffix) = key.strip_prefix(self.prefix()) else {
            return Err(if key < self.prefix() { 0 } else { self.len });
        };
        let wanted = head(suffix);
        let mut low = self.count_heads(|head| head < wanted);
        let mut high = match self.heads.get(low + 1) == Some(&wanted) {
            true => self.count_heads(|head| head <= wanted),
            false => low + usize::from(self.heads.get(low) == Some(&wanted)),
        }
        .min(self.len);
        while low < high {
            let middle = low.midpoint(high);
            match self.suffix(middle).cmp(suffix) {
                Ordering::Less => low = middle + 1,
                Ordering::Greater => high = middle,
                Ordering::Equal => return Ok(middle),
            }
        }
        Err(low)
    }

    /// Begins to fetch what [`Keys::likely_place`] reads.
    #[inline]
    pub fn prefetch_heads(&self) {
        prefetch(&self.heads);
        prefetch(&self.ends[0]);
    }

    /// Where a search for `key` probably ends. It reads none of the keys.
    #[inline]
    pub fn likely_place(&self, key: &[u8]) -> usize {
        let wanted = head(key.get(self.ends[0] as usize..).unwrap_or_default());
        self.count_heads(|head| head < wanted).min(CAP - 1)
    }

    /// Begins to fetch what [`Keys::prefetch_key`] reads.
    #[inline]
    pub fn prefetch_bounds(&self, place: usize) {
        for at in [0, place, place + 1] {
            prefetch(&self.ends[at]);
        }
    }

    /// Begins to fetch the key at `place`, if there is one.
    #[inline]
    pub fn prefetch_key(&self, place: usize) {
        let starts = [0, self.ends[place] as usize].map(|at| self.bytes.get(at));
        starts.into_iter().flatten().for_each(prefetch);
    }

    /// The number of leading heads that are `low`. The node is usually not in the CPU cache, and
    /// the loads of each step are independent, unlike those of a binary search.
    fn count_heads(&self, is_low: impl Fn(u32) -> bool) -> usize {
        let (rows, _) = self.heads.as_chunks::<ROW>();
        let row = rows[1..].iter().filter(|row| is_low(row[0])).count();
        row * ROW + rows[row].iter().filter(|head| is_low(**head)).count()
    }

    pub fn insert(&mut self, place: usize, key: &[u8]) {
        assert!(self.len < CAP, "a full node is split first");
        let packed = self.bytes.len() - self.prefix().len();
        let suits = |suffix: &&[u8]| {
            self.len > 0 && packed + suffix.len() <= LONG_BYTES * (self.len + 1)
                || !self.apart.is_empty()
        };
        let Some(suffix) = key.strip_prefix(self.prefix()).filter(suits) else {
            let mut keys = self.to_vec();
            keys.insert(place, Key::from(key));
            return *self = Self::of(&keys);
        };
        let (at, end, more) = (self.ends[place] as usize, self.bytes.len(), suffix.len());
        if self.apart.is_empty() {
            if end + more > self.bytes.capacity() {
                self.bytes.reserve_exact(more + end / 4);
            }
            self.bytes.extend_from_slice(suffix);
            self.bytes.copy_within(at..end, at + more);
            self.bytes[at..at + more].copy_from_slice(suffix);
        } else {
            self.apart.insert(place, suffix.into());
        }
        self.heads.copy_within(place..self.len, place + 1);
        self.heads[place] = head(suffix);
        self.ends.copy_within(place..=self.len, place + 1);
        self.len += 1;
        for end in &mut self.ends[place + 1..=self.len] {
            *end += more as u32;
        }
    }

    pub fn remove(&mut self, place: usize) {
        let (from, to) = (self.ends[place], self.ends[place + 1]);
        if self.apart.is_empty() {
            self.bytes.drain(from as usize..to as usize);
        } else {
            self.apart.remove(place);
        }
        if self.bytes.capacity() > 2 * self.bytes.len() {
            self.bytes.shrink_to_fit();
        }
        self.heads.copy_within(place + 1..self.len, place);
        self.ends.copy_within(place + 1..=self.len, place);
        self.len -= 1;
        self.heads[self.len] = u32::MAX;
        for end in &mut self.ends[place..=self.len] {
            *end -= to - from;
        }
    }
}

#[inline]
pub(super) fn joined([prefix, suffix]: [&[u8]; 2]) -> Key {
    let (mut inline, len) = ([0; _], prefix.len() + suffix.len());
    let Some(key) = <[u8]>::get_mut(&mut inline, ..len) else {
        return Key::from_vec([prefix, suffix].concat());
    };
    key[..prefix.len()].copy_from_slice(prefix);
    key[prefix.len()..].copy_from_slice(suffix);
    Key::inline_with_length(inline, len)
}

/// The first four bytes, zero-padded. Unequal heads sort like their suffixes.
fn head(suffix: &[u8]) -> u32 {
    let padded = || std::array::from_fn(|at| suffix.get(at).copied().unwrap_or(0));
    u32::from_be_bytes(suffix.first_chunk().copied().unwrap_or_else(padded))
}

/// The shortest key above `left` and not above `right`.
pub(super) fn separator(left: &[u8], right: &[u8]) -> Key {
    Key::from(&right[..=shared_len(left, right)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_keeps_its_keys_as_their_suffixes_become_long_and_short() {
        let (mut keys, mut model) = (Keys::of(&[]), Vec::new());
        for step in 0..2000_u32 {
            let [name, size, ..] = crc32c::crc32c(&step.pow(2).to_le_bytes()).to_le_bytes();
            let len = [0, 3, LONG_BYTES, 3 * LONG_BYTES][usize::from(size % 4)];
            let key = joined([b"/", &vec![name % 2; len]]);
            let found = model.binary_search(&key);
            assert_eq!(keys.search(&key), found);
            match found {
                Ok(place) => {
                    keys.remove(place);
                    model.remove(place);
                }
                Err(place) => {
                    keys.insert(place, &key);
                    model.insert(place, key);
                }
            }
            assert_eq!(keys.to_vec(), model);
        }
    }
}
