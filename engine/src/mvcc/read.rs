//! The parts of a range read: picking pairs from the indexes, and runs of encoded pairs, whose
//! bytes are sent verbatim as `RangeResponse.kvs`.

use bytes::Bytes;
use smallvec::SmallVec;

use super::Version;
use crate::format::kv_wire::KvFields;
use crate::format::rope::Rope;

mod losers;
mod pick;
mod sort;

pub use pick::{Picker, Picks, Place, Search, share};
pub use sort::{Joining, Order, Ordered, Sort, SortTarget};

/// Room for all of an entry but its key and value, unless its numbers are huge.
pub const ENTRY_BYTES: usize = 40;

/// A list sends values of this size from their pages. Smaller ones are cheaper to copy.
pub const SHARED_BYTES_MIN: usize = 2 << 10;

/// Room for a usual key.
const KEY_BYTES: usize = 88;

/// Pairs, each encoded as field 2 of etcd's `RangeResponse`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Run {
    /// The concatenated entries.
    pub bytes: Vec<u8>,
    /// The end offset of each entry.
    pub ends: SmallVec<usize, 2>,
    /// The values that `bytes` lacks, each with its offset there. Such a run can only be sent.
    pub shared: Vec<(usize, Bytes)>,
}

impl Run {
    pub fn with_room_for(places: &[Place], shares: bool) -> Self {
        let shared_bytes = |it: &Place| if shares { Self::shared_bytes(it) } else { 0 };
        let is_shared = |it: &Place| shared_bytes(it) > 0;
        let bytes = places
            .iter()
            .map(|it| ENTRY_BYTES + it.bytes as usize - shared_bytes(it));
        Self {
            bytes: Vec::with_capacity(bytes.sum()),
            ends: SmallVec::with_capacity(places.len()),
            shared: Vec::with_capacity(if places.first().is_some_and(is_shared) {
                places.len()
            } else {
                0
            }),
        }
    }

    /// About how many of a pair's bytes stay in their page, if the run shares its values.
    pub fn shared_bytes(place: &Place) -> usize {
        match (place.bytes as usize).saturating_sub(KEY_BYTES) {
            value @ SHARED_BYTES_MIN.. => value,
            _ => 0,
        }
    }

    pub fn of_entries(entries: &[&[u8]]) -> Self {
        let mut run = Self {
            bytes: Vec::with_capacity(entries.iter().map(|it| it.len()).sum()),
            ends: SmallVec::with_capacity(entries.len()),
            shared: Vec::new(),
        };
        entries.iter().for_each(|entry| run.push_entry(entry));
        run
    }

    /// Appends a pair whose key goes on with `suffix`.
    #[inline(never)]
    pub fn push(&mut self, fields: &KvFields<'_>, suffix: &[u8]) {
        fields.begin_entry(&mut self.bytes, suffix, fields.value.len());
        self.bytes.extend_from_slice(fields.value);
        self.end_entry(fields);
    }

    /// The same with `len` zeros for its value. Returns where they begin.
    #[inline(never)]
    pub fn push_blank(&mut self, fields: &KvFields<'_>, suffix: &[u8], len: usize) -> usize {
        fields.begin_entry(&mut self.bytes, suffix, len);
        let at = self.bytes.len();
        self.bytes.resize(at + len, 0);
        self.end_entry(fields);
        at
    }

    /// The same with a shared value, which has or will have `len` bytes. Returns its number.
    #[inline(always)]
    pub fn push_shared(
        &mut self,
        fields: &KvFields<'_>,
        suffix: &[u8],
        len: usize,
        value: Bytes,
    ) -> usize {
        fields.begin_entry(&mut self.bytes, suffix, len);
        let number = self.shared.len();
        self.shared.push((self.bytes.len(), value));
        self.end_entry(fields);
        number
    }

    #[inline(always)]
    fn end_entry(&mut self, fields: &KvFields<'_>) {
        fields.write_after_value(&mut self.bytes);
        self.ends.push(self.bytes.len());
    }

    /// Takes the next pair of `parts` for each of `turns`.
    pub fn interleave(mut parts: Vec<Self>, turns: impl ExactSizeIterator<Item = usize>) -> Self {
        let mut run = Self {
            bytes: Vec::with_capacity(parts.iter().map(|it| it.bytes.len()).sum()),
            ends: SmallVec::with_capacity(turns.len()),
            shared: Vec::new(),
        };
        // For each part: its next pair, where that begins, and its next shared value.
        let mut places = vec![(0, 0, 0); parts.len()];
        for turn in turns {
            let (part, (pair, start, shared)) = (&mut parts[turn], &mut places[turn]);
            let end = part.ends[*pair];
            if let Some((at, value)) = part.shared.get_mut(*shared).filter(|it| it.0 <= end) {
                run.shared
                    .push((run.bytes.len() + *at - *start, std::mem::take(value)));
                *shared += 1;
            }
            run.push_entry(&part.bytes[*start..end]);
            (*pair, *start) = (*pair + 1, end);
        }
        run
    }

    pub fn into_rope(self) -> Rope {
        Rope::new(self.bytes.into(), self.shared)
    }

    pub fn push_entry(&mut self, entry: &[u8]) {
        self.bytes.extend_from_slice(entry);
        self.ends.push(self.bytes.len());
    }

    pub fn entries(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.len()).filter_map(|place| self.entry(place))
    }

    pub fn fields(&self) -> impl Iterator<Item = KvFields<'_>> {
        self.entries().filter_map(KvFields::read_entry)
    }

    pub fn len(&self) -> usize {
        self.ends.len()
    }

    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Entry `place`, with its tag and length.
    pub fn entry(&self, place: usize) -> Option<&[u8]> {
        debug_assert!(self.shared.is_empty(), "its entries are whole");
        let start = match place.checked_sub(1) {
            Some(before) => *self.ends.get(before)?,
            None => 0,
        };
        self.bytes.get(start..*self.ends.get(place)?)
    }
}

/// Bounds on revisions, inclusive; 0 stands for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    pub min_mod: i64,
    pub max_mod: i64,
    pub min_create: i64,
    pub max_create: i64,
}

impl Filter {
    pub fn admits(&self, version: &Version) -> bool {
        let within = |value: i64, min: i64, max: i64| {
            (min == 0 || value >= min) && (max == 0 || value <= max)
        };
        within(version.revision.main, self.min_mod, self.max_mod)
            && within(version.create_revision, self.min_create, self.max_create)
    }
}

/// How a step of bounded work ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Done,
    More,
    /// Load the missing values, then step again.
    Missing,
}

/// A pair in a response. As in etcd, one without its value has no lease either.
#[inline(always)]
pub(crate) fn listed<'a>(
    key: &'a [u8],
    version: &Version,
    value: Option<&'a [u8]>,
) -> KvFields<'a> {
    KvFields {
        lease: value.map_or(0, |_| version.lease),
        ..fields(key, version, value.unwrap_or_default())
    }
}

#[inline]
pub(crate) fn fields<'a>(key: &'a [u8], version: &Version, value: &'a [u8]) -> KvFields<'a> {
    KvFields {
        key,
        create_revision: version.create_revision,
        mod_revision: version.revision.main,
        version: version.version,
        value,
        lease: version.lease,
    }
}
