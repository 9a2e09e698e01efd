//! The superblock identifies a data directory. It is the first file read at startup, and its
//! version keeps older builds out.
//!
//! It is a document (see [`super::document`]) with magic `STOASUPR`. The subdirectories are made
//! durable first, so they all exist if the superblock does.

use std::collections::BTreeSet;

use rkyv::rancor;
use rkyv::with::Skip;
use rkyv::{Archive, Deserialize, Serialize};

use super::document::{self, Kind};
use super::fault::{Fault, IoContext};
use super::identity::Identity;
use crate::env::Disk;
use crate::ids::StoreId;
use crate::limits::SHARDS_MAX;

/// Name of the file, at the root of the data directory.
pub const NAME: &str = "SUPERBLOCK";
pub const KIND: Kind = Kind {
    magic: *b"STOASUPR",
    version: 3,
};

/// The same payload, for a store without a [witness](super::witness). The previous release opens
/// such a store, and would not keep a witness up to date.
const UNWITNESSED_KIND: Kind = Kind { version: 2, ..KIND };

/// The same payload, in formats 1 and 2.
const FORMER_KIND: Kind = Kind { version: 1, ..KIND };

/// Its name while it is being written.
pub const TEMP: &str = "SUPERBLOCK.new";

/// A data directory's owner, and the parameters that are fixed for its lifetime.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Superblock {
    pub cluster: u64,
    pub member: u64,
    /// Number of shards, from 1 to [`SHARDS_MAX`].
    pub shards: u16,
    /// Name of the hash function that maps keys to shards.
    pub shard_hash: String,
    pub shard_hash_version: u16,
    /// Version of the server that made the directory.
    pub created_by: String,
    /// Stored in the document's header, where the previous release ignores it.
    #[rkyv(with = Skip)]
    pub store: StoreId,
    /// Whether the store must have a witness. Stored as the document's version.
    #[rkyv(with = Skip)]
    pub has_witness: bool,
}

impl Superblock {
    /// The owner that all other files must name.
    pub fn identity(&self) -> Identity {
        Identity::new(self.cluster, self.member).with_store(self.store)
    }

    pub fn encode(&self) -> Vec<u8> {
        let payload =
            rkyv::to_bytes::<rancor::Error>(self).expect("writing to memory does not fail");
        let kind = if self.has_witness {
            KIND
        } else {
            UNWITNESSED_KIND
        };
        kind.encode_for(self.store, &payload)
    }

    pub fn decode(path: &str, image: &[u8]) -> Result<Self, Fault> {
        let (payload, has_witness) = match KIND.decode(path, image) {
            Err(Fault::Older { found: 2, .. }) => (UNWITNESSED_KIND.decode(path, image)?, false),
            Err(Fault::Older { .. }) => (FORMER_KIND.decode(path, image)?, false),
            decoded => (decoded?, true),
        };
        let bad = |what: String| Fault::corrupt(path, document::HEAD_BYTES as u64, what);
        let block = rkyv::from_bytes::<Self, rancor::Error>(&payload)
            .map_err(|error| bad(error.to_string()))?;
        if block.shards == 0 || block.shards > SHARDS_MAX {
            return Err(bad(format!("{} shards", block.shards)));
        }
        Ok(Self {
            store: document::store_of(image),
            has_witness,
            ..block
        })
    }
}

/// Initializes a data directory: durably creates `dirs` and their parents, then the superblock.
///
/// After a crash, the directory is either complete or has no superblock, in which case the call can
/// be repeated.
pub async fn create(disk: &Disk, block: &Superblock, dirs: &[&str]) -> Result<(), Fault> {
    let mut parents = BTreeSet::new();
    for dir in dirs {
        disk.make_dir(dir)
            .await
            .io_context("create the directory", dir)?;
        let mut child = *dir;
        while let Some((parent, _)) = child.rsplit_once('/') {
            parents.insert(parent);
            child = parent;
        }
    }
    // Writing the superblock also syncs the root, but that is too late: the top-level directories
    // must be durable before the superblock can be.
    parents.insert("");
    document::remove_leftover(disk, "", TEMP).await?;
    for parent in parents {
        disk.sync_dir(parent)
            .await
            .io_context("sync the directory", parent)?;
    }
    document::replace(disk, "", NAME, TEMP, &block.encode()).await
}

/// Reads the superblock. Returns `None` if the directory was never fully initialized.
pub async fn load(disk: &Disk) -> Result<Option<Superblock>, Fault> {
    let image = document::read(disk, NAME).await?;
    image
        .map(|image| Superblock::decode(NAME, &image))
        .transpose()
}

/// Atomically replaces the superblock.
pub async fn replace(disk: &Disk, block: &Superblock) -> Result<(), Fault> {
    document::remove_leftover(disk, "", TEMP).await?;
    document::replace(disk, "", NAME, TEMP, &block.encode()).await
}

#[cfg(test)]
mod tests;
