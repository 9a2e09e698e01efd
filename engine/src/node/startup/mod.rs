//! The startup sequence:
//!
//! 1. [`read_node`] reads the superblock, witness, manifest and all lanes on one core.
//!    [`NodeImage::split`] distributes them to the cores.
//! 2. `prepare::prepare` runs on every core. It opens the lane, loads the shards' indexes and opens
//!    their groups.
//! 3. `Core::run` runs on every core once all are prepared. Core 0 then takes part in elections,
//!    and the shards apply committed entries, starting with a replay from the checkpoint.
//! 4. `Cluster::catch_up` returns on core 0 when the node can serve clients.

mod checks;
mod cluster;
mod log;
pub mod prepare;
pub mod restore;
mod stored_index;
pub mod unused;
pub mod upgrade;
mod witnessed;

use std::sync::Arc;

use futures::future::LocalBoxFuture;
use thiserror::Error as ThisError;

use crate::env::Disk;
use crate::error::Error;
use crate::format::fault::{Fault, join};
use crate::format::manifest::Manifest;
use crate::format::superblock::{self, Superblock};
use crate::format::witness::Witness;
use crate::group::codec::position;
use crate::group::recovered::GroupLog;
use crate::group::types::LogId;
use crate::ids::{CoreId, GroupId, LaneId, MemberId, ShardId};
use crate::level;
use crate::mvcc::{checkpoint, pages};
use crate::node::cluster::{install, markers};
pub use crate::node::cores::context::CoreEnv;
pub use crate::node::options::NodeOptions;
use crate::node::options::WAL_DIR;
use crate::node::resources::space::capacity::DiskCapacity;
use crate::node::startup::cluster::Cluster;
use crate::node::startup::witnessed::Witnessed;
use crate::request::route;
use crate::wal::{self, LaneImage, LaneTail};

