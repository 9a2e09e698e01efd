//! On-disk format of a checkpoint's manifest: a [`super::document`] with magic `STOAMNFT`.
//!
//! Version 3 lists the sections of each index file. Version 2 knows only one, of version 1, and is
//! only read. Version 1 did not record the end of each lane.

use std::ops::Range;

use rkyv::util::AlignedVec;
use rkyv::with::Skip;
use rkyv::{Archive, Deserialize, Serialize, rancor};

use super::checkpoint::IndexHead;
use super::document::{self, Kind};
use super::fault::Fault;
use super::identity::Identity;
use crate::ids::{ShardId, StoreId};

pub const MANIFEST: Kind = Kind {
    magic: *b"STOAMNFT",
    version: 3,
};
const MANIFEST_2: Kind = Kind {
    version: 2,
    ..MANIFEST
};

/// Describes one checkpoint of all shards and groups (protocol.md, rule 10).
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Manifest<Shard = ShardImage> {
    pub cluster: u64,
    pub member: u64,
    /// The checkpoint's number. Starts at 1 and only increases.
    pub generation: u64,
    /// The checkpoint's settled revision. Replay skips effects at or below it.
    pub settled: i64,
    pub epoch: u64,
    /// The compacted revision, or 0.
    pub compacted: i64,
    /// Indexed by shard number.
    pub shards: Vec<Shard>,
    /// Indexed by group number.
    pub groups: Vec<GroupImage>,
    /// The end of each lane in use, sorted by lane. On recovery a lane must reach at least this
    /// far.
    pub lanes: Vec<LogEnd>,
    /// Leases, alarms and the remaining replicated state, serialized by their own modules.
    pub meta: Vec<u8>,
    /// Stored in the document's header, where the previous release ignores it.
    #[rkyv(with = Skip)]
    pub store: StoreId,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardImage {
    /// The whole index of one checkpoint, and the deltas of all later ones.
    pub sections: Vec<Section>,
    /// Number of the next page file to create. The index references only lower numbers.
    pub next_file: u32,
}

/// What one checkpoint has written to an index file.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Section {
    /// These three repeat its header.
    pub version: u16,
    pub generation: u64,
    pub settled: i64,
    pub bytes: u64,
    /// Checksum of its footer chunk, which covers all earlier chunks.
    pub checksum: u32,
    /// The number of key versions in it. A manifest of version 2 does not tell.
    pub versions: u64,
}

#[derive(Archive, Serialize, Deserialize)]
struct ShardImage2 {
    index_bytes: u64,
    index_checksum: u32,
    next_file: u32,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupImage {
    /// The last entry of the longest log prefix that has nothing above the settled revision.
    pub last: Option<LogPosition>,
    /// The membership at that position, serialized by the group.
    pub membership: Vec<u8>,
}

/// The end of a lane at the time of a checkpoint. Within a lane, later ends compare greater.
#[derive(
    Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord,
)]
pub struct LogEnd {
    /// LSN of the last durable frame, or 0 if there was none.
    pub lsn: u64,
    /// Number of the segment that held this frame.
    pub segment: u64,
    pub lane: u16,
}

/// Identifies an entry in a group's log.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogPosition {
    pub term: u64,
    pub node: u64,
    pub index: u64,
}

impl ShardImage {
    /// The generation after which the index file is named.
    pub fn file_generation(&self) -> u64 {
        self.sections.first().map_or(0, |first| first.generation)
    }

    /// The length of the index file. What follows is left from an interrupted checkpoint.
    pub fn index_bytes(&self) -> u64 {
        self.sections.iter().map(|section| section.bytes).sum()
    }

    /// The sections, each with its place in the file.
    pub fn placed_sections(&self) -> impl Iterator<Item = (Range<u64>, &Section)> {
        self.sections.iter().scan(0, |end, section| {
            *end += section.bytes;
            Some((*end - section.bytes..*end, section))
        })
    }
}

impl Section {
    pub fn head(&self, identity: Identity, shard: ShardId) -> IndexHead {
        IndexHead {
            version: self.version,
            identity,
            shard,
            generation: self.generation,
            settled: self.settled,
        }
    }
}

impl<S> Manifest<S> {
    fn with_shards<T>(&self, convert: impl Fn(&S) -> T) -> Manifest<T> {
        Manifest {
            cluster: self.cluster,
            member: self.member,
            generation: self.generation,
            settled: self.settled,
            epoch: self.epoch,
            compacted: self.compacted,
            shards: self.shards.iter().map(convert).collect(),
            groups: self.groups.clone(),
            lanes: self.lanes.clone(),
            meta: self.meta.clone(),
            store: self.store,
        }
    }
}

impl Manifest {
    pub fn identity(&self) -> Identity {
        Identity::new(self.cluster, self.member).with_store(self.store)
    }

    pub fn encode(&self) -> Vec<u8> {
        MANIFEST.encode_for(self.store, &self.to_payload())
    }

    pub fn decode(path: &str, image: &[u8]) -> Result<Self, Fault> {
        match MANIFEST.decode(path, image) {
            Err(Fault::Older { .. }) => {
                Self::from_version_2(path, &MANIFEST_2.decode(path, image)?)
            }
            payload => {
                let manifest = Self::from_payload(path, &payload?)?;
                let store = document::store_of(image);
                Ok(Self { store, ..manifest })
            }
        }
    }

    pub(crate) fn to_payload(&self) -> AlignedVec {
        rkyv::to_bytes::<rancor::Error>(self).expect("writing to memory does not fail")
    }

    pub(crate) fn from_payload(path: &str, payload: &AlignedVec) -> Result<Self, Fault> {
        rkyv::from_bytes(payload).map_err(|error| malformed(path, &error))
    }

    pub(crate) fn from_version_2(path: &str, payload: &AlignedVec) -> Result<Self, Fault> {
        let old: Manifest<ShardImage2> =
            rkyv::from_bytes(payload).map_err(|error| malformed(path, &error))?;
        Ok(old.with_shards(|shard| ShardImage {
            sections: vec![Section {
                version: 1,
                generation: old.generation,
                settled: old.settled,
                bytes: shard.index_bytes,
                checksum: shard.index_checksum,
                versions: 0,
            }],
            next_file: shard.next_file,
        }))
    }
}

fn malformed(path: &str, error: &rancor::Error) -> Fault {
    Fault::corrupt(path, document::HEAD_BYTES as u64, error.to_string())
}
