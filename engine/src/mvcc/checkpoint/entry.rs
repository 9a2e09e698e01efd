//! One entry of an index file: a key with its versions, as `format/checkpoint` describes.

use crate::format::varint::{put, take, take_slice};
use crate::ids::Revision;
use crate::mvcc::version::{PageId, PageSlot, Value, Version};

const PLACE_DELETED: u64 = 0;
const PLACE_PAGE: u64 = 1;

/// Appends the header of an entry.
pub(super) fn put_entry(out: &mut Vec<u8>, entry: &Entry<'_>) {
    put(out, entry.shared as u64);
    put(out, entry.suffix.len() as u64);
    out.extend_from_slice(entry.suffix);
    put(out, entry.versions * 2 + u64::from(entry.more));
}

/// Fails with the revision if the version is not sealed.
pub(super) fn put_version(out: &mut Vec<u8>, version: &Version) -> Result<(), Revision> {
    let place = match &version.value {
        Value::Deleted => PLACE_DELETED,
        Value::Sealed(_) => PLACE_PAGE,
        Value::Staged(_) => return Err(version.revision),
    };
    put(out, place * 2 + u64::from(version.lease != 0));
    // Revisions and counters are never negative, and a create revision never exceeds its version's
    // revision. Even if they did, the wrapped numbers would round-trip.
    put(out, version.revision.main as u64);
    put(out, version.revision.sub as u64);
    if let Value::Sealed(slot) = &version.value {
        put(
            out,
            version.revision.main.wrapping_sub(version.create_revision) as u64,
        );
        put(out, version.version as u64);
        put(out, u64::from(slot.page.file));
        put(out, u64::from(slot.page.block));
        put(out, u64::from(slot.slot));
        put(out, u64::from(slot.len));
    }
    if version.lease != 0 {
        put(out, version.lease as u64);
    }
    Ok(())
}

pub(super) struct Entry<'a> {
    /// The key is this many bytes of the one before, and the suffix.
    pub(super) shared: usize,
    pub(super) suffix: &'a [u8],
    /// Number of versions that follow, to be read with [`take_version`].
    pub(super) versions: u64,
    /// The next entry continues this key.
    pub(super) more: bool,
}

/// Consumes an entry header from `bytes`; `None` if it is truncated or malformed.
pub(super) fn take_entry<'a>(bytes: &mut &'a [u8], version: u16) -> Option<Entry<'a>> {
    let shared = if version > 1 {
        small(bytes)? as usize
    } else {
        0
    };
    let len = take(bytes)?;
    let suffix = take_slice(bytes, len)?;
    let count = take(bytes)?;
    Some(Entry {
        shared,
        suffix,
        versions: count / 2,
        more: count % 2 == 1,
    })
}

/// Consumes one version from `bytes`; `None` if it is truncated or malformed.
#[inline]
pub(super) fn take_version(bytes: &mut &[u8]) -> Option<Version> {
    let kind = take(bytes)?;
    let revision = Revision::new(take(bytes)? as i64, take(bytes)? as i64);
    let mut version = Version::tombstone(revision);
    match kind / 2 {
        PLACE_DELETED => {}
        PLACE_PAGE => {
            version.create_revision = revision.main.wrapping_sub(take(bytes)? as i64);
            version.version = take(bytes)? as i64;
            let page = PageId {
                file: small(bytes)?,
                block: small(bytes)?,
            };
            version.value = Value::Sealed(PageSlot {
                page,
                slot: small(bytes)?,
                len: small(bytes)?,
            });
        }
        _ => return None,
    }
    if kind % 2 == 1 {
        version.lease = take(bytes)? as i64;
    }
    Some(version)
}

fn small(bytes: &mut &[u8]) -> Option<u32> {
    take(bytes)?.try_into().ok()
}

#[cfg(test)]
mod tests;
