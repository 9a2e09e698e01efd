//! Newtypes for every id, so that a shard number cannot be passed for a core number.

use std::fmt;

macro_rules! id {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub $inner);

        /// The bare number, so that a list of ids can go into the log.
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.0, f)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    };
}

id!(
    /// One executor thread of this node, numbered from 0.
    CoreId(u16)
);
id!(
    /// A part of the keyspace; the number of shards is fixed when the cluster is created.
    ShardId(u16)
);
id!(
    /// The Raft group that replicates the shard of the same number. Group 0 also carries changes
    /// that have no revision.
    GroupId(u16)
);
id!(
    /// A sequence of WAL segments with one writer.
    LaneId(u16)
);
id!(
    /// A period in which one node leads all groups. Later epochs compare greater.
    Epoch(u64)
);
id!(
    /// A random number that tells a member's store from its earlier ones, and from those of other
    /// clusters with the same IDs. 0 stands for a file that names no store.
    StoreId(u32)
);
id!(
    /// A member of the cluster, as etcd's member id.
    MemberId(u64)
);
id!(
    /// A cluster, as etcd's cluster id.
    ClusterId(u64)
);
id!(
    /// A lease, positive.
    LeaseId(i64)
);

/// Tells one sending of a forwarded write from all others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteId {
    /// Names the process and the core that sent it.
    pub sender: u64,
    /// Rises with each write of that sender.
    pub number: std::num::NonZeroU64,
    /// Set by a leader that sends no response, because the revision tells the sender all.
    pub is_unanswered: bool,
}

impl WriteId {
    pub fn new(sender: u64, number: std::num::NonZeroU64) -> Self {
        Self {
            sender,
            number,
            is_unanswered: false,
        }
    }
}

impl Epoch {
    /// The epoch of a term. The offset keeps it above early versions' epochs, which were log
    /// indexes.
    pub fn of_term(term: u64) -> Self {
        Self(term + (1 << 48))
    }
}

/// openraft's suite for log stores needs it.
#[cfg(feature = "testing")]
impl From<u64> for MemberId {
    fn from(id: u64) -> Self {
        Self(id)
    }
}

/// As etcd prints a member's id.
impl fmt::LowerHex for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::LowerHex::fmt(&self.0, f)
    }
}

impl ShardId {
    pub fn group(self) -> GroupId {
        GroupId(self.0)
    }
}

/// A change's position in the global order: the transaction's revision and the position within the
/// transaction. etcd calls them main and sub.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision {
    /// The transaction's revision; the store starts at 1, the first write is 2.
    pub main: i64,
    /// The change's number inside its transaction, from 0.
    pub sub: i64,
}

impl Revision {
    pub const fn new(main: i64, sub: i64) -> Self {
        Self { main, sub }
    }
}

/// A set of shards, with one bit for each. Beyond 64 shards several share a bit, so that the set
/// may hold more than were added.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardMask(pub u64);

impl ShardMask {
    pub const ALL: Self = Self(u64::MAX);

    pub fn of(shard: ShardId) -> Self {
        Self(1 << (shard.0 % 64))
    }

    pub fn has(self, shard: ShardId) -> bool {
        self.0 & Self::of(shard).0 != 0
    }

    /// Its members in a cluster of `shards`, ascending.
    pub fn among(self, shards: u16) -> impl Iterator<Item = ShardId> {
        (0..shards)
            .map(ShardId)
            .filter(move |shard| self.has(*shard))
    }
}

/// The union.
impl FromIterator<Self> for ShardMask {
    fn from_iter<I: IntoIterator<Item = Self>>(masks: I) -> Self {
        Self(masks.into_iter().fold(0, |all, mask| all | mask.0))
    }
}
