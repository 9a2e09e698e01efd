//! Builds a data directory from snapshot records: each shard's pages and index, a checkpoint, and
//! an empty log that follows it. A node opens the result like any other data directory, and members
//! that lack the data fetch the checkpoint. Used by `stoa snapshot restore` and by migration from
//! etcd.
//!
//! The whole index is held in memory, as in a running node, but at most `PENDING_BYTES` of values
//! are. A marker file, written first and removed last, keeps a node from opening a partial restore.
//! Checkpoints on the way let an interrupted one resume.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::{join, join_all};

use crate::auth::Accounts;
use crate::env::Disk;
use crate::format::checkpoint::{INDEX_VERSION, IndexHead};
use crate::format::effects::Meta;
use crate::format::fault::Fault;
use crate::format::frame::{ALIGN, HEAD_BYTES};
use crate::format::manifest::{GroupImage, LogEnd, LogPosition, Manifest, ShardImage};
use crate::format::superblock::Superblock;
use crate::group::codec::{self, position};
use crate::group::types::{Members, Vote};
use crate::ids::{GroupId, LaneId, LeaseId, MemberId, Revision, ShardId};
use crate::limits::{BLOCK_BYTES, STEP_KEYS};
use crate::mvcc::checkpoint::{self, IndexWriter};
use crate::mvcc::pages::{self, PageOptions, Pages, SealRecord};
use crate::mvcc::{Index, Key, Saver, Value, Version};
use crate::node::cluster::markers::{self, RESTORING};
use crate::node::cores::context::state::NodeState;
use crate::node::cores::shared::alarms;
use crate::node::options::WAL_DIR;
use crate::node::resources::space::check_room_for_pages;
use crate::node::startup::{self, BootError, stored_index};
use crate::request::route::shard_of;
use crate::wal::{Lane, LaneOptions};

/// Maximum bytes of records buffered before sealing, across all shards.
const PENDING_BYTES: usize = 64 << 20;

/// They take at most 1/N of the memory, and a seal copies them up to three times.
const PENDING_PARTS: u64 = 64;

/// Bytes of records buffered for each shard. More would only keep the disk idle for longer.
const SHARD_PENDING_BYTES: usize = 8 << 20;

/// Shards that seal at the same time, so that one builds pages while others wait for the disk.
const SEALS_MAX: usize = 8;

/// Maximum records buffered per shard before sealing.
const PENDING_RECORDS: usize = 16_384;

/// Caps the restored log index so that sums of log lengths cannot overflow.
const INDEX_MAX: i64 = 1 << 48;

/// Caps the restored term so that elections cannot overflow it.
const TERM_MAX: u64 = 1 << 62;

/// Revisions that a restored store must have left: 35 years at a million writes a second.
const REVISIONS_LEFT_MIN: i64 = 1 << 50;

/// One version of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreRecord {
    pub revision: Revision,
    /// The key; not empty.
    pub key: Bytes,
    /// `None` for a delete.
    pub put: Option<RestorePut>,
}

/// The value and metadata of a put.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestorePut {
    /// Revision at which the key was last created.
    pub create_revision: i64,
    /// Number of puts since the key was created, starting at 1.
    pub version: i64,
    /// Lease attached, 0 for none.
    pub lease: i64,
    pub value: Bytes,
}

/// Store state other than the records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreEnd {
    /// The store's revision.
    pub revision: i64,
    /// The compaction revision, -1 for none.
    pub compacted: i64,
    /// The first election is for a later term than this. 0 for none.
    pub term: u64,
    /// Lease ids with their granted TTLs in seconds.
    pub leases: Vec<(i64, i64)>,
    /// Alarms: member and kind.
    pub alarms: Vec<(u64, u8)>,
    /// Users and roles.
    pub accounts: Accounts,
}

/// A restore in progress.
pub struct Restore {
    disk: Disk,
    superblock: Superblock,
    shards: Vec<Part>,
    pending_bytes: usize,
    pending_bytes_max: usize,
    last: Revision,
    /// See [`Restore::with_compaction`].
    compacted: i64,
    members: Members,
    /// That of the last checkpoint.
    generation: u64,
}

/// One shard being restored.
pub(super) struct Part {
    index: Index,
    pages: Pages,
    pending: Vec<RestoreRecord>,
    pending_bytes: usize,
    /// The index file of the last checkpoint.
    saved: ShardImage,
}

