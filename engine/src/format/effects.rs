//! The payload of a Raft entry: a batch of effects. Followers and recovery replay the leader's
//! results and never evaluate a request.
//!
//! All numbers are little-endian.
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 2 | format version, [`VERSION`] |
//! | 2 | 2 | the level ([`crate::level`]) from which on releases can read it, 0 for all |
//! | 4 | 4 | number of records |
//! | 8 | 8 | epoch of the leader that made the batch; 0 in the fences of early versions |
//! | 16 | | records, each beginning with a tag byte |
//!
//! | tag | record |
//! |---|---|
//! | 1 | changes: revision i64, part u32, parts u32, number of changes u32, then changes |
//! | 2 | a change without a revision: `after` i64, kind u8, two i64 operands and a u8 |
//! | 3 | fence: member u64, nonce u64 |
//! | 4 | large put: revision i64, part u32, parts u32, then a put without its tag and value |
//! | 5 | the next piece of its value: revision i64, part u32, parts u32, length u32, bytes |
//! | 6 | a change of users and roles: `after` i64, length u32, bytes |
//! | 7 | no record, but the ID of the write that made the next one: sender u64, number u64 |
//! | 8 | the same for a write to which the leader sends no response |
//!
//! A large put is one part, and each piece of its value is one; they follow each other. A forwarded
//! write has its ID before its change without a revision, or else before its first part.
//!
//! | tag | change |
//! |---|---|
//! | 0 | put: sub u32, create i64, version i64, lease i64, key and value lengths u32, key, value |
//! | 1 | delete: sub u32, key length u32, key |

use bytes::{BufMut, Bytes};
use thiserror::Error;

pub use reader::{BatchReader, level_of};

use crate::format::rope::Rope;
use crate::ids::WriteId;
use crate::level;

pub const VERSION: u16 = 1;

pub const HEADER_BYTES: usize = 16;
const LARGE_VALUE_BYTES: usize = 2 << 10;

/// Values of this mean size go from their requests to the log and the peers. Smaller ones are
/// cheaper to send in one piece.
const UNCOPIED_VALUE_BYTES: usize = 8 << 10;

const TAG_CHANGES: u8 = 1;
const TAG_META: u8 = 2;
const TAG_FENCE: u8 = 3;
const TAG_LARGE: u8 = 4;
const TAG_VALUE: u8 = 5;
const TAG_AUTH: u8 = 6;
const TAG_WRITE_ID: u8 = 7;
const TAG_UNANSWERED_ID: u8 = 8;
const CHANGES_BYTES: usize = 1 + 8 + 4 + 4 + 4;
const PUT_BYTES: usize = 1 + 4 + 8 + 8 + 8 + 4 + 4;
pub const DELETE_BYTES: usize = 1 + 4 + 4;
const META_BYTES: usize = 1 + 8 + 1 + 8 + 8 + 1;

const _: () = assert!(HEADER_BYTES == 2 + 2 + 4 + 8);

/// A batch failed to decode: the log is corrupt or was written by a newer version.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("malformed effects batch at byte {at}: expected {what}")]
pub struct Broken {
    pub at: usize,
    pub what: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The change's position within its transaction, counted across all shards.
    pub sub: u32,
    pub key: Bytes,
    /// The new state, or `None` for a delete.
    pub put: Option<Put>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Put {
    pub create_revision: i64,
    pub version: i64,
    /// Lease, 0 for none.
    pub lease: i64,
    pub value: Bytes,
}

/// A change without a revision; carried by group 0 only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Meta {
    Grant {
        id: i64,
        ttl_s: i64,
    },
    Revoke {
        id: i64,
    },
    /// The lease has at most `left_s` seconds left. 0 gives it its full TTL again.
    LeaseCheckpoint {
        id: i64,
        left_s: i64,
    },
    /// History below `revision` may be discarded.
    Compact {
        revision: i64,
    },
    /// The store skips to `revision`, and is compacted there (protocol.md, "The jump").
    Jump {
        revision: i64,
    },
    Alarm {
        /// The affected member.
        member: u64,
        /// etcd's alarm type: 1 NOSPACE, 2 CORRUPT. 128 marks a migration's standby.
        kind: u8,
        on: bool,
    },
    /// A record serialized by `auth`.
    Auth(Bytes),
}

