//! What is sound of the superblock, the witness, the manifest and the index files.

use bytes::Bytes;

use super::page_files;
use crate::env::Disk;
use crate::format::document;
use crate::format::fault::{Fault, IoContext};
use crate::format::identity::Identity;
use crate::format::manifest::{Manifest, ShardImage};
use crate::format::superblock::{self, Superblock};
use crate::format::witness::Witness;
use crate::ids::ShardId;
use crate::limits::SHARDS_MAX;
use crate::mvcc::checkpoint::{self, manifest_path};
use crate::mvcc::pages;
use crate::node::options::WAL_DIR;
use crate::wal;

pub(super) struct Checkpoint {
    pub identity: Identity,
    pub manifest: Option<Manifest>,
    pub witness: Option<Witness>,
    /// For each shard, the sound sections at the start of its index file. There may be none.
    pub indexes: Vec<ShardImage>,
    /// One line for each file that is damaged or missing.
    pub damage: Vec<String>,
}

impl Checkpoint {
    /// Returns `None` if no file names the member.
    pub async fn read(disk: &Disk) -> Result<Option<Self>, Fault> {
        let mut damage = Vec::new();
        let superblock = decode(disk, superblock::NAME, Superblock::decode, &mut damage).await?;
        let path = manifest_path();
        let mut manifest = decode(disk, &path, Manifest::decode, &mut damage).await?;
        let mut identity = superblock.as_ref().map(Superblock::identity);
        identity = identity.or(manifest.as_ref().map(Manifest::identity));
        if identity.is_none() {
            identity = wal::owner(disk, WAL_DIR).await;
        }
        let mut shards = superblock.as_ref().map(|it| it.shards);
        shards = shards.or(manifest.as_ref().map(|it| it.shards.len() as u16));
        let shards = match shards {
            Some(shards) => shards,
            None => count_shards(disk).await?,
        };
        if identity.is_none() {
            identity = page_files::owner(disk, shards).await;
        }
        let Some(identity) = identity else {
            return Ok(None);
        };
        if let Some(Err(foreign)) = manifest
            .as_ref()
            .map(|it| it.identity().check(&identity, &path))
        {
            damage.push(foreign.to_string());
            manifest = None;
        }
        // Without a superblock, a witness counts if it is there.
        let has_witness = superblock.as_ref().map(|it| it.has_witness);
        let witness = match Witness::load(disk, identity).await {
            _ if has_witness == Some(false) => None,
            Ok(witness) => Some(witness),
            Err(fault) if fault.is_damage() => {
                damage.extend(has_witness.map(|_| fault.to_string()));
                None
            }
            Err(fault) => return Err(fault),
        };
        let had_checkpoint = witness.as_ref().is_some_and(|it| it.checkpoint.is_some());
        let mut found = Self {
            identity,
            manifest,
            witness,
            indexes: Vec::new(),
            damage,
        };
        for shard in (0..shards).map(ShardId) {
            found.read_index(disk, shard).await?;
        }
        if superblock.is_none() {
            found.note_missing(superblock::NAME);
        }
        if had_checkpoint || checkpoint::any_file(disk).await?.is_some() {
            found.expect_manifest();
        }
        Ok(Some(found))
    }

    /// Lists the manifest as missing if it is. Call it on any sign that there was a checkpoint.
    pub fn expect_manifest(&mut self) {
        if self.manifest.is_none() {
            self.note_missing(&manifest_path());
        }
    }

    /// The newest revision that the manifest or an index has, or 1.
    pub fn revision(&self) -> i64 {
        let sections = self.indexes.iter().flat_map(|it| &it.sections);
        let settled = self.manifest.iter().map(|it| it.settled);
        settled
            .chain(sections.map(|it| it.settled))
            .fold(1, i64::max)
    }

    /// The manifest, if all its index files are sound.
    pub fn whole_manifest(&self) -> Option<&Manifest> {
        self.manifest.as_ref().filter(|it| {
            let sections = |of: &[ShardImage]| Vec::from_iter(of.iter().map(last_checksum));
            sections(&it.shards) == sections(&self.indexes)
        })
    }

    async fn read_index(&mut self, disk: &Disk, shard: ShardId) -> Result<(), Fault> {
        let named = self.manifest.as_ref();
        let named = named.and_then(|it| it.shards.get(usize::from(shard.0)));
        if let Some(image) = named.filter(|it| !it.sections.is_empty()) {
            match checkpoint::verify(disk, self.identity, shard, image, async |_| ()).await {
                Ok(()) => {
                    self.indexes.push(image.clone());
                    return Ok(());
                }
                Err(checkpoint::CheckpointError::Fault(fault)) if !fault.is_damage() => {
                    return Err(fault);
                }
                Err(error) => self.damage.push(error.to_string()),
            }
        }
        let found = checkpoint::find_sections(disk, self.identity, shard).await?;
        self.indexes.push(found);
        Ok(())
    }

    fn note_missing(&mut self, path: &str) {
        if !self.damage.iter().any(|it| it.starts_with(path)) {
            self.damage.push(format!("{path}: the file is missing"));
        }
    }
}

/// The checksum of the last section, which covers its generation and revision too.
fn last_checksum(image: &ShardImage) -> Option<u32> {
    image.sections.last().map(|it| it.checksum)
}

/// Reads a document. Returns `None` if it is missing, or damaged, which is added to `damage`.
async fn decode<T>(
    disk: &Disk,
    path: &str,
    decode: fn(&str, &[u8]) -> Result<T, Fault>,
    damage: &mut Vec<String>,
) -> Result<Option<T>, Fault> {
    let repadded = |image: Bytes| match decode(path, &image) {
        Err(fault) if fault.is_damage() => {
            // Most of a small document is padding, which a cut loses first.
            let whole = decode(path, &document::with_padding(&image)).ok();
            (whole, Some(fault))
        }
        Err(fault) => (None, Some(fault)),
        Ok(whole) => (Some(whole), None),
    };
    let (found, fault) = match document::read(disk, path).await {
        Ok(image) => image.map_or((None, None), repadded),
        Err(fault) => (None, Some(fault)),
    };
    match fault {
        Some(fault) if !fault.is_damage() => return Err(fault),
        fault => damage.extend(fault.map(|it| it.to_string())),
    }
    Ok(found)
}

/// The number of shards by their directories. All may have one, if none is left.
async fn count_shards(disk: &Disk) -> Result<u16, Fault> {
    let names = disk.list(pages::DIR).await.io_context("list", pages::DIR)?;
    let shards = names.iter().filter_map(|name| name.parse::<u16>().ok());
    let last = shards.filter(|shard| *shard < SHARDS_MAX).max();
    Ok(last.map_or(SHARDS_MAX, |last| last + 1))
}
