//! Families of numbered keys, and the requests that write, read and delete them.

use std::ops::Range;

use bytes::Bytes;
use testkit::client::{pair, pb, put_op, txn};

const BATCH_BYTES: usize = 512 << 10;

/// A key is the letter, the shared bytes, its number and padding. Keys sort by number.
#[derive(Clone, Copy, Debug)]
pub struct Keys {
    pub letter: u8,
    pub shared_bytes: usize,
    pub key_bytes: usize,
    pub value_bytes: usize,
    pub lease: i64,
}

/// Long keys that share little, so that few fill the index.
pub const WIDE: Keys = Keys::new(b'k', 4000, 1);
/// Values that fill the log and the cache, but not the index.
pub const LARGE: Keys = Keys::new(b'v', 16, 64 << 10);

impl Keys {
    pub const fn new(letter: u8, key_bytes: usize, value_bytes: usize) -> Self {
        Self {
            letter,
            shared_bytes: 0,
            key_bytes,
            value_bytes,
            lease: 0,
        }
    }

    pub fn key(self, number: u64) -> Bytes {
        let mut key = vec![self.letter; 1 + self.shared_bytes];
        key.extend_from_slice(format!("{number:08}").as_bytes());
        let padding = vec![b'x'; self.key_bytes - key.len()];
        [key, padding].concat().into()
    }

    /// How many keys with their values make `mib`.
    pub fn count_in(self, mib: u64) -> u64 {
        (mib << 20).div_ceil((self.key_bytes + self.value_bytes) as u64)
    }

    /// Splits `numbers` into what one transaction takes.
    pub fn batches(self, numbers: Range<u64>) -> impl Iterator<Item = Range<u64>> {
        let step = (BATCH_BYTES / (self.key_bytes + self.value_bytes)).clamp(1, 1000);
        let end = numbers.end;
        numbers
            .step_by(step)
            .map(move |from| from..end.min(from + step as u64))
    }

    pub fn puts(self, numbers: impl Iterator<Item = u64>) -> pb::TxnRequest {
        let put = |number: u64| {
            put_op(pb::PutRequest {
                lease: self.lease,
                ..pair(self.key(number), vec![number as u8; self.value_bytes])
            })
        };
        txn(numbers.map(put).collect())
    }

    pub fn all(self) -> pb::RangeRequest {
        pb::RangeRequest {
            key: vec![self.letter].into(),
            range_end: vec![self.letter + 1].into(),
            ..Default::default()
        }
    }

    pub fn page(self, from: u64, limit: i64) -> pb::RangeRequest {
        pb::RangeRequest {
            key: self.key(from),
            limit,
            ..self.all()
        }
    }

    pub fn delete(self, numbers: Range<u64>) -> pb::DeleteRangeRequest {
        pb::DeleteRangeRequest {
            key: self.key(numbers.start),
            range_end: self.key(numbers.end),
            prev_kv: false,
        }
    }

    pub fn watch(self) -> pb::WatchCreateRequest {
        let pb::RangeRequest { key, range_end, .. } = self.all();
        pb::WatchCreateRequest {
            key,
            range_end,
            ..Default::default()
        }
    }
}
