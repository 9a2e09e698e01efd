//! Converts a format 1 store in place. Its pages and index files are those of format 2, so the
//! conversion is a checkpoint that covers the whole log, followed by a new, empty log:
//!
//! 1. The log is read, and its changes are appended to the pages and written to new index files.
//!    The store is still a valid one of format 1.
//! 2. A `PENDING` document replaces the manifest. This commits the conversion, and builds that do
//!    not know the document refuse the store.
//! 3. The log is removed and a new one created. An interrupted conversion resumes here.
//! 4. The manifest replaces the document.

mod log;
mod replay;

use std::collections::{BTreeMap, BTreeSet};

use self::replay::Replayed;
use super::restore::{Part, RestorePut, RestoreRecord, begin_log};
use super::{BootError, check_checkpoint, stored_index};
use crate::auth::Accounts;
use crate::env::{Disk, OpenMode};
use crate::format::checkpoint::{INDEX_VERSION, IndexHead};
use crate::format::effects::{Change, change_bytes};
use crate::format::fault::Fault;
use crate::format::manifest::{GroupImage, LogPosition, Manifest, ShardImage};
use crate::format::superblock::Superblock;
use crate::format::{document, v1};
use crate::group::codec::{self, position};
use crate::group::recovered::GroupLog;
use crate::group::types::{Members, Peer};
use crate::ids::{MemberId, Revision, ShardId};
use crate::limits::SEAL_BYTES;
use crate::mvcc::checkpoint;
use crate::mvcc::pages::PageOptions;
use crate::node::cores::context::state::NodeState;
use crate::node::options::WAL_DIR;
use crate::node::resources::space::check_room_for_upgrade;

/// The payload is the new manifest, still without the end of the log.
const PENDING: document::Kind = document::Kind {
    magic: *b"STOAUPGR",
    version: 2,
};
/// The payload is that of a manifest of version 2.
const PENDING_1: document::Kind = document::Kind {
    version: 1,
    ..PENDING
};

/// The name under which the document is written. `checkpoint::load_manifest` removes a leftover.
const PENDING_TEMP: &str = "MANIFEST.new";

/// Converts the store if it has format 1, or completes an interrupted conversion. Format 1 took the
/// member's name and URLs from the flags at every start, so they come from `own`.
///
/// # Errors
/// The store is damaged, or the disk is full or failed. Nothing is lost.
pub async fn upgrade(disk: &Disk, superblock: &Superblock, own: &Peer) -> Result<(), BootError> {
    let mut manifest = match pending(disk).await? {
        Some(manifest) => manifest,
        // Recovery reports a log that cannot be read.
        None if log::is_format_1(disk).await != Ok(true) => return Ok(()),
        None => {
            tracing::info!(from = v1::VERSION, "upgrading the data directory's format");
            let manifest = write_checkpoint(disk, superblock, own).await?;
            let payload = manifest.to_payload();
            let (dir, image) = (checkpoint::DIR, PENDING.encode(&payload));
            sync_checkpoint_dir(disk).await?;
            document::replace(disk, dir, "MANIFEST", PENDING_TEMP, &image).await?;
            manifest
        }
    };
    super::log::check_is_there(disk).await?;
    log::remove(disk, superblock.identity()).await?;
    checkpoint::remove_others(disk, &manifest.shards).await?;
    let covered = manifest.groups.iter().map(|it| it.last.unwrap_or_default());
    manifest.lanes = vec![begin_log(disk, superblock, covered, 0).await?];
    checkpoint::commit(disk, &manifest).await?;
    tracing::info!(
        revision = manifest.settled,
        "upgraded the data directory's format; builds that know only format 1 cannot open it"
    );
    Ok(())
}

/// Returns the manifest of an interrupted conversion, and makes sure that it is durable.
async fn pending(disk: &Disk) -> Result<Option<Manifest>, Fault> {
    let path = checkpoint::manifest_path();
    let magic = match disk.open(&path, OpenMode::READ).await {
        Ok(file) => file.read(0, PENDING.magic.len()).await,
        Err(error) => Err(error),
    };
    // Loading the manifest reports a file that cannot be read.
    if !magic.is_ok_and(|magic| *magic == PENDING.magic) {
        return Ok(None);
    }
    document::remove_leftover(disk, checkpoint::DIR, PENDING_TEMP).await?;
    sync_checkpoint_dir(disk).await?;
    let image = document::read(disk, &path).await?.unwrap_or_default();
    let manifest = match PENDING.decode(&path, &image) {
        Err(Fault::Older { .. }) => {
            Manifest::from_version_2(&path, &PENDING_1.decode(&path, &image)?)
        }
        payload => Manifest::from_payload(&path, &payload?),
    };
    manifest.map(Some)
}

async fn sync_checkpoint_dir(disk: &Disk) -> Result<(), Fault> {
    let synced = disk.sync_dir(checkpoint::DIR).await;
    synced.map_err(|error| Fault::io(checkpoint::DIR, "sync the directory", &error))
}

