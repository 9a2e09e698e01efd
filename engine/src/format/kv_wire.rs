//! Encodes `mvccpb.KeyValue` exactly as etcd's generated Go code does: fields in ascending order,
//! with zero and empty ones omitted. Range responses send these bytes verbatim, and HashKV hashes
//! them.
//!
//! | field | number | wire | left out when |
//! |---|---|---|---|
//! | key | 1 | length-delimited | empty |
//! | create_revision | 2 | varint | 0 |
//! | mod_revision | 3 | varint | 0 |
//! | version | 4 | varint | 0 |
//! | value | 5 | length-delimited | empty |
//! | lease | 6 | varint | 0 |

use super::varint;
use crate::event::KeyValue;

pub use super::varint::put as write_varint;

/// The tag before each entry of `RangeResponse.kvs` (field 2, length-delimited).
pub const RANGE_KVS_TAG: u8 = 0x12;

/// One `mvccpb.KeyValue`, borrowed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KvFields<'a> {
    pub key: &'a [u8],
    /// Revision at which the key was most recently created.
    pub create_revision: i64,
    /// Revision of the last put.
    pub mod_revision: i64,
    /// Number of puts since the key was created.
    pub version: i64,
    pub value: &'a [u8],
    /// The lease attached, 0 for none.
    pub lease: i64,
}

impl<'a> From<&'a KeyValue> for KvFields<'a> {
    fn from(kv: &'a KeyValue) -> Self {
        Self {
            key: &kv.key,
            create_revision: kv.create_revision,
            mod_revision: kv.mod_revision,
            version: kv.version,
            value: &kv.value,
            lease: kv.lease,
        }
    }
}

impl<'a> KvFields<'a> {
    /// Number of bytes that [`Self::write`] appends.
    pub fn encoded_len(&self) -> usize {
        bytes_field_len(self.key.len())
            + int_field_len(self.create_revision)
            + int_field_len(self.mod_revision)
            + int_field_len(self.version)
            + bytes_field_len(self.value.len())
            + int_field_len(self.lease)
    }

    /// The encoded length if the value were `value_len` bytes long.
    pub fn encoded_len_with(&self, value_len: usize) -> usize {
        self.encoded_len() - bytes_field_len(self.value.len()) + bytes_field_len(value_len)
    }

    pub fn write(&self, out: &mut Vec<u8>) {
        self.write_before_value(out);
        out.extend_from_slice(self.value);
        self.write_after_value(out);
    }

    /// Appends what [`Self::write`] emits before the value, for callers that avoid copying it.
    pub fn write_before_value(&self, out: &mut Vec<u8>) {
        write_bytes_field(out, 0x0a, self.key);
        write_int_field(out, 0x10, self.create_revision);
        write_int_field(out, 0x18, self.mod_revision);
        write_int_field(out, 0x20, self.version);
        if !self.value.is_empty() {
            out.push(0x2a);
            write_varint(out, self.value.len() as u64);
        }
    }

    /// Appends what [`Self::write`] emits after the value.
    #[inline]
    pub fn write_after_value(&self, out: &mut Vec<u8>) {
        write_int_field(out, 0x30, self.lease);
    }

    /// Appends the message as one entry of `RangeResponse.kvs`: tag, length, message. Returns
    /// the number of bytes added.
    pub fn write_entry(&self, out: &mut Vec<u8>) -> usize {
        let before = out.len();
        let len = self.encoded_len();
        out.reserve(1 + varint_len(len as u64) + len);
        out.push(RANGE_KVS_TAG);
        write_varint(out, len as u64);
        self.write(out);
        out.len() - before
    }

    /// Appends an entry up to its value, which will have `value_len` bytes. Its key is
    /// [`Self::key`] followed by `suffix`.
    #[inline(always)]
    pub fn begin_entry(&self, out: &mut Vec<u8>, suffix: &[u8], value_len: usize) {
        if (self.create_revision | self.mod_revision | self.version) as u64 >> Field::BITS != 0 {
            return self.begin_entry_slowly(out, suffix, value_len);
        }
        let key_len = self.key.len() + suffix.len();
        let key = Field::new(0x0a, key_len as u64);
        let numbers = [
            Field::new(0x10, self.create_revision as u64),
            Field::new(0x18, self.mod_revision as u64),
            Field::new(0x20, self.version as u64),
            Field::new(0x2a, value_len as u64),
        ];
        let heads = numbers
            .iter()
            .fold(usize::from(key.len), |all, it| all + usize::from(it.len));
        let len = heads + key_len + value_len + int_field_len(self.lease);
        Field::append_all::<2, 16>([Field::new(RANGE_KVS_TAG, len as u64), key], out);
        out.extend_from_slice(self.key);
        out.extend_from_slice(suffix);
        Field::append_all::<4, 32>(numbers, out);
    }