impl Restore {
    /// Starts a restore, or goes on after the last [`Restore::save`]. The caller must have removed
    /// the log and the superblock that an interrupted [`Restore::finish`] may have written.
    ///
    /// # Errors
    /// The files are damaged or those of another store, or the disk is full or failed.
    pub async fn open(disk: Disk, superblock: Superblock) -> Result<Self, BootError> {
        let saved = checkpoint::load_manifest(&disk, superblock.identity()).await?;
        let images = saved.as_ref().map_or(&[][..], |it| &it.shards);
        let (found, wanted) = (images.len() as u16, superblock.shards);
        if saved.is_some() && found != wanted {
            return Err(BootError::ShardCount { found, wanted });
        }
        let saved = saved.as_ref();
        markers::mark(&disk, RESTORING).await?;
        disk.make_dir(checkpoint::DIR)
            .await
            .map_err(|e| io(checkpoint::DIR, &e))?;
        checkpoint::remove_others(&disk, images).await?;
        let mut shards = Vec::new();
        for shard in 0..superblock.shards {
            let mut options = PageOptions::new(ShardId(shard), superblock.identity());
            // A restore reads no page back.
            options.cache_bytes = 0;
            disk.make_dir(&options.dir)
                .await
                .map_err(|e| io(&options.dir, &e))?;
            let (index, pages) = stored_index::load(&disk, options, saved, async || Ok(())).await?;
            let image = saved.map(|it| it.shards[usize::from(shard)].clone());
            shards.push(Part {
                saved: image.unwrap_or_default(),
                ..Part::new(index, pages)
            });
        }
        Ok(Self {
            disk,
            superblock,
            pending_bytes_max: PENDING_BYTES.min(SHARD_PENDING_BYTES * shards.len()),
            shards,
            pending_bytes: 0,
            last: saved.map_or(Revision::default(), |it| {
                Revision::new(it.settled, i64::MAX)
            }),
            generation: saved.map_or(0, |it| it.generation),
            compacted: 0,
            members: Members::default(),
        })
    }

    /// Sets the new cluster's membership, which otherwise comes from the options of the first
    /// start. With several members, the node first asks its peers whether the cluster has started.
    /// If so, it was restored a second time and lacks entries they rely on.
    #[must_use]
    pub fn with_members(self, members: Members) -> Self {
        Self { members, ..self }
    }

    /// Fits the buffers to a process that has `bytes` of memory.
    #[must_use]
    pub fn with_memory(mut self, bytes: u64) -> Self {
        self.pending_bytes_max = self.pending_bytes_max.min((bytes / PENDING_PARTS) as usize);
        self
    }

    /// Sweeps the index as the records come, for a store that ends up compacted at `revision` or
    /// later. The changes of a backup have far more versions than any member held at once. Such a
    /// restore cannot be [saved](Restore::save).
    #[must_use]
    pub fn with_compaction(self, revision: i64) -> Self {
        Self {
            compacted: revision,
            ..self
        }
    }

    /// Adds a record. Revisions must be strictly increasing.
    ///
    /// # Errors
    /// The record is invalid, or the disk is full or failed.
    pub async fn push(&mut self, record: RestoreRecord) -> Result<(), BootError> {
        check(&record, self.last)?;
        self.last = record.revision;
        let value_bytes = record.put.as_ref().map_or(0, |put| put.value.len());
        self.pending_bytes += size_of::<RestoreRecord>() + record.key.len() + value_bytes;
        let shard = shard_of(&record.key, self.superblock.shards);
        self.shards[usize::from(shard.0)].pending.push(record);
        if self.pending_bytes >= self.pending_bytes_max {
            self.seal().await?;
        }
        Ok(())
    }

    async fn seal(&mut self) -> Result<(), BootError> {
        // On tmpfs no write would fail before the memory is gone.
        check_room_for_pages(&self.disk, self.pending_bytes as u64).await?;
        self.pending_bytes = 0;
        for parts in self.shards.chunks_mut(SEALS_MAX) {
            let sealed = join_all(parts.iter_mut().map(Part::seal)).await;
            sealed.into_iter().collect::<Result<(), _>>()?;
        }
        // The last revision may lack records yet.
        let compacted = self.compacted.min(self.last.main - 1);
        self.shards.iter_mut().for_each(|it| it.compact(compacted));
        Ok(())
    }

    /// The revision of the last record, or 0.
    pub fn revision(&self) -> i64 {
        self.last.main
    }

    /// Makes the records durable. The next one must begin a revision.
    ///
    /// # Errors
    /// The disk is full or failed.
    pub async fn save(&mut self) -> Result<(), BootError> {
        assert!(self.compacted <= 0, "a saved restore has all its records");
        self.last.sub = i64::MAX;
        let manifest = self.write_indexes(self.last.main).await?;
        for dir in [pages::DIR, ""] {
            self.disk.sync_dir(dir).await.map_err(|e| io(dir, &e))?;
        }
        Ok(checkpoint::commit(&self.disk, &manifest).await?)
    }

