//! How far the copy of a checkpoint has come. A supervisor may kill a member that is not ready in
//! time, so a copy that began anew at each start might never end.

use std::collections::BTreeMap;

use rkyv::{Archive, Deserialize, Serialize, rancor};

use crate::format::document::Kind;

const KIND: Kind = Kind {
    magic: *b"STOAFTCH",
    version: 1,
};

/// Page files are append-only for the life of the sending process, so this holds for all of that
/// process's checkpoints.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default)]
pub(crate) struct Fetched {
    /// The sending member and process.
    pub member: u64,
    pub run: u64,
    /// The durable bytes of each page file, by path.
    pub files: BTreeMap<String, u64>,
}

impl Fetched {
    pub fn encode(&self) -> Vec<u8> {
        KIND.encode(&rkyv::to_bytes::<rancor::Error>(self).expect("it is plain data"))
    }

    pub fn decode(image: &[u8]) -> Option<Self> {
        rkyv::from_bytes::<Self, rancor::Error>(&KIND.decode("", image).ok()?).ok()
    }
}
