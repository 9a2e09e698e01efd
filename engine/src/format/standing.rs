//! What a member says of itself on each new connection, and again when that changes (protocol.md,
//! rule 14). On the wire it is an rkyv archive.

use rkyv::util::AlignedVec;
use rkyv::{Archive, Deserialize, Serialize, rancor};

use super::runs::{RUNS_MAX, Runs};
use super::timeline::{EPOCHS_MAX, Timeline};
use crate::limits::SHARDS_MAX;

/// A longer standing is malformed. Comparing two timelines takes the product of their lengths.
const BYTES_MAX: usize = 1024 + 16 * RUNS_MAX + 24 * EPOCHS_MAX + 16 * SHARDS_MAX as usize;

#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// A random number that tells the sender's process from any other.
    pub process: u64,
    /// The mark of the cluster's founding, if the sender knows that to be committed; otherwise 0.
    pub lineage: u64,
    /// The sender votes. A member that is joining does not, and so need not have any data.
    pub is_whole: bool,
    /// How far each log reached when the process became whole. Log 0's includes later commits.
    pub reaches: Vec<Reach>,
    /// The runs that the sender's witness has durably, if it has a witness.
    pub runs: Option<Runs>,
    pub timeline: Timeline,
}

/// A log's term and length. Once a member has acknowledged an entry, its log reaches no less far
/// than that entry's term and index.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reach {
    pub term: u64,
    pub len: u64,
}

impl Standing {
    pub fn encode(&self) -> AlignedVec {
        rkyv::to_bytes::<rancor::Error>(self).expect("writing to memory does not fail")
    }

    /// Returns `None` if `bytes` are malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut aligned = AlignedVec::<16>::new();
        aligned.extend_from_slice(Some(bytes).filter(|it| it.len() <= BYTES_MAX)?);
        rkyv::from_bytes::<Self, rancor::Error>(&aligned).ok()
    }
}