    /// Writes the pages and indexes of the next checkpoint, and returns a manifest with only those.
    async fn write_indexes(&mut self, settled: i64) -> Result<Manifest, BootError> {
        self.seal().await?;
        self.generation += 1;
        let mut images = Vec::new();
        for (part, shard) in self.shards.iter_mut().zip(0..) {
            let head = IndexHead {
                version: INDEX_VERSION,
                identity: self.superblock.identity(),
                shard: ShardId(shard),
                generation: self.generation,
                settled,
            };
            images.push(part.write_index(&self.disk, head).await?);
        }
        Ok(Manifest {
            cluster: self.superblock.cluster,
            member: self.superblock.member,
            generation: self.generation,
            settled,
            groups: vec![GroupImage::default(); images.len()],
            shards: images,
            ..Manifest::default()
        })
    }

    /// Completes the directory so that a node can open it.
    ///
    /// # Errors
    /// The disk is full or failed, or `end` is invalid.
    pub async fn finish(mut self, end: &RestoreEnd) -> Result<(), BootError> {
        if end.revision < self.last.main || end.revision < 1 || end.compacted > end.revision {
            let what = format!(
                "revision {} is inconsistent with last record {} and compacted revision {}",
                end.revision, self.last.main, end.compacted
            );
            return Err(BootError::Broken(what));
        }
        if end.revision > i64::MAX - REVISIONS_LEFT_MIN {
            let what = format!(
                "revision {} is about to overflow; use a smaller revision bump",
                end.revision
            );
            return Err(BootError::Broken(what));
        }
        let swept = self.compacted.min(self.last.main - 1);
        assert!(
            swept <= end.compacted.max(0),
            "only what is compacted is swept"
        );
        let meta = node_state(end)?.encode();
        // Only members restored from the same records have a log that reaches this position.
        let covered = LogPosition {
            term: 0,
            node: 0,
            index: end.revision.min(INDEX_MAX) as u64,
        };
        let (all, term) = (std::iter::repeat(covered), end.term.min(TERM_MAX));
        let lane = begin_log(&self.disk, &self.superblock, all, term).await?;
        // A start reads one whole index faster than it merges the sections of many saves.
        for part in &mut self.shards {
            part.saved = ShardImage::default();
        }
        let indexes = self.write_indexes(end.revision).await?;
        let group = GroupImage {
            last: Some(covered),
            membership: match self.members.peers.is_empty() {
                true => Vec::new(),
                false => codec::put_members(&self.members).into(),
            },
        };
        let manifest = Manifest {
            compacted: end.compacted.max(0),
            groups: vec![group; self.shards.len()],
            lanes: vec![lane],
            meta,
            ..indexes
        };
        checkpoint::commit(&self.disk, &manifest).await?;
        startup::put_superblock(&self.disk, &self.superblock).await?;
        if self.members.peers.len() > 1 {
            markers::mark(&self.disk, markers::JOINING).await?;
        }
        Ok(markers::unmark(&self.disk, RESTORING).await?)
    }
}

/// Writes the log that a checkpoint requires. It has no entries, only each group's purge position
/// from `covered`, and `term` unless that is 0.
pub(super) async fn begin_log(
    disk: &Disk,
    superblock: &Superblock,
    covered: impl Iterator<Item = LogPosition>,
    term: u64,
) -> Result<LogEnd, BootError> {
    let group_bytes = 2 * (HEAD_BYTES + ALIGN) + codec::VOTE_BYTES;
    let bytes = usize::from(superblock.shards) * group_bytes;
    // Use a minimal segment, since the node creates its own at startup.
    let options = LaneOptions {
        segment_bytes: (2 * BLOCK_BYTES + 2 * bytes.next_multiple_of(BLOCK_BYTES)) as u64,
        ..LaneOptions::default()
    };
    let (dir, identity) = (WAL_DIR.to_owned(), superblock.identity());
    let lane = Lane::create(disk.clone(), dir, LaneId(0), 1, identity, None, options).await?;
    for (group, covered) in (0..superblock.shards).map(GroupId).zip(covered) {
        let head = codec::head(group, codec::PURGED, position(&covered));
        lane.append(head, &[], None)?;
        if term > 0 {
            // With a vote for itself, the member elects nobody in this term.
            let member = superblock.member;
            let (head, payload) = codec::vote_frame(
                group,
                Vote {
                    term,
                    member: MemberId(member),
                },
            );
            lane.append(head, &[&payload], None)?;
        }
    }
    let end = lane.end();
    let stopped = async {
        let flushed = lane.flush().await;
        lane.stop();
        flushed
    };
    join(stopped, lane.run()).await.0?;
    Ok(end)
}

impl Part {
    pub(super) fn new(index: Index, pages: Pages) -> Self {
        Self {
            index,
            pages,
            pending: Vec::new(),
            saved: ShardImage::default(),
            pending_bytes: 0,
        }
    }

