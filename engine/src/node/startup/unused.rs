//! Reads back a store that was restored and has logged no entry since, so that it can be restored
//! again with another shard count. That restore needs the memory for an index, so none is loaded
//! here: each pass over the index files picks the next versions in revision order.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::BootError;
use super::cluster::Cluster;
use super::restore::{RestoreEnd, RestorePut, RestoreRecord};
use crate::auth::Accounts;
use crate::env::Disk;
use crate::format::manifest::Manifest;
use crate::format::superblock::{self, Superblock};
use crate::group::codec;
use crate::group::types::Members;
use crate::ids::{LeaseId, Revision, ShardId};
use crate::limits::PAGE_READS_MAX;
use crate::mvcc::Version;
use crate::mvcc::checkpoint::{self, IndexReader};
use crate::mvcc::pages::{Access, Fetch, PageOptions, Pages, Reading, Referenced};
use crate::node::cores::context::state::NodeState;
use crate::node::options::WAL_DIR;
use crate::wal;

/// About what a picked version takes beside its key.
const PICKED_BYTES: usize = 256;

/// A restore sealed at most this much at once, so a batch this large reads few pages twice.
const BATCH_BYTES_MAX: usize = 64 << 20;

pub struct UnusedStore {
    pub superblock: Superblock,
    pub members: Members,
    pub end: RestoreEnd,
    disk: Disk,
    manifest: Manifest,
    /// Opened by the first pass.
    pages: Vec<Pages>,
    /// The versions that come next, each with its shard and key.
    picked: BTreeMap<Revision, (usize, Bytes, Version)>,
    /// The revision of the last record that was returned or skipped.
    last: Revision,
}

impl UnusedStore {
    /// Returns `None` if the disk has no such store. Changes nothing on it.
    ///
    /// # Errors
    /// The data is damaged or unreadable.
    pub async fn open(disk: Disk) -> Result<Option<Self>, BootError> {
        let Some(superblock) = superblock::load(&disk).await? else {
            return Ok(None);
        };
        let identity = superblock.identity();
        let is_restored = |it: &Manifest| {
            it.groups
                .iter()
                .all(|group| group.last.is_some_and(|last| last.term == 0))
        };
        let manifest = checkpoint::load_manifest(&disk, identity)
            .await?
            .filter(is_restored);
        let Some((members, manifest)) = Cluster::kept(manifest.as_ref()).zip(manifest) else {
            return Ok(None);
        };
        let lanes = wal::recover_keeping(&disk, WAL_DIR, identity, &mut |_, _| 0).await?;
        let heads = || lanes.iter().flat_map(|it| &it.frames).map(|it| &it.head);
        if heads().any(|head| codec::is_entry(head.kind)) {
            return Ok(None);
        }
        let state = NodeState::decode(&manifest.meta, 1)?;
        let granted = |id: LeaseId| Some((id.0, state.leases.remaining(id, 0)?.granted_s));
        let end = RestoreEnd {
            revision: manifest.settled,
            compacted: state.compacted,
            term: heads().map(|head| head.term).fold(0, u64::max),
            leases: state
                .leases
                .list()
                .into_iter()
                .filter_map(granted)
                .collect(),
            alarms: state.alarms.iter().copied().collect(),
            accounts: Accounts::clone(&state.accounts),
        };
        Ok(Some(Self {
            superblock,
            members,
            end,
            disk,
            manifest,
            pages: Vec::new(),
            picked: BTreeMap::new(),
            last: Revision::default(),
        }))
    }

    /// Goes on with the revision after this one.
    pub fn seek_after(&mut self, revision: i64) {
        self.picked.clear();
        self.last = Revision::new(revision, i64::MAX);
    }

    /// The next records, and none at the end. Uses about `room` bytes for keys, and as many for
    /// values.
    ///
    /// # Errors
    /// The data is damaged or unreadable.
    pub async fn read(&mut self, room: usize) -> Result<Vec<RestoreRecord>, BootError> {
        if self.picked.is_empty() {
            self.pick(room).await?;
        }
        let mut fetches = Vec::from_iter(self.pages.iter().map(|_| Fetch::default()));
        let (mut records, mut bytes) = (Vec::new(), 0);
        while bytes <= room.min(BATCH_BYTES_MAX)
            && let Some((revision, (shard, key, version))) = self.picked.pop_first()
        {
            bytes += PICKED_BYTES + version.value_len();
            if let Some(slot) = version.slot().filter(|slot| slot.len > 0) {
                fetches[shard].add(slot, records.len());
            }
            let put = (!version.is_delete()).then(|| RestorePut {
                create_revision: version.create_revision,
                version: version.version,
                lease: version.lease,
                value: Bytes::new(),
            });
            records.push(RestoreRecord { revision, key, put });
            self.last = revision;
        }
        let how = Reading {
            list: None,
            access: Access::Once,
            depth: PAGE_READS_MAX,
            held: None,
        };
        for (fetch, pages) in fetches.into_iter().zip(&self.pages) {
            let take = |at: usize, value: &[u8]| {
                let put = records[at].put.as_mut().expect("only a put has a slot");
                put.value = Bytes::copy_from_slice(value);
            };
            if !fetch.run(pages, how, take).await?.is_empty() {
                return Err(BootError::Broken(
                    "a referenced page file is missing".to_owned(),
                ));
            }
        }
        Ok(records)
    }

    /// Finds the earliest versions after the last one that fit in `room` bytes.
    async fn pick(&mut self, room: usize) -> Result<(), BootError> {
        let identity = self.superblock.identity();
        let (mut bytes, mut left_out) = (0, Revision::new(i64::MAX, 0));
        for (shard, image) in self.manifest.shards.iter().enumerate() {
            let (id, mut referenced) = (ShardId(shard as u16), Referenced::default());
            let mut reader = IndexReader::open(&self.disk, identity, id, image).await?;
            while let Some((key, versions)) = reader.next().await? {
                for version in versions.iter().map(|it| it.unpack().into_owned()) {
                    version.slot().inspect(|slot| referenced.add(slot));
                    if self.last < version.revision && version.revision < left_out {
                        bytes += PICKED_BYTES + key.len();
                        let key = Bytes::copy_from_slice(key);
                        self.picked.insert(version.revision, (shard, key, version));
                    }
                    while bytes > room
                        && self.picked.len() > 1
                        && let Some((revision, (_, key, _))) = self.picked.pop_last()
                    {
                        (bytes, left_out) = (bytes - PICKED_BYTES - key.len(), revision);
                    }
                }
            }
            if self.pages.len() == shard {
                let mut options = PageOptions::new(id, identity);
                (options.cache_bytes, options.handles_max) = (0, 2);
                let pages =
                    Pages::open(self.disk.clone(), options, image.next_file, reader.files())
                        .await?;
                pages.set_referenced(referenced);
                self.pages.push(pages);
            }
        }
        Ok(())
    }
}
