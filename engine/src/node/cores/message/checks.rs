//! What members send each other to compare and repair their data.

use bytes::Bytes;

use crate::ids::Revision;

/// Computes a shard's [`Digest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DigestShard {
    /// The oldest revision whose history counts.
    pub since: i64,
    /// A settled revision.
    pub revision: i64,
    /// Whether to spare the clients rather than to finish soon.
    pub is_paced: bool,
}

/// Sums of the checksums of versions. They do not depend on where or in which order a member stores
/// them, or on how far its sweep has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digest {
    /// The sum of the keys at the revision.
    pub keys: u64,
    /// The sum of the keys at `since` and all changes up to the revision. `None` if some are
    /// compacted.
    pub history: Option<u64>,
}

impl Digest {
    pub const EMPTY: Self = Self {
        keys: 0,
        history: Some(0),
    };

    /// The digest of two shards together.
    pub fn and(self, other: Self) -> Self {
        Self {
            keys: self.keys.wrapping_add(other.keys),
            history: (self.history.zip(other.history)).map(|(one, two)| one.wrapping_add(two)),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DigestMessage {
    /// Asks for the digest of all shards. Repeated, with the same number for the check, until the
    /// reply is `Done`.
    Ask(u64, DigestShard),
    Pending,
    /// `None` if the member lags, has compacted the revision or cannot read a page.
    Done(Option<Digest>),
}

/// A key, and the revision at which it was put.
pub type VersionName = (Bytes, Revision);

/// For each version asked for, its value if the member has a sound and settled one.
pub type Values = Vec<Option<Bytes>>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RepairMessage {
    Ask(Vec<VersionName>),
    Reply(Values),
}
