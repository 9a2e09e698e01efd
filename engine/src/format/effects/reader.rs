//! Reads a batch of effects. Used when an entry is applied or replayed.

use std::num::NonZeroU64;

use bytes::Bytes;

use super::{
    Broken, Change, DELETE_BYTES, Meta, Put, Record, TAG_AUTH, TAG_CHANGES, TAG_FENCE, TAG_LARGE,
    TAG_META, TAG_UNANSWERED_ID, TAG_VALUE, TAG_WRITE_ID, VERSION,
};
use crate::ids::WriteId;

/// Decodes a batch one record at a time. Keys and values are zero-copy slices of the batch.
#[derive(Debug)]
pub struct BatchReader {
    bytes: Bytes,
    at: usize,
    left: u32,
    epoch: u64,
    level: u16,
    write_id: Option<WriteId>,
}

/// The minimum release level required to read `batch`; 0 if any release can.
pub fn level_of(batch: &[u8]) -> u16 {
    let level = batch.get(2..4).and_then(|bytes| bytes.try_into().ok());
    level.map_or(0, u16::from_le_bytes)
}

impl BatchReader {
    /// Parses the batch header.
    ///
    /// # Errors
    /// The header is truncated or has an unsupported version.
    pub fn new(bytes: Bytes) -> Result<Self, Broken> {
        let mut reader = Self {
            bytes,
            at: 0,
            left: 0,
            epoch: 0,
            level: 0,
            write_id: None,
        };
        let version = u16::from_le_bytes(reader.array("the format version")?);
        if version != VERSION {
            return Err(Broken {
                at: 0,
                what: "format version 1",
            });
        }
        reader.level = u16::from_le_bytes(reader.array("the header")?);
        reader.left = reader.u32("the number of records")?;
        reader.epoch = u64::from_le_bytes(reader.array("the epoch")?);
        Ok(reader)
    }

    /// The minimum release level required to read the batch; 0 if any release can.
    pub fn level(&self) -> u16 {
        self.level
    }

    /// The epoch of the leader that made the batch.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// The size of the whole batch.
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Number of records not read yet.
    pub fn records(&self) -> u32 {
        self.left
    }

    /// Whether the next record is a fence. A leader writes one in a batch of its own.
    pub fn is_fence(&self) -> bool {
        self.left > 0 && self.bytes.get(self.at) == Some(&TAG_FENCE)
    }

    /// The ID of the write that made the record that was read last.
    pub fn write_id(&self) -> Option<WriteId> {
        self.write_id
    }

    /// Returns the next record, or `None` at the end of the batch.
    ///
    /// # Errors
    /// The record is malformed, or there are bytes after the last record.
    pub fn next_record(&mut self) -> Result<Option<Record>, Broken> {
        if self.left == 0 {
            let whole = self.at == self.bytes.len();
            return whole
                .then_some(None)
                .ok_or(self.broken("the end of the batch"));
        }
        self.left -= 1;
        self.write_id = self.read_write_id()?;
        let [tag] = self.array("a record tag")?;
        match tag {
            TAG_CHANGES => self.read_changes().map(Some),
            TAG_META => self.read_meta().map(Some),
            TAG_LARGE => self.read_large().map(Some),
            TAG_VALUE => {
                let (revision, part, parts) = self.read_part()?;
                let len = self.u32("the length of a piece")?;
                let piece = self.slice(len, "a piece of a value")?;
                Ok(Some(Record::Value {
                    revision,
                    part,
                    parts,
                    piece,
                }))
            }
            TAG_AUTH => {
                let after = self.i64("the preceding revision")?;
                let len = self.u32("the length of an entry")?;
                let meta = Meta::Auth(self.slice(len, "an auth record")?);
                Ok(Some(Record::Meta { after, meta }))
            }
            TAG_FENCE => {
                let member = u64::from_le_bytes(self.array("the member")?);
                let nonce = u64::from_le_bytes(self.array("the nonce")?);
                Ok(Some(Record::Fence { member, nonce }))
            }
            _ => Err(self.broken("a known record tag")),
        }
    }

    fn read_write_id(&mut self) -> Result<Option<WriteId>, Broken> {
        let is_unanswered = match self.bytes.get(self.at) {
            Some(&TAG_WRITE_ID) => false,
            Some(&TAG_UNANSWERED_ID) => true,
            _ => return Ok(None),
        };
        self.at += 1;
        let sender = u64::from_le_bytes(self.array("a sender")?);
        let number = NonZeroU64::new(u64::from_le_bytes(self.array("a write's number")?));
        let number = number.ok_or(self.broken("a write's number above 0"))?;
        Ok(Some(WriteId {
            sender,
            number,
            is_unanswered,
        }))
    }

