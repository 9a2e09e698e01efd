//! What a member tells the others about the etcd data that it imports, or has imported. See
//! `import::agreement`.

use std::path::Path;

use serde::{Deserialize, Serialize};

/// The page on the peer port that has the offer, as JSON.
pub const PATH: &str = "/import";

/// Keeps the offer in the data directory, for members that start later.
pub const FILE: &str = "member/stoa.origin";

/// An entry of etcd's Raft log. Of two logs, that with the greater last one is more up to date.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    pub term: u64,
    pub index: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stance {
    /// The member still takes entries from a log that is more up to date.
    #[default]
    Open,
    /// It lacks entries, or cannot apply them.
    Stuck,
    /// It imports exactly this log, unless a majority pledges another.
    Pledged,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The IDs under etcd.
    pub cluster: u64,
    pub member: u64,
    pub last: Position,
    pub stance: Stance,
    /// The shard count that the member would like, and whether it insists.
    pub shards: u16,
    pub is_shards_fixed: bool,
}

impl Offer {
    /// The offer with which the store in the data directory `dir` was imported.
    pub fn kept(dir: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(dir.join(FILE)).ok()?).ok()
    }
}
