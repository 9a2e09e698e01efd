//! The file format of bbolt, etcd's storage library: enough to write a whole file in one pass and
//! to read any file. The `etcd` module defines what etcd stores in it.
//!
//! A file consists of equal-sized pages. Numbers are little-endian.
//!
//! | offset | bytes | page field |
//! |---|---|---|
//! | 0 | 8 | page number |
//! | 8 | 2 | kind: 1 branch, 2 leaf, 4 meta, 16 free list |
//! | 10 | 2 | element count |
//! | 12 | 4 | number of overflow pages |
//! | 16 | | elements, then the bytes of keys and values |
//!
//! | bytes | leaf element field | | bytes | branch element field |
//! |---|---|---|---|---|
//! | 4 | 1 if the value is a bucket | | 4 | key offset |
//! | 4 | key offset; the value follows the key | | 4 | key length |
//! | 4 | key length | | 8 | child page |
//! | 4 | value length | | | |
//!
//! Key offsets are relative to the start of the element. A bucket's value is its root page number
//! and a sequence, 8 bytes each. If the root page is 0, an inline leaf page follows.
//!
//! | offset | bytes | field of meta pages 0 and 1, after the page header |
//! |---|---|---|
//! | 0 | 4 | magic `0xED0CDAED` |
//! | 4 | 4 | version, 2 |
//! | 8 | 4 | page size |
//! | 12 | 4 | flags |
//! | 16 | 16 | root bucket: root page, sequence |
//! | 32 | 8 | free list page |
//! | 40 | 8 | number of pages in the file |
//! | 48 | 8 | transaction ID; the meta page with the higher one is current |
//! | 56 | 8 | FNV-64a of the preceding 56 bytes |

mod reader;
mod writer;

#[cfg(test)]
mod tests;

pub use reader::{Bucket, Cursor, Database, Source};
pub use writer::{TreeSize, Writer};

pub const PAGE_BYTES: usize = 4096;

const HEAD_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
const META_BYTES: usize = 64;
const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
const BRANCH: u16 = 1;
const LEAF: u16 = 2;
const META: u16 = 4;
const FREE_LIST: u16 = 16;
const IS_BUCKET: u32 = 1;
/// Trees start after the two meta pages and the free list.
const FIRST_TREE_PAGE: u64 = 3;

pub type Pair<'a> = (&'a [u8], &'a [u8]);

#[derive(Debug, thiserror::Error)]
pub enum BoltError {
    /// The file is corrupt or not a bbolt database.
    #[error("{0}")]
    Damaged(String),
    #[error("{0}")]
    Io(#[from] std::io::Error),
}

fn damaged(what: impl Into<String>) -> BoltError {
    BoltError::Damaged(what.into())
}

fn fnv64a(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}
