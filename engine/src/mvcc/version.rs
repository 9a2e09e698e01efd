//! One version of a key as the index holds it, and where its value is. Shared by the index, the
//! pages and the checkpoint.

use bytes::Bytes;
use smallvec::SmallVec;

use crate::format::page::Page;
use crate::ids::Revision;
use crate::limits::PAGE_BYTES_MIN;

/// A copy of a key. The index has none in one piece, and most copies need no allocation.
pub type Key = SmallVec<u8, 96>;

/// The length of the prefix that two keys share.
pub(super) fn shared_len(a: &[u8], b: &[u8]) -> usize {
    let words = a.as_chunks::<8>().0.iter().zip(b.as_chunks::<8>().0);
    let same = 8 * words.take_while(|(a, b)| a == b).count();
    same + a[same..]
        .iter()
        .zip(&b[same..])
        .take_while(|(a, b)| a == b)
        .count()
}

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

impl PageSlot {
    /// The value, unless `page` has been trimmed of it, or is not the right one.
    #[inline]
    pub fn value_in<'a>(&self, page: &'a Page) -> Option<&'a [u8]> {
        page.value_ref(self.slot)
            .filter(|value| value.len() == self.len as usize)
    }
}

/// The first of `slots`, until reading their pages would take about `bytes`.
pub fn first_slots(
    slots: impl Iterator<Item = PageSlot>,
    bytes: usize,
) -> impl Iterator<Item = PageSlot> {
    let (mut taken, mut last) = (0, None);
    slots.take_while(move |slot| {
        let is_new = last.replace(slot.page) != Some(slot.page);
        let has_room = !is_new || taken < bytes;
        taken += usize::from(is_new) * PAGE_BYTES_MIN.max(slot.len as usize);
        has_room
    })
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
    pub fn tombstone(revision: Revision) -> Self {
        Self {
            revision,
            create_revision: 0,
            version: 0,
            lease: 0,
            value: Value::Deleted,
        }
    }

    /// Value length in bytes, whether staged or sealed.
    pub fn value_len(&self) -> usize {
        match &self.value {
            Value::Deleted => 0,
            Value::Staged(value) => value.len(),
            Value::Sealed(slot) => slot.len as usize,
        }
    }

    pub fn slot(&self) -> Option<PageSlot> {
        match self.value {
            Value::Sealed(slot) => Some(slot),
            Value::Deleted | Value::Staged(_) => None,
        }
    }

    pub fn is_delete(&self) -> bool {
        matches!(self.value, Value::Deleted)
    }
}
