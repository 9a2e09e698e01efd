//! The witness: a store's record of how far its other files had durably reached, and of what it
//! knows about its peers (formats.md, "Witness"). No file is the only witness of its own end.
//!
//! The file has two slots of equal size. Each holds a [document] with magic
//! `STOAWTNS`, and the one with the higher sequence number counts. The slots are overwritten in
//! turn, so a torn write leaves the one before, and a full disk has room for the next.
//!
//! The witness is created before the superblock asks for it, and in a downgrade removed after the
//! superblock has ceased to ask. The store's ID lies where format 4 reads nothing, so the ID stays.

use rkyv::{Archive, Deserialize, Serialize, rancor};

use super::document::{self, Kind};
use super::fault::{Fault, IoContext};
use super::identity::Identity;
use super::manifest::{LogEnd, LogPosition};
use super::runs::{RUNS_MAX, Runs, Sighting};
use super::timeline::{EPOCHS_MAX, Timeline};
use crate::env::{DirectBuf, Disk, OpenMode};
use crate::limits::BLOCK_BYTES;

/// The name of the file, at the root of the store.
pub const NAME: &str = "WITNESS";
const TEMP: &str = "WITNESS.new";

const KIND: Kind = Kind {
    magic: *b"STOAWTNS",
    version: 1,
};

/// The peers that a witness remembers.
pub const PEERS_MAX: usize = 32;

/// The characters of `--wal-dir` that a witness keeps.
const PATH_CHARS_MAX: usize = 200;

#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Witness {
    /// Counts the writes, and so names the slot.
    pub sequence: u64,
    /// The `--wal-dir` of the last start, as [`path_of`] shortens it.
    pub wal_dir: Option<String>,
    /// The end of each lane that the store needs.
    pub lanes: Vec<LogEnd>,
    /// The revision of the checkpoint, if there is one.
    pub checkpoint: Option<i64>,
    /// For each group, the last entry that is both committed and in this store's log.
    pub committed: Vec<Option<LogPosition>>,
    /// A salvage needs this if the users are lost.
    pub has_authentication: bool,
    /// `None` while the member is joining its cluster.
    pub runs: Option<Runs>,
    pub timeline: Timeline,
    pub peers: Vec<KnownPeer>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct KnownPeer {
    pub member: u64,
    pub seen: Sighting,
}

/// How a witness records the directory `path`.
pub fn path_of(path: &str) -> String {
    path.chars().take(PATH_CHARS_MAX).collect()
}

impl Witness {
    /// Reads the newer of the sound slots.
    ///
    /// # Errors
    /// The file is missing, unreadable or another store's, or neither slot is sound.
    pub async fn load(disk: &Disk, owner: Identity) -> Result<Self, Fault> {
        let image = document::read(disk, NAME).await?;
        let image = image.ok_or_else(|| Fault::corrupt(NAME, 0, "the file is missing"))?;
        let (first, second) = image.split_at(image.len() / 2);
        let witness = match [first, second].map(|slot| Self::decode(slot, owner)) {
            [Ok(first), Ok(second)] => std::cmp::max_by_key(first, second, |it| it.sequence),
            [Ok(witness), Err(_)] | [Err(_), Ok(witness)] => witness,
            [Err(fault), Err(_)] => return Err(fault),
        };
        match image.len() == 2 * witness.slot_bytes() {
            true => Ok(witness),
            false => Err(Fault::corrupt(
                NAME,
                image.len() as u64,
                "file size mismatch",
            )),
        }
    }

    /// Atomically writes a new file, with this witness in both slots.
    ///
    /// # Errors
    /// The disk is full or failed.
    pub async fn create(&self, disk: &Disk, owner: Identity) -> Result<(), Fault> {
        let mut slot = self.encode(owner);
        slot.resize(self.slot_bytes(), 0);
        document::remove_leftover(disk, "", TEMP).await?;
        document::replace(disk, "", NAME, TEMP, &slot.repeat(2)).await
    }

    /// Durably overwrites this witness's slot. The other slot must be durable.
    ///
    /// # Errors
    /// The file is missing, or the disk is full or failed.
    pub async fn overwrite(&self, disk: &Disk, owner: Identity) -> Result<(), Fault> {
        let opened = disk.open(NAME, OpenMode::WRITE).await;
        let file = opened.io_context("open", NAME)?;
        let image = DirectBuf::concat(&[self.encode(owner).into()]);
        let offset = self.sequence % 2 * self.slot_bytes() as u64;
        file.write(offset, image).await.io_context("write", NAME)?;
        file.sync().await.io_context("sync", NAME)
    }

    /// Room for the longest witness of a store with this one's shards.
    fn slot_bytes(&self) -> usize {
        let lists = 16 * RUNS_MAX + 24 * EPOCHS_MAX + 40 * PEERS_MAX + 56 * self.committed.len();
        (512 + 4 * PATH_CHARS_MAX + lists).next_multiple_of(BLOCK_BYTES)
    }

    fn encode(&self, owner: Identity) -> Vec<u8> {
        let payload = rkyv::to_bytes::<rancor::Error>(self);
        let image = KIND.encode_for(
            owner.store,
            &payload.expect("writing to memory does not fail"),
        );
        assert!(image.len() <= self.slot_bytes(), "a witness fits its slot");
        image
    }

    fn decode(slot: &[u8], owner: Identity) -> Result<Self, Fault> {
        let image = document::within(slot);
        let payload = KIND.decode(NAME, image)?;
        owner
            .with_store(document::store_of(image))
            .check(&owner, NAME)?;
        let witness = rkyv::from_bytes::<Self, rancor::Error>(&payload);
        witness.map_err(|error| Fault::corrupt(NAME, 0, error.to_string()))
    }
}

/// Makes the file durable. After a kill, its last write may be only in a volatile cache.
///
/// # Errors
/// The file is missing, or the disk failed.
pub async fn sync(disk: &Disk) -> Result<(), Fault> {
    let opened = disk.open(NAME, OpenMode::WRITE).await;
    let file = opened.io_context("open", NAME)?;
    file.sync().await.io_context("sync", NAME)
}

/// Removes the file, which the superblock must not ask for.
///
/// # Errors
/// The disk failed.
pub async fn remove(disk: &Disk) -> Result<(), Fault> {
    document::remove_leftover(disk, "", NAME).await
}

#[cfg(test)]
mod tests;