/// Writes the pages and index files of a checkpoint of everything, and returns its manifest.
async fn write_checkpoint(
    disk: &Disk,
    superblock: &Superblock,
    own: &Peer,
) -> Result<Manifest, BootError> {
    let old = checkpoint::load_manifest(disk, superblock.identity()).await?;
    let old = old.as_ref();
    let logs = read_logs(disk, superblock, old).await?;
    let replayed = replay::replay(&logs, old.map_or((1, 0), |old| (old.settled, old.epoch)))?;
    let mut state = node_state(old)?;
    for meta in &replayed.metas {
        state.commit(meta.clone(), 0);
    }
    // Clients must see neither the term nor the index fall.
    let last = |log: &GroupLog| log.entries.back().map(|entry| entry.id).or(log.purged);
    let indexes = logs.iter().filter_map(last).map(|last| last.index);
    let covered = LogPosition {
        term: logs.iter().map(GroupLog::term).fold(0, u64::max),
        node: 0,
        index: indexes.fold(1, u64::max),
    };
    let peers = BTreeMap::from([(MemberId(superblock.member), own.clone())]);
    let group = GroupImage {
        last: Some(covered),
        membership: codec::put_members(&Members::first(peers, &BTreeSet::new())).into(),
    };
    let mut manifest = Manifest {
        store: superblock.store,
        cluster: superblock.cluster,
        member: superblock.member,
        generation: old.map_or(0, |old| old.generation) + 1,
        settled: replayed.settled,
        epoch: 0,
        compacted: state.compacted.max(0),
        shards: Vec::new(),
        groups: vec![group; logs.len()],
        lanes: Vec::new(),
        meta: state.encode(),
    };
    checkpoint::remove_others(disk, old.map_or(&[], |old| &old.shards)).await?;
    let mut parts = Vec::new();
    for shard in (0..superblock.shards).map(ShardId) {
        let options = PageOptions::new(shard, superblock.identity());
        let (index, pages) = stored_index::load(disk, options, old, async || Ok(())).await?;
        parts.push(Part::new(index, pages));
    }
    check_space(disk, old, &replayed).await?;
    for (shard, (part, changes)) in parts.into_iter().zip(replayed.changes).enumerate() {
        let head = IndexHead {
            version: INDEX_VERSION,
            identity: superblock.identity(),
            shard: ShardId(shard as u16),
            generation: manifest.generation,
            settled: manifest.settled,
        };
        let image = write_shard(disk, part, head, changes).await?;
        manifest.shards.push(image);
    }
    Ok(manifest)
}

/// Returns each group's entries after the checkpoint, and checks that none is missing.
async fn read_logs(
    disk: &Disk,
    superblock: &Superblock,
    manifest: Option<&Manifest>,
) -> Result<Vec<GroupLog>, BootError> {
    let lanes = log::read(disk, superblock.identity()).await?;
    let ends = manifest.map(|manifest| &manifest.lanes[..]);
    log::check_ends(&lanes, ends.unwrap_or_default())?;
    let begins = log::check_begins(&lanes, ends);
    let mut logs: Vec<GroupLog> = Vec::new();
    logs.resize_with(usize::from(superblock.shards), GroupLog::default);
    for (log, group) in logs
        .iter_mut()
        .zip(manifest.iter().flat_map(|it| &it.groups))
    {
        log.purged = group.last.as_ref().map(position);
    }
    // The sort is stable, and a group writes to only one lane in each era.
    let mut frames: Vec<_> = lanes.into_iter().flat_map(|lane| lane.frames).collect();
    frames.sort_by_key(|(era, ..)| *era);
    for (_, head, payload) in frames {
        let log = logs.get_mut(usize::from(head.group.0));
        if !log.is_some_and(|log| log.take(&head, payload)) {
            let (group, index) = (head.group, head.index);
            let what = format!("{WAL_DIR}: entry {index} of group {group} is malformed");
            return Err(BootError::Broken(what));
        }
    }
    check_checkpoint(disk, manifest, &logs).await?;
    // Log written after a checkpoint is released only once every group has logged its vote again.
    if manifest.is_none() || logs.iter().any(|log| log.vote.is_none()) {
        begins?;
    }
    // A node serves only once every group has voted.
    let has_served = replay::has_writes(&logs);
    let is_lost = |log: &GroupLog| has_served && log.vote.is_none() && log.entries.is_empty();
    match logs
        .iter()
        .position(|it| it.gap(None).is_some() || is_lost(it))
    {
        Some(group) => Err(BootError::Broken(format!(
            "{WAL_DIR}: entries of group {group} are missing; a segment or a lane is lost"
        ))),
        None => Ok(logs),
    }
}

fn node_state(manifest: Option<&Manifest>) -> Result<NodeState, BootError> {
    const TTL_MIN_S: i64 = 1;
    let Some(manifest) = manifest else {
        return Ok(NodeState::new(TTL_MIN_S));
    };
    let state = v1::node_state(&manifest.meta, &Accounts::default().encode(0));
    let cut = || Fault::corrupt(&checkpoint::manifest_path(), 0, "the node state");
    Ok(NodeState::decode(&state.ok_or_else(cut)?, TTL_MIN_S)?)
}

/// Refuses to begin a checkpoint that would fill the disk.
async fn check_space(
    disk: &Disk,
    old: Option<&Manifest>,
    replayed: &Replayed,
) -> Result<(), Fault> {
    let indexes = old.iter().flat_map(|old| &old.shards);
    let changes = replayed.changes.iter().flatten();
    let needed = indexes.map(ShardImage::index_bytes).sum::<u64>()
        + changes.map(|(_, it)| change_bytes(it) as u64).sum::<u64>();
    check_room_for_upgrade(disk, needed).await
}

async fn write_shard(
    disk: &Disk,
    mut part: Part,
    head: IndexHead,
    changes: Vec<(i64, Change)>,
) -> Result<ShardImage, BootError> {
    for (main, Change { sub, key, put }) in changes {
        let revision = Revision::new(main, i64::from(sub));
        let put = put.map(|put| RestorePut {
            create_revision: put.create_revision,
            version: put.version,
            lease: put.lease,
            value: put.value,
        });
        let record = RestoreRecord { revision, key, put };
        part.push(record, SEAL_BYTES).await?;
    }
    part.seal().await?;
    part.write_index(disk, head).await
}
