//! What the cores of a leader share to run writes side by side (protocol.md, rules 2 and 3).

use bytes::Bytes;

use crate::format::effects::Change;
use crate::ids::{ShardId, WriteId};
use crate::lease::Holders;
use crate::node::cores::shared::multicast::Multicast;
use crate::node::cores::shared::rounds::Rounds;
use crate::request::footprint::Footprint;

#[derive(Debug)]
pub struct SharedWrites {
    /// Numbered by their write. Their order is the same on all cores, which rules out a deadlock.
    pub(crate) claims: Multicast<Footprint>,
    /// Numbered by their revision, which is taken as they are sent. So a shard that takes a later
    /// one finds them here, and stages them first.
    pub(crate) parts: Multicast<SentPart>,
    pub(crate) leases: Holders,
    pub(crate) rounds: Rounds,
}

/// Part `part` of the `parts` of a revision, on its way to its shard.
#[derive(Debug)]
pub(crate) struct SentPart {
    pub shard: ShardId,
    pub part: u32,
    pub parts: u32,
    pub changes: Vec<Change>,
    /// In the place of `changes`.
    pub entries: DeletedEntries,
    /// Only in the first part.
    pub write_id: Option<WriteId>,
}

impl SentPart {
    /// The keys that it creates.
    pub fn created(&self) -> impl Iterator<Item = &Bytes> {
        let creates = |change: &&Change| change.put.as_ref().is_some_and(|put| put.version == 1);
        self.changes
            .iter()
            .filter(creates)
            .map(|change| &change.key)
    }
}

/// Deletes without copies of their keys: the id of each entry, and its sub-revision.
pub(crate) type DeletedEntries = Vec<(u32, u32)>;

impl SharedWrites {
    pub(crate) fn new(cores: u16) -> Self {
        Self {
            claims: Multicast::new(cores),
            parts: Multicast::new(cores),
            leases: Holders::default(),
            rounds: Rounds::default(),
        }
    }
}
