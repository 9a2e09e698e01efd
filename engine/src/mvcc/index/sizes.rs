//! Running totals of an index's keys and versions.

use crate::format::page;
use crate::mvcc::packed::Packed;
use crate::mvcc::version::{Value, Version};

/// The least that etcd stores for a version beside its key and value, which is for a delete: a leaf
/// element of 16 bytes, a revision of 18, and the key's tag and length.
pub(super) const QUOTA_VERSION_BYTES: usize = 36;

/// See [`super::IndexStats`].
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Sizes {
    pub versions: u64,
    /// See [`Packed::is_oversized`].
    pub oversized: u64,
    pub key_bytes: u64,
    pub staged_bytes: u64,
    pub record_bytes: u64,
    pub current_bytes: u64,
    pub quota_bytes: u64,
}

impl Sizes {
    #[inline]
    pub fn add(&mut self, key_len: usize, version: &Version) {
        self.each(key_len, version, |total, part| *total += part);
    }

    pub fn remove(&mut self, key_len: usize, version: &Version) {
        self.each(key_len, version, |total, part| *total -= part);
    }

    #[inline]
    fn each(&mut self, key_len: usize, version: &Version, count: impl Fn(&mut u64, u64)) {
        let len = version.value_len();
        count(&mut self.versions, 1);
        count(&mut self.oversized, Packed::is_oversized(version).into());
        // Never more than in etcd, so that its quota is enough.
        count(
            &mut self.quota_bytes,
            (QUOTA_VERSION_BYTES + key_len + len) as u64,
        );
        if !version.is_delete() {
            count(
                &mut self.record_bytes,
                page::record_bytes(key_len, len) as u64,
            );
        }
        if let Value::Staged(_) = version.value {
            count(&mut self.staged_bytes, len as u64);
        }
    }
}