    #[cold]
    fn begin_entry_slowly(&self, out: &mut Vec<u8>, suffix: &[u8], value_len: usize) {
        let bare = KvFields {
            key: &[self.key, suffix].concat(),
            value: &[],
            ..*self
        };
        write_int_field(out, RANGE_KVS_TAG, bare.encoded_len_with(value_len) as i64);
        bare.write_before_value(out);
        write_int_field(out, 0x2a, value_len as i64);
    }

    /// Parses an entry written by [`Self::write_entry`]; `None` if it is malformed. Not a general
    /// protobuf parser: it may reject other valid encodings.
    pub fn read_entry(entry: &'a [u8]) -> Option<Self> {
        let (&tag, mut rest) = entry.split_first()?;
        if tag != RANGE_KVS_TAG {
            return None;
        }
        let message = take_bytes(&mut rest)?;
        rest.is_empty().then(|| Self::read(message))?
    }

    /// Like [`Self::read_entry`], for a bare message written by [`Self::write`] or by etcd.
    pub fn read(message: &'a [u8]) -> Option<Self> {
        let mut fields = Self::default();
        let mut at = message;
        while let Some((&tag, rest)) = at.split_first() {
            at = rest;
            match tag {
                0x0a => fields.key = take_bytes(&mut at)?,
                0x10 => fields.create_revision = varint::take(&mut at)? as i64,
                0x18 => fields.mod_revision = varint::take(&mut at)? as i64,
                0x20 => fields.version = varint::take(&mut at)? as i64,
                0x2a => fields.value = take_bytes(&mut at)?,
                0x30 => fields.lease = varint::take(&mut at)? as i64,
                _ => return None,
            }
        }
        Some(fields)
    }
}

/// A tag and its number, put together in a register. Byte by byte, a vector would take several
/// times as long.
#[derive(Clone, Copy)]
struct Field {
    word: u64,
    len: u8,
}

impl Field {
    /// The numbers that fit beside their tag.
    const BITS: u32 = 49;

    /// Leaves out a zero.
    #[inline(always)]
    fn new(tag: u8, number: u64) -> Self {
        let low =
            |bytes: u32| (0..bytes).fold(0, |all, at| all | (number & 0x7f << (7 * at)) << at);
        let (word, len) = if number < 1 << 7 {
            (number, if number == 0 { 0 } else { 2 })
        } else if number < 1 << 14 {
            (low(2) | 0x80, 3)
        } else if number < 1 << 21 {
            (low(3) | 0x8080, 4)
        } else {
            let len = varint_len(number);
            (low(7) | 0x8080_8080_8080 >> (8 * (7 - len)), len as u8 + 1)
        };
        Self {
            word: word << 8 | u64::from(tag),
            len,
        }
    }

    #[inline(always)]
    fn append_all<const N: usize, const BYTES: usize>(fields: [Self; N], out: &mut Vec<u8>) {
        let (start, mut at) = (out.len(), 0);
        out.extend_from_slice(&[0; BYTES]);
        let room = out.last_chunk_mut::<BYTES>().expect("it has just grown");
        for field in &fields {
            room[at..at + 8].copy_from_slice(&field.word.to_le_bytes());
            at += usize::from(field.len);
        }
        out.truncate(start + at);
    }
}

/// Parses only the key of an entry written by [`KvFields::write_entry`]. Returns an empty slice if
/// the entry is malformed.
pub fn entry_key(entry: &[u8]) -> &[u8] {
    let inner = || {
        let mut at = entry.get(1..)?;
        varint::take(&mut at)?;
        let (&tag, mut rest) = at.split_first()?;
        (tag == 0x0a).then(|| take_bytes(&mut rest))?
    };
    inner().unwrap_or(&[])
}

pub const fn varint_len(value: u64) -> usize {
    // Seven bits a byte; zero takes one byte too.
    ((64 - (value | 1).leading_zeros() as usize) * 9 + 64) / 64
}

#[inline]
fn int_field_len(value: i64) -> usize {
    if value == 0 {
        0
    } else {
        1 + varint_len(value as u64)
    }
}

#[inline]
fn bytes_field_len(len: usize) -> usize {
    if len == 0 {
        0
    } else {
        1 + varint_len(len as u64) + len
    }
}

#[inline]
fn write_int_field(out: &mut Vec<u8>, tag: u8, value: i64) {
    if value != 0 {
        out.push(tag);
        write_varint(out, value as u64);
    }
}

#[inline]
fn write_bytes_field(out: &mut Vec<u8>, tag: u8, value: &[u8]) {
    if !value.is_empty() {
        out.push(tag);
        write_varint(out, value.len() as u64);
        out.extend_from_slice(value);
    }
}

fn take_bytes<'a>(at: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = varint::take(at)?;
    varint::take_slice(at, len)
}

#[cfg(test)]
mod tests;
