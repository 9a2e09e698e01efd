//! Which shards may have keys in a directory, so that a range within one need not visit the others.
//! A key's directories are its prefixes that end in a slash.
//!
//! A key is listed before its revision is allocated. So a write that leaves shards out reads the
//! last revision, looks here again, and allocates only the next revision: no key can then have
//! entered its range unseen. A write that changes nothing looks again while it has its claims.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use crate::ids::{ShardId, ShardMask};
use crate::keys::KeyRange;

/// Directories share 2^N slots. A collision only adds shards.
const SLOT_BITS: u32 = 16;

/// Deeper or longer directories count as their parent.
const DEPTH_MAX: usize = 8;
const DIRECTORY_BYTES_MAX: usize = 256;

/// One per node, read by all cores. It covers deleted keys until they are compacted.
#[derive(Debug)]
pub struct Directories(Box<[AtomicU64]>);

impl Default for Directories {
    fn default() -> Self {
        Self((0..1 << SLOT_BITS).map(|_| AtomicU64::new(0)).collect())
    }
}

impl Directories {
    /// The shards that may have versions of keys from `range`'s start to its end.
    pub fn holders(&self, range: &KeyRange) -> ShardMask {
        let KeyRange::Span(start, end) = range else {
            return ShardMask::ALL;
        };
        let holds_range = |(slash, _): &(usize, u32)| {
            // "0" follows the slash, so it ends the range of a prefix.
            matches!(end.strip_prefix(&start[..*slash]), Some([b'/', ..] | b"0"))
        };
        let masks = slots(start).take_while(holds_range);
        let masks = masks.map(|(_, slot)| self.0[slot as usize].load(SeqCst));
        ShardMask(masks.fold(u64::MAX, |all, mask| all & mask))
    }
}

/// One shard's entries in the [`Directories`].
#[derive(Debug)]
pub struct Listing {
    directories: Arc<Directories>,
    bit: u64,
    /// No other shard has the same bit, so this one may clear it.
    owns_bit: bool,
    /// The number of keys by slot.
    keys: BTreeMap<u32, u64>,
}

impl Listing {
    pub fn new(directories: Arc<Directories>, shard: ShardId, shards: u16) -> Self {
        Self {
            directories,
            bit: ShardMask::of(shard).0,
            owns_bit: ShardMask::of(shard).among(shards).count() == 1,
            keys: BTreeMap::new(),
        }
    }

    /// Adds `count` keys in the directory of `key`.
    pub fn add(&mut self, key: &[u8], count: u64) {
        for (_, slot) in slots(key) {
            let keys = self.keys.entry(slot).or_default();
            if *keys == 0 {
                self.directories.0[slot as usize].fetch_or(self.bit, SeqCst);
            }
            *keys += count;
        }
    }

    /// Removes one key.
    pub fn remove(&mut self, key: &[u8]) {
        for (_, slot) in slots(key) {
            let keys = self.keys.get_mut(&slot).expect("the key was added");
            *keys -= 1;
            if *keys == 0 {
                self.keys.remove(&slot);
                if self.owns_bit {
                    self.directories.0[slot as usize].fetch_and(!self.bit, SeqCst);
                }
            }
        }
    }
}

/// The innermost directory of `key` that counts.
pub(super) fn directory(key: &[u8]) -> &[u8] {
    let key = &key[..key.len().min(DIRECTORY_BYTES_MAX)];
    &key[..key
        .iter()
        .rposition(|byte| *byte == b'/')
        .map_or(0, |slash| slash + 1)]
}

/// For each directory of `key`, outermost first: the position of its last slash, and its slot.
fn slots(key: &[u8]) -> impl Iterator<Item = (usize, u32)> {
    let mut hash = 0_u64;
    let bytes = directory(key).iter().enumerate();
    let slots = bytes.filter_map(move |(at, byte)| {
        hash = (hash.rotate_left(5) ^ u64::from(*byte)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (*byte == b'/').then_some((at, (hash >> (u64::BITS - SLOT_BITS)) as u32))
    });
    slots.take(DEPTH_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holders(all: &Directories, start: &'static str, end: &'static str, of: u16) -> Vec<u16> {
        let mask = all.holders(&KeyRange::Span(start.into(), end.into()));
        mask.among(of).map(|shard| shard.0).collect()
    }

    #[test]
    fn range_needs_the_shards_of_the_deepest_directory_that_holds_it() {
        let all = Arc::new(Directories::default());
        for (shard, key) in (0..).zip(["/a/b/x", "/a/c/x", "/a/b0"]) {
            Listing::new(all.clone(), ShardId(shard), 4).add(key.as_bytes(), 1);
        }
        assert_eq!(holders(&all, "/a/b/", "/a/b0", 4), [0]);
        assert_eq!(holders(&all, "/a/b/k/l", "/a/b/y", 4), [0]);
        assert_eq!(holders(&all, "/a/b/", "/a/b0\0", 4), [0, 1, 2]);
        assert_eq!(holders(&all, "/a/b", "/a/c", 4), [0, 1, 2]);
        assert_eq!(holders(&all, "/a/d/", "/a/d0", 4), [0; 0]);
        assert_eq!(holders(&all, "/a/", "z", 4), [0, 1, 2, 3]);
    }

    #[test]
    fn shard_leaves_with_its_last_key_unless_it_shares_its_bit() {
        for (shards, left) in [(64, vec![]), (66, vec![1, 65])] {
            let all = Arc::new(Directories::default());
            let mut listing = Listing::new(all.clone(), ShardId(1), shards);
            listing.add(b"a/x", 1);
            listing.add(b"a/y", 1);
            listing.remove(b"a/x");
            assert!(holders(&all, "a/", "a0", shards).contains(&1));
            listing.remove(b"a/y");
            assert_eq!(holders(&all, "a/", "a0", shards), left);
        }
    }
}
