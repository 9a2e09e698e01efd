//! Computes HashKV exactly as etcd does (`server/storage/mvcc/hash.go`, 3.5.16 and later). Each
//! shard checksums its records in bounded steps, and the results are combined in revision order
//! into one CRC-32C.
//!
//! The hash covers the bucket name `key`, then the raw key and `mvccpb.KeyValue` of each included
//! record, in revision order.
//!
//! | offset | bytes | raw key |
//! |---|---|---|
//! | 0 | 8 | main revision, big endian |
//! | 8 | 1 | `_` |
//! | 9 | 8 | sub-revision, big endian |
//! | 17 | 1 | `t` for a delete, else nothing |
//!
//! For hash revision R and compaction revision C, all records above C up to R are included. A
//! record at or below C is included only if it is its key's live version at R. If no key is live at
//! R, etcd's set of kept revisions is empty and filters nothing: then all records that survived the
//! compaction are included, except deletes at C itself.

mod zeros;

use std::collections::{BTreeMap, VecDeque};

use super::history::Change;
use super::merged::Merged;
use super::read::Step;
use super::{Index, Key, PageSlot, Value, Version};
use crate::error::Error;
use crate::format::kv_wire::KvFields;
use crate::ids::Revision;
use crate::keys::KeyRange;
use crate::limits::{READ_TURN_BYTES, STEP_BYTES};

/// The name of etcd's bucket, which its hash begins with.
const BUCKET: &[u8] = b"key";

/// Pages are loaded for the records of this many steps. One step of small values spans too
/// few for their reads to overlap.
const STEPS_AHEAD: usize = 16;

/// The checksum of one included record. Revisions are unique.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HashRecord {
    pub revision: Revision,
    /// CRC-32C of its raw key and marshalled `KeyValue`.
    pub crc: u32,
    /// Their combined length in bytes.
    pub len: u32,
}

/// The parameters of one hash, identical for all shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashParams {
    pub rev: i64,
    /// The compaction revision. For the hash that etcd takes while compacting at `rev`, before
    /// dropping anything, this is the previous compaction revision.
    pub compacted: i64,
    /// Whether [`keeps_any`] holds on any shard.
    pub keep_any: bool,
}

/// Whether etcd's set of kept revisions at `rev` has anything from this shard. `compacting` is
/// for the hash taken during a compaction at `rev`, whose set also has the deletes at `rev`.
pub fn keeps_any(index: &Index, rev: i64, compacting: bool) -> bool {
    let everything = KeyRange::From(bytes::Bytes::new());
    let mut at_rev = index
        .changes(rev)
        .take_while(|(_, it)| it.revision.main == rev);
    index.count(&everything, rev) > 0 || compacting && at_rev.any(|(_, it)| it.is_delete())
}

/// Digests the records of one shard.
#[derive(Debug)]
pub struct HashWalk {
    ask: HashParams,
    phase: Phase,
    /// The records to include.
    gathered: Merged<Change>,
    /// The next records to digest, in revision order.
    queue: VecDeque<Change>,
    records: Vec<HashRecord>,
    scratch: Vec<u8>,
}

#[derive(Debug)]
enum Phase {
    /// Scanning the keys. Holds the last key visited.
    Gather(Option<Key>),
    /// Digesting the records in revision order.
    Digest,
}

impl HashWalk {
    pub fn new(ask: HashParams) -> Self {
        Self {
            ask,
            phase: Phase::Gather(None),
            gathered: Merged::new(false),
            queue: VecDeque::new(),
            records: Vec::new(),
            scratch: Vec::new(),
        }
    }

    /// Processes up to `count` keys or records. `fetch` looks up a value that is at hand. If the
    /// first is not, the slots of the next ones are appended to `missing`.
    ///
    /// # Errors
    /// `Compacted` if a later compaction than the hash's may have dropped some of its records.
    pub fn step<B: AsRef<[u8]>>(
        &mut self,
        index: &Index,
        count: usize,
        fetch: &mut impl FnMut(&PageSlot) -> Option<B>,
        missing: &mut Vec<PageSlot>,
    ) -> Result<Step, Error> {
        if let Phase::Gather(after) = &mut self.phase {
            // A negative revision includes no records, so compaction cannot affect it.
            if self.ask.rev >= 0 && index.compacted() > self.ask.compacted {
                return Err(Error::Compacted);
            }
            let after = after.take();
            let mut part = Vec::new();
            let last = gather(index, self.ask, after.as_deref(), count, &mut part);
            self.gathered.add(part);
            self.phase = last.map_or(Phase::Digest, |last| Phase::Gather(Some(last)));
            return Ok(Step::More);
        }
        let room = count
            .saturating_mul(STEPS_AHEAD)
            .saturating_sub(self.queue.len());
        let room = room.min(count.saturating_mul(2));
        self.queue.extend(self.gathered.by_ref().take(room));
        let mut bytes = 0;
        for done in 0..count {
            let Some(&change) = self.queue.front() else {
                return Ok(Step::Done);
            };
            let (key, version) = &index.change(change).ok_or(Error::Compacted)?;
            let (crc, len) = match &version.value {
                Value::Deleted => record(&mut self.scratch, key, version, &[]),
                Value::Staged(value) => record(&mut self.scratch, key, version, value),
                Value::Sealed(slot) => match fetch(slot) {
                    Some(value) => record(&mut self.scratch, key, version, value.as_ref()),
                    None if done > 0 => return Ok(Step::More),
                    None => {
                        missing.extend(index.slots_ahead(self.queue.iter(), READ_TURN_BYTES / 2));
                        return Ok(Step::Missing);
                    }
                },
            };
            self.records.push(HashRecord {
                revision: version.revision,
                crc,
                len,
            });
            self.queue.pop_front();
            bytes += len as usize;
            if bytes >= STEP_BYTES {
                break;
            }
        }
        Ok(Step::More)
    }

