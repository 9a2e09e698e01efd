//! Lists a shard's versions for a snapshot, in revision order, matching the contents of etcd's
//! `key` bucket after its last compaction. The shard runs the dump in bounded steps and must not
//! sweep until it ends.
//!
//! For revision R and compaction revision C, the dump has every version above C up to R, plus each
//! key's newest version at or below C, unless that is a delete below C.

use std::collections::{BTreeSet, VecDeque};

use super::hash::stored_fields;
use super::history::Change;
use super::merged::Merged;
use super::{Index, Key, PageSlot, Value, Version};
use crate::error::Error;
use crate::ids::Revision;

/// Maximum number of records per step.
pub const DUMP_RECORDS: usize = 1024;

/// A step ends once its records reach this size.
pub const DUMP_BYTES: usize = 256 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DumpHead {
    pub revision: Revision,
    pub is_delete: bool,
    /// Length of the encoded `mvccpb.KeyValue`.
    pub len: u32,
}

/// Records in revision order.
#[derive(Debug, Default)]
pub struct DumpBatch {
    pub heads: Vec<DumpHead>,
    /// The encoded `KeyValue`s, concatenated. Empty if only lengths were requested.
    pub bytes: Vec<u8>,
    pub is_last: bool,
}

/// A cursor over the records of one shard.
#[derive(Debug)]
pub struct DumpWalk {
    at: i64,
    compacted: i64,
    /// Records at or below the compaction revision, which the history does not list.
    old: Merged<Change>,
    /// The revision at which to resume in the history.
    next: Revision,
    /// The next records to return, in revision order.
    queue: VecDeque<Change>,
    /// The leases that the gathered keys have at the dump's revision.
    pub leases: BTreeSet<i64>,
}

impl DumpWalk {
    /// Creates a cursor for revision `at` and compaction revision `compacted`.
    pub fn new(at: i64, compacted: i64) -> Self {
        assert!(compacted <= at, "only settled revisions are compacted");
        Self {
            at,
            compacted,
            old: Merged::new(true),
            next: Revision::default(),
            queue: VecDeque::new(),
            leases: BTreeSet::new(),
        }
    }

    /// Collects the records at or below the compaction revision for up to `count` keys above
    /// `after`. Returns the last key visited if more remain.
    pub fn gather(&mut self, index: &Index, after: Option<&[u8]>, count: usize) -> Option<Key> {
        let compacted = self.compacted;
        let mut part = Vec::new();
        let last = index.seek_entries(after, count, |id, _, entry| {
            let lease = entry.at(self.at).map(|version| version.lease);
            self.leases.extend(lease.filter(|lease| *lease != 0));
            let newest = entry.versions_upto(compacted).last();
            if let Some(version) = newest
                && (!version.is_delete() || version.main() == compacted)
            {
                part.push(Change::of(version.revision(), id));
            }
        });
        self.old.add(part);
        last
    }

    /// Goes to the first record.
    pub fn rewind(&mut self) {
        self.old.rewind();
        self.next = Revision::new(self.compacted.max(0) + 1, 0);
        self.queue.clear();
    }

    /// Returns the next records, with their encoded bytes if `values` is set. `fetch` looks up a
    /// value that is at hand. Returns `None` if values must be loaded first, and appends their
    /// slots to `missing`.
    ///
    /// # Errors
    /// `Compacted` if a version has been swept.
    pub fn step<B: AsRef<[u8]>>(
        &mut self,
        index: &Index,
        values: bool,
        fetch: &mut impl FnMut(&PageSlot) -> Option<B>,
        missing: &mut Vec<PageSlot>,
    ) -> Result<Option<DumpBatch>, Error> {
        self.fill_queue(index);
        let mut batch = DumpBatch::default();
        while let Some(&change) = self.queue.front() {
            let (key, version) = &index.change(change).ok_or(Error::Compacted)?;
            let before = batch.bytes.len();
            let len = match &version.value {
                Value::Sealed(slot) if values && slot.len > 0 => match fetch(slot) {
                    Some(value) => write(&mut batch.bytes, key, version, value.as_ref()),
                    None if batch.heads.is_empty() => {
                        missing.extend(index.slots_ahead(self.queue.iter(), DUMP_BYTES));
                        return Ok(None);
                    }
                    None => return Ok(Some(batch)),
                },
                Value::Staged(value) if values => write(&mut batch.bytes, key, version, value),
                _ if values => write(&mut batch.bytes, key, version, &[]),
                Value::Sealed(slot) => length(key, version, slot.len as usize),
                Value::Staged(value) => length(key, version, value.len()),
                Value::Deleted => length(key, version, 0),
            };
            debug_assert!(!values || batch.bytes.len() - before == len);
            batch.heads.push(DumpHead {
                revision: version.revision,
                is_delete: version.is_delete(),
                len: u32::try_from(len).expect("a request is far below 4 GiB"),
            });
            self.queue.pop_front();
            if batch.bytes.len() >= DUMP_BYTES {
                return Ok(Some(batch));
            }
        }
        self.fill_queue(index);
        batch.is_last = self.queue.is_empty();
        Ok(Some(batch))
    }

    fn fill_queue(&mut self, index: &Index) {
        let room = DUMP_RECORDS.saturating_sub(self.queue.len());
        self.queue.extend(self.old.by_ref().take(room));
        if self.queue.len() >= DUMP_RECORDS {
            return;
        }
        let history = &index.history;
        for change in history.iter_from(history.seek(self.next)) {
            if change.main > self.at || self.queue.len() >= DUMP_RECORDS {
                break;
            }
            self.queue.push_back(*change);
            self.next = Revision::new(change.main, i64::from(change.sub) + 1);
        }
    }
}

fn write(out: &mut Vec<u8>, key: &[u8], version: &Version, value: &[u8]) -> usize {
    let before = out.len();
    stored_fields(key, version, value).write(out);
    out.len() - before
}

fn length(key: &[u8], version: &Version, value_len: usize) -> usize {
    stored_fields(key, version, &[]).encoded_len_with(value_len)
}

#[cfg(test)]
mod tests;