/// Why a node did not start.
#[derive(Clone, Debug, ThisError, PartialEq, Eq)]
pub enum BootError {
    /// See [`markers::SPLIT`].
    #[error("{}", markers::SPLIT_ADVICE)]
    Split,
    /// The flags have the name and the peer URLs of another member than the store's.
    #[error(
        "the data is that of member {owner:?}, but the flags describe member {given:?}; check \
         --data-dir and --wal-dir"
    )]
    OtherMember { owner: String, given: String },
    /// The log is not where the settings say. The text has the remedy.
    #[error("{0}")]
    WalDir(String),
    /// A failure in the data directory outside the log.
    #[error("{0}")]
    Fault(#[from] Fault),
    /// The log could not be recovered or opened.
    #[error("{0}")]
    Wal(#[from] wal::WalError),
    /// A failure in a shard's page files.
    #[error("{0}")]
    Page(#[from] crate::mvcc::pages::PageError),
    /// A checkpoint could not be read or written.
    #[error("{0}")]
    Checkpoint(#[from] checkpoint::CheckpointError),
    /// A Raft group could not be opened.
    #[error("{0}")]
    Group(#[from] crate::group::GroupError),
    /// Anything else that is broken on disk.
    #[error("{0}")]
    Broken(String),
    /// Keys are sharded by a hash that this build does not support.
    #[error("the data directory uses shard hash '{found}'; this build supports '{known}'")]
    UnknownHash {
        /// The hash named in the superblock.
        found: String,
        /// The hash this build uses.
        known: &'static str,
    },
    /// The data needs a newer release.
    #[error("{0}")]
    Outdated(Error),
    #[error("the index does not fit in {0} MiB of memory; give this member more")]
    NoMemory(u64),
    /// `--shards` differs from what the data directory was made with.
    #[error("the data directory was made with --shards {found}, which cannot change to {wanted}")]
    ShardCount {
        /// The count in the superblock.
        found: u16,
        /// The count from `--shards`.
        wanted: u16,
    },
}

impl From<Error> for BootError {
    fn from(error: Error) -> Self {
        Self::Broken(error.to_string())
    }
}

/// A node's state as recovered from disk.
#[derive(Debug)]
pub struct NodeImage {
    pub superblock: Superblock,
    /// The current checkpoint, if any.
    pub manifest: Option<Arc<Manifest>>,
    witness: Option<Witness>,
    logs: Vec<GroupLog>,
    cluster: Cluster,
    tails: Vec<LaneTail>,
    era: u64,
    capacity: DiskCapacity,
}

/// One core's share of a `NodeImage`.
#[derive(Debug)]
pub struct CoreImage {
    pub core: CoreId,
    pub superblock: Superblock,
    /// The current checkpoint, if any.
    pub manifest: Option<Arc<Manifest>>,
    /// For core 0 only.
    pub(crate) witnessed: Option<Witnessed>,
    pub(crate) logs: Vec<(ShardId, GroupLog)>,
    pub(crate) cluster: Cluster,
    pub(crate) tail: Option<LaneTail>,
    pub(crate) era: u64,
    pub(crate) foreign: Vec<LaneId>,
    pub(crate) capacity: DiskCapacity,
}

/// Recovers the node's state from disk, or initializes a new data directory.
///
/// # Errors
/// The data is damaged, unreadable or in a newer format.
pub fn read_node<'a>(
    disk: &'a Disk,
    options: &'a NodeOptions,
) -> LocalBoxFuture<'a, Result<NodeImage, BootError>> {
    // Boxed, or each calling crate would compile the recovery again.
    Box::pin(recover_node(disk, options))
}

async fn recover_node(disk: &Disk, options: &NodeOptions) -> Result<NodeImage, BootError> {
    checks::check_no_restore(disk).await?;
    if !options.is_reduced {
        checks::check_no_split(disk).await?;
        checks::check_not_went_back(disk).await?;
    }
    let mut superblock = match superblock::load(disk).await? {
        Some(found) => check_superblock(found, options)?,
        None => {
            checks::check_is_new(disk).await?;
            create(disk, options).await?
        }
    };
    markers::unmark(disk, markers::INITIALIZING).await?;
    let identity = superblock.identity();
    let mut witness = witnessed::load(disk, &superblock).await?;
    upgrade::upgrade(disk, &superblock, &options.peer).await?;
    let fetched = install::adopt::adopt(disk, &superblock).await?;
    let manifest = checkpoint::load_manifest(disk, identity)
        .await?
        .map(Arc::new);
    let records = (manifest.as_ref(), witness.as_ref());
    let images = log::recover(disk, identity, records, options).await?;
    if let Some(witness) = &witness {
        witnessed::check_manifest(witness, manifest.as_deref())?;
    }
    let ends = manifest.as_deref().map(|manifest| &manifest.lanes[..]);
    let begins = wal::check_begins(WAL_DIR, &images, ends);
    let era = wal::era_after(&images);
    let mut logs = empty_logs(superblock.shards, manifest.as_deref(), options);
    let tails = Vec::from_iter(images.iter().map(|image| image.tail.clone()));
    gather(images, &mut logs)?;
    join_checkpoint(&mut logs, manifest.as_deref())?;
    // Log written after a checkpoint is released only once every group has logged its vote again.
    if manifest.is_none() || logs.iter().any(|log| log.vote.is_none()) {
        begins?;
    }
    check_checkpoint(disk, manifest.as_deref(), &logs).await?;
    let mut cluster = Cluster::recover(disk, &logs, manifest.as_deref(), options).await?;
    if !options.is_reduced {
        checks::check_is_own(&cluster.membership.logged, identity.member, &options.peer)?;
    }
    if let Some(witness) = &witness {
        witnessed::check(witness, &mut logs, cluster.is_joining)?;
        cluster.level = level::WITNESSES;
    }
    checkpoint::remove_others(disk, manifest.as_ref().map_or(&[], |it| &it.shards)).await?;
    cluster.fetched = fetched;
    cluster.check_level(&logs, manifest.as_deref(), options)?;
    let is_from_term_0 = |log: &GroupLog| log.last().is_none_or(|last| last.term == 0);
    let is_restored = manifest.is_some() && logs.iter().all(is_from_term_0);
    let is_forced = options.is_reduced && (is_restored || !cluster.is_joining);
    witnessed::secure(disk, &superblock, witness.as_mut(), is_forced).await?;
    witnessed::name_store(disk, &mut superblock, &tails, options.identity.store).await?;
    if is_forced {
        cluster.reduce_to(MemberId(superblock.member), &logs[0], options.reduced_term);
        // There are no peers left to query. The marker stays until the new membership is in the
        // log.
        cluster.is_joining = false;
    }
    let mut capacity = DiskCapacity::find(disk).await?;
    let options = &options.with_shards(superblock.shards);
    capacity.begin_logs(disk, options).await?;
    Ok(NodeImage {
        superblock,
        cluster,
        manifest,
        witness,
        logs,
        tails,
        era,
        capacity,
    })
}

/// Creates an empty log for each group. In a multi-member cluster the logs retain entries from
/// before the checkpoint for lagging peers.
fn empty_logs(shards: u16, manifest: Option<&Manifest>, options: &NodeOptions) -> Vec<GroupLog> {
    let has_others = Cluster::kept(manifest).map_or(!options.others.is_empty(), |members| {
        members.peers.len() > 1
    });
    let mut logs: Vec<GroupLog> = (0..shards).map(|_| GroupLog::default()).collect();
    if let Some(manifest) = manifest.filter(|_| !has_others) {
        for (log, group) in logs.iter_mut().zip(&manifest.groups) {
            log.purged = group.last.as_ref().map(position);
        }
    }
    logs
}

fn check_superblock(found: Superblock, options: &NodeOptions) -> Result<Superblock, BootError> {
    if found.shard_hash != route::HASH_NAME {
        let known = route::HASH_NAME;
        return Err(BootError::UnknownHash {
            found: found.shard_hash,
            known,
        });
    }
    match options.shards {
        Some(wanted) if wanted != found.shards => Err(BootError::ShardCount {
            found: found.shards,
            wanted,
        }),
        _ => Ok(found),
    }
}

async fn create(disk: &Disk, options: &NodeOptions) -> Result<Superblock, BootError> {
    let shards = options.shards.unwrap_or(options.new_shards);
    let superblock = Superblock {
        cluster: options.identity.cluster.0,
        member: options.identity.member.0,
        shards,
        shard_hash: route::HASH_NAME.to_owned(),
        shard_hash_version: 1,
        created_by: options.created_by.clone(),
        store: options.identity.store,
        has_witness: false,
    };
    markers::mark(disk, markers::INITIALIZING).await?;
    if !options.others.is_empty() {
        // An interrupted attempt may have left half a marker.
        markers::unmark(disk, markers::JOINING).await?;
        match options.joins_existing {
            true => markers::mark_joining(disk, &options.first_members()).await?,
            false => markers::mark(disk, markers::JOINING).await?,
        }
    }
    put_superblock(disk, &superblock).await?;
    Ok(superblock)
}

/// Creates the node's directories, then the superblock.
pub(crate) async fn put_superblock(disk: &Disk, superblock: &Superblock) -> Result<(), Fault> {
    let pages = (0..superblock.shards).map(|shard| join(pages::DIR, &shard.to_string()));
    let dirs: Vec<String> = [pages::DIR, checkpoint::DIR, WAL_DIR]
        .map(str::to_owned)
        .into_iter()
        .chain(pages)
        .collect();
    let dirs: Vec<&str> = dirs.iter().map(String::as_str).collect();
    superblock::create(disk, superblock, &dirs).await
}

/// Feeds each frame to its group in write order. Sorting by era and LSN suffices because a group
/// writes to only one lane per era.
fn gather(images: Vec<LaneImage>, logs: &mut [GroupLog]) -> Result<(), BootError> {
    let lanes = images.into_iter().map(|image| image.frames);
    let all = lanes.reduce(|mut all, more| {
        all.extend(more);
        all
    });
    let mut frames = all.unwrap_or_default();
    frames.sort_unstable_by_key(|frame| (frame.era, frame.place.lane, frame.lsn));
    for frame in frames {
        let lane = frame.place.lane;
        let place = format_args!("lane {lane}, segment {}", frame.place.segment);
        let group = frame.head.group;
        let Some(log) = logs.get_mut(group.0 as usize) else {
            let what = format!(
                "{place}: frame {} belongs to unknown group {group}",
                frame.lsn.0
            );
            return Err(BootError::Broken(what));
        };
        log.note_place(&frame.head, frame.place);
        if !log.take(&frame.head, frame.payload) {
            let what = format!(
                "{place}: frame {} of group {group} is malformed",
                frame.lsn.0
            );
            return Err(BootError::Broken(what));
        }
    }
    Ok(())
}

/// Makes each log continue from the checkpoint.
fn join_checkpoint(logs: &mut [GroupLog], manifest: Option<&Manifest>) -> Result<(), BootError> {
    for (group, log) in logs.iter_mut().enumerate() {
        let covered = covered(manifest, group);
        if let Some(first) = log.gap(covered) {
            let group = GroupId(group as u16);
            let what = format!("group {group}: the log begins at {first}, after a gap");
            return Err(BootError::Broken(what));
        }
        if let Some(last) = covered {
            log.join(last);
        }
    }
    Ok(())
}

/// The last entry of `group` that the checkpoint covers.
pub(crate) fn covered(manifest: Option<&Manifest>, group: usize) -> Option<LogId> {
    manifest?.groups.get(group)?.last.as_ref().map(position)
}

/// Checks that the manifest is the latest one. The log marks entries as purged only once their
/// manifest is durable, so a manifest that does not cover them is stale. Without a manifest, the
/// log must start at the first entry.
async fn check_checkpoint(
    disk: &Disk,
    manifest: Option<&Manifest>,
    logs: &[GroupLog],
) -> Result<(), BootError> {
    let is_older = |(group, log): (usize, &GroupLog)| log.purged > covered(manifest, group);
    let is_empty = || logs.iter().all(|log| log.entries.is_empty());
    let found = match manifest {
        _ if logs.iter().enumerate().any(is_older) => Some("the log".to_owned()),
        // Pages and indexes derive from log entries, so none can exist without any.
        None if is_empty() => match checkpoint::any_file(disk).await? {
            Some(file) => Some(file),
            // A follower applies what is committed before it is durable in its own log.
            None if markers::is_marked(disk, markers::JOINING).await? => None,
            None => pages::any_file(disk).await?,
        },
        _ => None,
    };
    let Some(found) = found else { return Ok(()) };
    let what = format!(
        "{}: the file is missing or outdated: {found} belongs to a later checkpoint; put it back",
        checkpoint::manifest_path()
    );
    Err(BootError::Broken(what))
}

impl NodeImage {
    /// Changes the shard count, unless the store has a checkpoint or anything from a leader. Up to
    /// then only the superblock depends on the count, and it is replaced atomically.
    ///
    /// # Errors
    /// The disk is full or failed.
    pub async fn reshard_if_unused(&mut self, disk: &Disk, shards: u16) -> Result<(), Fault> {
        let is_unused = self.manifest.is_none()
            && self.logs[0].last().is_none_or(|last| last.term == 0)
            && self.logs[1..].iter().all(|log| log.lanes.is_empty());
        if is_unused && shards != self.superblock.shards {
            self.superblock.shards = shards;
            self.logs.resize_with(shards.into(), GroupLog::default);
            put_superblock(disk, &self.superblock).await?;
        }
        Ok(())
    }

    /// Splits the image among the cores.
    pub fn split(self, options: &NodeOptions) -> Vec<CoreImage> {
        let (cores, layout) = (options.cores, options.layout(self.superblock.shards));
        let mut images: Vec<CoreImage> = (0..cores)
            .map(|core| CoreImage {
                core: CoreId(core),
                superblock: self.superblock.clone(),
                manifest: self.manifest.clone(),
                witnessed: None,
                logs: Vec::new(),
                cluster: self.cluster.clone(),
                tail: None,
                era: self.era,
                foreign: Vec::new(),
                capacity: self.capacity,
            })
            .collect();
        images[0].witnessed = Some(Witnessed::new(self.witness, &self.logs));
        for (shard, log) in self.logs.into_iter().enumerate() {
            let shard = ShardId(shard as u16);
            images[layout.owner(shard).0 as usize]
                .logs
                .push((shard, log));
        }
        for tail in self.tails {
            match tail.lane.0 < layout.lanes() {
                true => images[usize::from(layout.writer(tail.lane).0)].tail = Some(tail.clone()),
                false => images[0].foreign.push(tail.lane),
            }
        }
        images
    }
}

#[cfg(test)]
mod tests;