    /// Adds a record, and seals once the pending values reach `limit` bytes.
    pub(super) async fn push(
        &mut self,
        record: RestoreRecord,
        limit: usize,
    ) -> Result<(), BootError> {
        self.pending_bytes += record.put.as_ref().map_or(0, |put| put.value.len());
        self.pending.push(record);
        if self.pending_bytes >= limit || self.pending.len() >= PENDING_RECORDS {
            self.seal().await?;
        }
        Ok(())
    }

    /// Writes the pending records to pages and adds them to the index.
    pub(super) async fn seal(&mut self) -> Result<(), BootError> {
        let mut records = Vec::new();
        let pending = std::mem::take(&mut self.pending);
        self.pending_bytes = 0;
        for record in &pending {
            if let Some(put) = &record.put {
                records.push(SealRecord {
                    key: Key::from(&record.key[..]),
                    revision: record.revision,
                    create_revision: put.create_revision,
                    version: put.version,
                    lease: put.lease,
                    value: put.value.clone(),
                });
            }
        }
        let mut slots = Vec::new();
        if !records.is_empty() {
            slots = self.pages.seal(records).await?;
        }
        let mut slots = slots.into_iter();
        for record in pending {
            let mut version = Version::tombstone(record.revision);
            if let Some(put) = &record.put {
                version.create_revision = put.create_revision;
                version.version = put.version;
                version.lease = put.lease;
                version.value = Value::Sealed(slots.next().expect("each put was sealed"));
            }
            self.index.stage(&record.key, version);
        }
        Ok(())
    }

    fn compact(&mut self, revision: i64) {
        self.index.compact_begin(revision);
        while !self.index.is_swept() {
            let mut dropped = Vec::new();
            self.index.compact_step(STEP_KEYS, &mut dropped);
            dropped.iter().for_each(|slot| self.pages.dead(slot));
        }
    }

    pub(super) async fn write_index(
        &mut self,
        disk: &Disk,
        head: IndexHead,
    ) -> Result<ShardImage, BootError> {
        // A restore that saves sweeps nothing, so no saved version is garbage.
        let versions = self.saved.sections.iter().map(|it| it.versions).sum();
        let wants_delta = checkpoint::suits_delta(&self.saved, versions);
        let mut saver = Saver::begin(&mut self.index, head.settled, wants_delta);
        let before = saver.is_delta().then(|| self.saved.clone());
        let mut writer = IndexWriter::begin(disk, head, before.unwrap_or_default()).await?;
        while writer.push_step(&mut saver, &self.index)? {
            writer.write_out().await?;
        }
        self.saved = writer
            .finish(&self.pages.files(), self.pages.next_file())
            .await?;
        Ok(self.saved.clone())
    }
}

fn io(dir: &str, error: &std::io::Error) -> Fault {
    Fault::io(dir, "create the directory", error)
}

/// Rejects records that no valid store could contain.
fn check(record: &RestoreRecord, last: Revision) -> Result<(), BootError> {
    let Revision { main, sub } = record.revision;
    let bad = |what: &str| Err(BootError::Broken(format!("revision {main}.{sub}: {what}")));
    if record.revision <= last || main < 1 || sub < 0 {
        return bad("revisions out of order");
    }
    if main == i64::MAX || u32::try_from(sub).is_err() {
        return bad("out of bounds");
    }
    if record.key.is_empty() {
        return bad("no key");
    }
    if u32::try_from(record.put.as_ref().map_or(0, |put| put.value.len())).is_err() {
        return bad("a value of 4 GiB or more");
    }
    match &record.put {
        Some(put) if put.create_revision < 1 || put.create_revision > main || put.version < 1 => {
            bad("inconsistent create revision and version")
        }
        _ => Ok(()),
    }
}

fn node_state(end: &RestoreEnd) -> Result<NodeState, BootError> {
    let mut node_state = NodeState::new(1);
    for (id, ttl_s) in &end.leases {
        let granted = node_state.leases.grant(LeaseId(*id), (*ttl_s).max(1), 0);
        granted.map_err(|error| BootError::Broken(format!("lease {id:x}: {error}")))?;
    }
    for (member, kind) in &end.alarms {
        if !alarms::is_known(*kind) {
            return Err(BootError::Broken(format!("unknown alarm type {kind}")));
        }
        let (member, kind, on) = (*member, *kind, true);
        node_state.commit(Meta::Alarm { member, kind, on }, 0);
    }
    node_state.accounts = Arc::new(end.accounts.clone());
    node_state.compacted = if end.compacted > 0 { end.compacted } else { -1 };
    Ok(node_state)
}

#[cfg(test)]
mod tests;