    /// Returns the records in revision order. Call it after the last step.
    pub fn finish(self) -> Vec<HashRecord> {
        self.records
    }
}

/// Folds the records of all shards, in bounded steps.
#[derive(Debug)]
pub struct HashFold {
    records: Merged<HashRecord>,
    crc: u32,
    /// Cached CRC shift matrices, keyed by record length.
    shifts: BTreeMap<u32, [u32; 32]>,
}

impl HashFold {
    /// `parts` holds each shard's records in revision order.
    pub fn new(parts: Vec<Vec<HashRecord>>) -> Self {
        let mut records = Merged::new(false);
        parts.into_iter().for_each(|part| records.add_sorted(part));
        Self {
            records,
            crc: crc32c::crc32c(BUCKET),
            shifts: BTreeMap::new(),
        }
    }

    /// Folds up to `count` records. Returns the hash once all are folded.
    pub fn step(&mut self, count: usize) -> Option<u32> {
        for _ in 0..count {
            let Some(record) = self.records.next() else {
                return Some(self.crc);
            };
            self.append(record);
        }
        None
    }

    fn append(&mut self, record: HashRecord) {
        /// Limit on cached matrices. Most stores have few distinct record lengths.
        const SHIFTS_MAX: usize = 4096;
        let len = record.len;
        if self.shifts.len() >= SHIFTS_MAX && !self.shifts.contains_key(&len) {
            self.crc = zeros::append(self.crc, len) ^ record.crc;
            return;
        }
        let of_bit = |bit| zeros::append(1_u32 << bit, len);
        let shift = self.shifts.entry(len);
        let shift = shift.or_insert_with(|| std::array::from_fn(of_bit));
        self.crc = zeros::times(shift, self.crc) ^ record.crc;
    }
}

/// Collects the records of up to `count` keys. Returns the last key visited if more remain.
fn gather(
    index: &Index,
    ask: HashParams,
    after: Option<&[u8]>,
    count: usize,
    part: &mut Vec<Change>,
) -> Option<Key> {
    index.seek_entries(after, count, |id, _, entry| {
        let upto = entry.versions_upto(ask.rev);
        let old = entry.versions_upto(ask.compacted.min(ask.rev)).len();
        // At or below the compaction revision, only the newest record can be included. It must not
        // be a delete, nor be superseded by R (unless no key is live on any shard).
        let kept = upto[..old].last().filter(|v| !v.is_delete());
        let kept = kept.filter(|_| !ask.keep_any || old == upto.len());
        for version in kept.into_iter().chain(&upto[old..]) {
            part.push(Change::of(version.revision(), id));
        }
    })
}

/// A version as etcd stores it. A delete has only the key.
pub(super) fn stored_fields<'a>(key: &'a [u8], version: &Version, value: &'a [u8]) -> KvFields<'a> {
    if version.is_delete() {
        return KvFields {
            key,
            ..KvFields::default()
        };
    }
    super::read::fields(key, version, value)
}

/// A record's share of a digest that does not depend on the order. Leaves the record in `out`.
pub fn summand(out: &mut Vec<u8>, key: &[u8], version: &Version, value: &[u8]) -> u64 {
    let (crc, len) = record(out, key, version, value);
    // CRCs are linear, so without mixing, the same change to two records could cancel out.
    let mixed = (u64::from(len) << 32 | u64::from(crc)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed ^ mixed >> 29
}

/// CRC and length of one record.
fn record(out: &mut Vec<u8>, key: &[u8], version: &Version, value: &[u8]) -> (u32, u32) {
    out.clear();
    out.extend_from_slice(&version.revision.main.to_be_bytes());
    out.push(b'_');
    out.extend_from_slice(&version.revision.sub.to_be_bytes());
    if version.is_delete() {
        out.push(b't');
    }
    stored_fields(key, version, value).write(out);
    (crc32c::crc32c(out), out.len() as u32)
}

#[cfg(test)]
mod tests;
