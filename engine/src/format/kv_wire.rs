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
    #[inline]
    pub fn begin_entry(&self, out: &mut Vec<u8>, suffix: &[u8], value_len: usize) {
        let (mut head, mut numbers, key_len) =
            (Fields::new(), Fields::new(), self.key.len() + suffix.len());
        numbers.add(0x10, self.create_revision as u64);
        numbers.add(0x18, self.mod_revision as u64);
        numbers.add(0x20, self.version as u64);
        numbers.add(0x2a, value_len as u64);
        let len = bytes_field_len(key_len) + numbers.len + value_len + int_field_len(self.lease);
        head.add(RANGE_KVS_TAG, len as u64);
        head.add(0x0a, key_len as u64);
        head.append_to(out);
        out.extend_from_slice(self.key);
        out.extend_from_slice(suffix);
        numbers.append_to(out);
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

/// Up to four tags with their numbers. Byte by byte, a vector would take several times as long.
struct Fields {
    bytes: [u8; 64],
    len: usize,
}

impl Fields {
    #[inline]
    fn new() -> Self {
        Self {
            bytes: [0; 64],
            len: 0,
        }
    }

    /// Leaves out a zero.
    #[inline]
    fn add(&mut self, tag: u8, mut number: u64) {
        let mut at = self.len;
        self.bytes[at] = tag;
        while number > 0 {
            at += 1;
            self.bytes[at] = number as u8 | u8::from(number >= 0x80) << 7;
            number >>= 7;
            self.len = at + 1;
        }
    }

    #[inline]
    fn append_to(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.bytes[..self.len]);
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

fn int_field_len(value: i64) -> usize {
    if value == 0 {
        0
    } else {
        1 + varint_len(value as u64)
    }
}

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
