//! The parts of a range read: picking pairs from the indexes, and runs of encoded pairs, whose
//! bytes are sent verbatim as `RangeResponse.kvs`.

use smallvec::SmallVec;

use super::Version;
use crate::format::kv_wire::KvFields;

mod extent;
mod pick;
mod sort;

pub use extent::Extent;
pub use pick::{Picker, Picks, Place, Search, share};
pub use sort::{Joining, Order, Ordered, Sort, SortTarget};

/// Room for all of an entry but its key and value, unless its numbers are huge.
pub const ENTRY_BYTES: usize = 40;

/// Pairs, each encoded as field 2 of etcd's `RangeResponse`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Run {
    /// The concatenated entries.
    pub bytes: Vec<u8>,
    /// The end offset of each entry.
    pub ends: SmallVec<[usize; 2]>,
}

impl Run {
    pub fn with_room_for(places: &[Place]) -> Self {
        let bytes = places.iter().map(|it| it.bytes as usize + ENTRY_BYTES);
        Self {
            bytes: Vec::with_capacity(bytes.sum()),
            ends: SmallVec::with_capacity(places.len()),
        }
    }

    pub fn of_entries(entries: &[&[u8]]) -> Self {
        let mut run = Self {
            bytes: Vec::with_capacity(entries.iter().map(|it| it.len()).sum()),
            ends: SmallVec::with_capacity(entries.len()),
        };
        entries.iter().for_each(|entry| run.push_entry(entry));
        run
    }

    /// Appends a pair. As in etcd, one without its value has no lease either.
    #[inline]
    pub fn push(&mut self, [prefix, suffix]: [&[u8]; 2], version: &Version, value: Option<&[u8]>) {
        let mut fields = fields(prefix, version, value.unwrap_or_default());
        fields.lease = value.map_or(0, |_| version.lease);
        fields.begin_entry(&mut self.bytes, suffix, fields.value.len());
        self.bytes.extend_from_slice(fields.value);
        fields.write_after_value(&mut self.bytes);
        self.ends.push(self.bytes.len());
    }

    /// Appends a pair with zeros for its value, and returns where they begin.
    pub fn push_blank(&mut self, [prefix, suffix]: [&[u8]; 2], version: &Version) -> usize {
        let fields = fields(prefix, version, &[]);
        fields.begin_entry(&mut self.bytes, suffix, version.value_len());
        let at = self.bytes.len();
        self.bytes.resize(at + version.value_len(), 0);
        fields.write_after_value(&mut self.bytes);
        self.ends.push(self.bytes.len());
        at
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
