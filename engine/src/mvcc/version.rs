//! One version of a key as the index holds it, and where its value is. Shared by the index, the
//! pages and the checkpoint.

use std::sync::Arc;

use bytes::Bytes;

use crate::ids::Revision;

/// A key, shared between the index and the list of revisions.
pub type Key = Arc<[u8]>;

/// Identifies a shard's page by file and first block (of [`crate::limits::BLOCK_BYTES`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PageId {
    /// Number of the page file. Numbers only increase.
    pub file: u32,
    /// First block of the page inside the file.
    pub block: u32,
}

/// The location of a sealed value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PageSlot {
    pub page: PageId,
    /// The record's number in the page.
    pub slot: u32,
    /// Value length in bytes.
    pub len: u32,
}

/// Where a version's value is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// A tombstone, which has no value.
    Deleted,
    /// In memory, not yet in a page.
    Staged(Bytes),
    Sealed(PageSlot),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// The revision that wrote this version. etcd's mod revision is `revision.main`.
    pub revision: Revision,
    /// Revision at which the key was most recently created; 0 for a delete.
    pub create_revision: i64,
    /// Number of puts since the key was created, starting at 1; 0 for a delete.
    pub version: i64,
    /// Lease attached, 0 for none.
    pub lease: i64,
    pub value: Value,
}

impl Version {
    /// Value length in bytes, whether staged or sealed.
    pub fn value_len(&self) -> usize {
        match &self.value {
            Value::Deleted => 0,
            Value::Staged(value) => value.len(),
            Value::Sealed(slot) => slot.len as usize,
        }
    }

    pub fn is_delete(&self) -> bool {
        matches!(self.value, Value::Deleted)
    }
}
