//! What each key of a range takes of the quota, found in steps.

use std::ops::{AddAssign, ControlFlow};

use super::Index;
use super::entry::Entry;
use super::sizes::QUOTA_VERSION_BYTES;
use crate::ids::Revision;
use crate::keys::KeyRange;
use crate::mvcc::version::Key;

/// A longer key is reported by its start.
pub const NAME_BYTES_MAX: usize = 1024;

const STEP_KEYS: usize = 64;
const STEP_VERSIONS: usize = 4096;

/// The most that one step finds, in bytes.
pub const STEP_BYTES: usize = STEP_KEYS * (size_of::<(Key, Usage)>() + NAME_BYTES_MAX);

/// Of one key or many. Bytes are counted as for the quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Without the deleted ones.
    pub keys: u64,
    pub live_bytes: u64,
    /// Superseded values and deletes, which a compaction frees.
    pub history_bytes: u64,
    pub versions: u64,
    /// Of the current keys, since each was created.
    pub puts: u64,
}

impl AddAssign for Usage {
    fn add_assign(&mut self, other: Self) {
        self.keys += other.keys;
        self.live_bytes += other.live_bytes;
        self.history_bytes += other.history_bytes;
        self.versions += other.versions;
        self.puts = self.puts.saturating_add(other.puts);
    }
}

/// A place in one shard's keys.
pub struct UsageWalk {
    range: KeyRange,
    revision: i64,
    next: Key,
    /// For a key of many versions: the next one, and the usage of those before it.
    begun: Option<(Revision, Usage)>,
}

impl UsageWalk {
    /// Leaves out the versions above `revision`.
    pub fn new(range: KeyRange, revision: i64) -> Self {
        Self {
            next: Key::from(&range.start()[..]),
            range,
            revision,
            begun: None,
        }
    }

    /// Returns the next keys, which may be none, and itself unless it is at the end.
    pub fn step(mut self, index: &Index) -> (Vec<(Key, Usage)>, Option<Self>) {
        let (mut found, mut next, mut left) = (Vec::new(), None, STEP_VERSIONS);
        let visit = |_, key: &[u8], entry: &Entry| {
            let begun = self.begun.take().filter(|_| *key == *self.next);
            let (from, mut usage) = begun.unwrap_or((Revision::new(0, 0), Usage::default()));
            let versions = entry.versions_between(from, self.revision);
            if left == 0 || found.len() == STEP_KEYS {
                next = Some(Key::from(key));
                return ControlFlow::Break(());
            }
            for (at, version) in versions.iter().enumerate() {
                if at == left {
                    self.begun = Some((version.revision(), usage));
                    next = Some(Key::from(key));
                    return ControlFlow::Break(());
                }
                let bytes = (QUOTA_VERSION_BYTES + key.len()) as u64
                    + u64::from(version.value_len().unwrap_or(0));
                usage.versions += 1;
                if at + 1 == versions.len() && !version.is_delete() {
                    usage.keys = 1;
                    usage.live_bytes = bytes;
                    usage.puts = version.unpack().version as u64;
                } else {
                    usage.history_bytes += bytes;
                }
            }
            left -= versions.len().max(1);
            if usage.versions > 0 {
                found.push((Key::from(&key[..key.len().min(NAME_BYTES_MAX)]), usage));
            }
            ControlFlow::Continue(())
        };
        index.entries_in(&self.range, &self.next, |_| true, visit);
        (found, next.map(|next| Self { next, ..self }))
    }
}