impl Meta {
    /// Upper bound on the record's size in a batch, in bytes.
    pub fn encoded_len(&self) -> usize {
        match self {
            Self::Auth(record) => META_BYTES + record.len(),
            _ => META_BYTES,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// One part of a transaction.
    Changes {
        revision: i64,
        /// This part's number, from 0.
        part: u32,
        /// Total number of parts across all groups.
        parts: u32,
        changes: Vec<Change>,
    },
    /// A transaction part holding a put whose value does not fit in a batch. The following parts
    /// carry the value.
    Large {
        revision: i64,
        part: u32,
        parts: u32,
        /// The put, with an empty value.
        change: Change,
        value_len: u32,
    },
    /// The next piece of the preceding large put's value.
    Value {
        revision: i64,
        part: u32,
        parts: u32,
        piece: Bytes,
    },
    /// A change without a revision, to be applied once `after` is settled.
    Meta {
        /// The settled revision at which the leader evaluated the change. For a revoke it is the
        /// revision that deletes the keys, or the latest one; if that is void, so is the revoke.
        after: i64,
        meta: Meta,
    },
    /// The first entry of an epoch in this group.
    Fence {
        /// The leader.
        member: u64,
        /// Makes the fence unique.
        nonce: u64,
    },
}

#[derive(Debug)]
pub struct BatchWriter {
    bytes: Vec<u8>,
    /// Large values with their offsets in `bytes`. They are not copied while that grows.
    values: Vec<(usize, Bytes)>,
    value_bytes: usize,
    records: u32,
    /// The level from which on releases know all these records.
    level_min: u16,
}

impl Default for BatchWriter {
    fn default() -> Self {
        Self::new()
    }
}

impl BatchWriter {
    pub fn new() -> Self {
        let mut bytes = Vec::with_capacity(HEADER_BYTES + 496);
        bytes.put_bytes(0, HEADER_BYTES);
        Self {
            bytes,
            values: Vec::new(),
            value_bytes: 0,
            records: 0,
            level_min: 0,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.records == 0
    }

    pub fn len(&self) -> usize {
        self.bytes.len() + self.value_bytes
    }

    pub fn records(&self) -> usize {
        self.records as usize
    }

    /// Names the write that has made the next record, if it has an ID.
    pub fn write_id(&mut self, id: Option<WriteId>) -> &mut Self {
        if let Some(id) = id {
            self.level_min = level::WITNESSES;
            self.bytes.put_u8(match id.is_unanswered {
                true => TAG_UNANSWERED_ID,
                false => TAG_WRITE_ID,
            });
            self.bytes.put_u64_le(id.sender);
            self.bytes.put_u64_le(id.number.get());
        }
        self
    }

    /// Adds one part of a transaction.
    pub fn changes<'a>(
        &mut self,
        revision: i64,
        part: u32,
        parts: u32,
        changes: impl ExactSizeIterator<Item = &'a Change>,
    ) {
        let out = self.part_head(TAG_CHANGES, revision, (part, parts));
        out.put_u32_le(changes.len() as u32);
        for change in changes {
            put_change(&mut self.bytes, change);
            match change.put.as_ref().map(|it| &it.value) {
                Some(value) if value.len() >= LARGE_VALUE_BYTES => {
                    self.value_bytes += value.len();
                    self.values.push((self.bytes.len(), value.clone()));
                }
                Some(value) => self.bytes.put_slice(value),
                None => {}
            }
        }
    }

    /// Adds a large put without its value. `at` is (part number, total parts).
    pub fn large(&mut self, revision: i64, at: (u32, u32), change: &Change, value_len: u32) {
        let out = self.part_head(TAG_LARGE, revision, at);
        let put = change.put.as_ref();
        out.put_u32_le(change.sub);
        out.put_i64_le(put.map_or(0, |put| put.create_revision));
        out.put_i64_le(put.map_or(0, |put| put.version));
        out.put_i64_le(put.map_or(0, |put| put.lease));
        out.put_u32_le(change.key.len() as u32);
        out.put_u32_le(value_len);
        out.put_slice(&change.key);
    }

    /// Adds a piece of a large put's value.
    pub fn value(&mut self, revision: i64, at: (u32, u32), piece: &[u8]) {
        let out = self.part_head(TAG_VALUE, revision, at);
        out.reserve(4 + piece.len());
        out.put_u32_le(piece.len() as u32);
        out.put_slice(piece);
    }

    fn part_head(&mut self, tag: u8, revision: i64, (part, parts): (u32, u32)) -> &mut Vec<u8> {
        assert!(part < parts, "a part's number is below the number of parts");
        self.records += 1;
        let mut head = [0; 17];
        let mut out = &mut head[..];
        out.put_u8(tag);
        out.put_i64_le(revision);
        out.put_u32_le(part);
        out.put_u32_le(parts);
        self.bytes.extend_from_slice(&head);
        &mut self.bytes
    }

    pub fn meta(&mut self, after: i64, meta: &Meta) {
        let out = &mut self.bytes;
        let (kind, a, b, flag) = match *meta {
            Meta::Grant { id, ttl_s } => (1, id, ttl_s, 0),
            Meta::Revoke { id } => (2, id, 0, 0),
            Meta::Compact { revision } => (3, revision, 0, 0),
            Meta::Alarm { member, kind, on } => (4, member as i64, i64::from(kind), u8::from(on)),
            Meta::LeaseCheckpoint { id, left_s } => (5, id, left_s, 0),
            Meta::Jump { revision } => {
                self.level_min = level::WITNESSES;
                (6, revision, 0, 0)
            }
            Meta::Auth(ref record) => {
                out.put_u8(TAG_AUTH);
                out.put_i64_le(after);
                out.put_u32_le(record.len() as u32);
                out.put_slice(record);
                self.records += 1;
                return;
            }
        };
        out.put_u8(TAG_META);
        out.put_i64_le(after);
        out.put_u8(kind);
        out.put_i64_le(a);
        out.put_i64_le(b);
        out.put_u8(flag);
        self.records += 1;
    }

    pub fn fence(&mut self, member: u64, nonce: u64) {
        self.bytes.put_u8(TAG_FENCE);
        self.bytes.put_u64_le(member);
        self.bytes.put_u64_le(nonce);
        self.records += 1;
    }

    /// Sets the minimum release level required to read the batch.
    pub fn set_level(&mut self, level: u16) {
        let level = level.max(self.level_min);
        self.bytes[2..4].copy_from_slice(&level.to_le_bytes());
    }

    /// Fills in the header, including `epoch`, and returns the encoded batch.
    pub fn finish(mut self, epoch: u64) -> Rope {
        self.bytes[0..2].copy_from_slice(&VERSION.to_le_bytes());
        self.bytes[4..8].copy_from_slice(&self.records.to_le_bytes());
        self.bytes[8..16].copy_from_slice(&epoch.to_le_bytes());
        let are_huge = self.value_bytes >= self.values.len() * UNCOPIED_VALUE_BYTES;
        let batch = Rope::new(self.bytes.into(), self.values);
        if are_huge {
            batch
        } else {
            batch.to_bytes().into()
        }
    }
}

/// Upper bound on a change's size in a batch, including the record header.
pub fn change_bytes(change: &Change) -> usize {
    put_bytes(
        change.key.len(),
        change.put.as_ref().map_or(0, |p| p.value.len()),
    )
}

/// [`change_bytes`] of a put with a key and a value of these lengths.
pub fn put_bytes(key_len: usize, value_len: usize) -> usize {
    CHANGES_BYTES + PUT_BYTES + key_len + value_len
}

/// All but its value.
fn put_change(out: &mut Vec<u8>, change: &Change) {
    match &change.put {
        Some(put) => {
            // On the stack, its fields need no checks for room.
            let mut head = [0; PUT_BYTES];
            let mut fields = &mut head[..];
            fields.put_u8(0);
            fields.put_u32_le(change.sub);
            fields.put_i64_le(put.create_revision);
            fields.put_i64_le(put.version);
            fields.put_i64_le(put.lease);
            fields.put_u32_le(change.key.len() as u32);
            fields.put_u32_le(put.value.len() as u32);
            out.put_slice(&head);
            out.put_slice(&change.key);
        }
        None => {
            out.reserve(DELETE_BYTES + change.key.len());
            out.put_u8(1);
            out.put_u32_le(change.sub);
            out.put_u32_le(change.key.len() as u32);
            out.put_slice(&change.key);
        }
    }
}

mod reader;

#[cfg(test)]
mod tests;