    fn read_part(&mut self) -> Result<(i64, u32, u32), Broken> {
        let revision = self.i64("a revision")?;
        let part = self.u32("a part number")?;
        let parts = self.u32("the number of parts")?;
        if part >= parts {
            return Err(self.broken("a part number below the number of parts"));
        }
        Ok((revision, part, parts))
    }

    fn read_large(&mut self) -> Result<Record, Broken> {
        let (revision, part, parts) = self.read_part()?;
        let sub = self.u32("a sub-revision")?;
        let create_revision = self.i64("a create revision")?;
        let version = self.i64("a version")?;
        let lease = self.i64("a lease")?;
        let key_len = self.u32("a key length")?;
        let value_len = self.u32("a value length")?;
        let key = self.slice(key_len, "a key")?;
        let put = Put {
            create_revision,
            version,
            lease,
            value: Bytes::new(),
        };
        let change = Change {
            sub,
            key,
            put: Some(put),
        };
        Ok(Record::Large {
            revision,
            part,
            parts,
            change,
            value_len,
        })
    }

    fn read_changes(&mut self) -> Result<Record, Broken> {
        let (revision, part, parts) = self.read_part()?;
        let len = self.u32("the number of changes")? as usize;
        if len > self.bytes.len() / DELETE_BYTES {
            return Err(self.broken("a number of changes that fits the batch"));
        }
        let mut changes = Vec::with_capacity(len);
        for _ in 0..len {
            changes.push(self.read_change()?);
        }
        Ok(Record::Changes {
            revision,
            part,
            parts,
            changes,
        })
    }

    fn read_change(&mut self) -> Result<Change, Broken> {
        let [tag] = self.array("a change tag")?;
        let sub = self.u32("a sub-revision")?;
        if tag == 1 {
            let key_len = self.u32("a key length")?;
            let key = self.slice(key_len, "a key")?;
            return Ok(Change {
                sub,
                key,
                put: None,
            });
        }
        if tag != 0 {
            return Err(self.broken("a known change tag"));
        }
        let create_revision = self.i64("a create revision")?;
        let version = self.i64("a version")?;
        let lease = self.i64("a lease")?;
        let key_len = self.u32("a key length")?;
        let value_len = self.u32("a value length")?;
        let key = self.slice(key_len, "a key")?;
        let value = self.slice(value_len, "a value")?;
        Ok(Change {
            sub,
            key,
            put: Some(Put {
                create_revision,
                version,
                lease,
                value,
            }),
        })
    }

    fn read_meta(&mut self) -> Result<Record, Broken> {
        let after = self.i64("the preceding revision")?;
        let [kind] = self.array("a kind")?;
        let a = self.i64("an operand")?;
        let b = self.i64("an operand")?;
        let [flag] = self.array("a flag")?;
        let meta = match (kind, b, flag) {
            (1, ttl_s, 0) => Meta::Grant { id: a, ttl_s },
            (2, 0, 0) => Meta::Revoke { id: a },
            (3, 0, 0) => Meta::Compact { revision: a },
            (4, 1 | 2 | 128, 0 | 1) => Meta::Alarm {
                member: a as u64,
                kind: b as u8,
                on: flag == 1,
            },
            (5, left_s @ 0.., 0) => Meta::LeaseCheckpoint { id: a, left_s },
            (6, 0, 0) if a > after => Meta::Jump { revision: a },
            _ => return Err(self.broken("a known kind of change")),
        };
        Ok(Record::Meta { after, meta })
    }

    fn array<const N: usize>(&mut self, what: &'static str) -> Result<[u8; N], Broken> {
        let broken = self.broken(what);
        let from = self.bytes.get(self.at..self.at + N).ok_or(broken.clone())?;
        self.at += N;
        from.try_into().map_err(|_| broken)
    }

    fn u32(&mut self, what: &'static str) -> Result<u32, Broken> {
        self.array(what).map(u32::from_le_bytes)
    }

    fn i64(&mut self, what: &'static str) -> Result<i64, Broken> {
        self.array(what).map(i64::from_le_bytes)
    }

    fn slice(&mut self, len: u32, what: &'static str) -> Result<Bytes, Broken> {
        let end = self.at + len as usize;
        if end > self.bytes.len() {
            return Err(self.broken(what));
        }
        let slice = self.bytes.slice(self.at..end);
        self.at = end;
        Ok(slice)
    }

    fn broken(&self, what: &'static str) -> Broken {
        Broken { at: self.at, what }
    }
}
