//! The witness at a start (formats.md, "Witness"): holds the recovered checkpoint and logs against
//! it, and begins this process's draft.

use crate::env::Disk;
use crate::error::Class;
use crate::format::manifest::Manifest;
use crate::format::standing::Reach;
use crate::format::superblock::{self, Superblock};
use crate::format::timeline::Timeline;
use crate::format::witness::{self, Witness};
use crate::group::codec::position;
use crate::group::recovered::GroupLog;
use crate::group::types::LogId;
use crate::ids::StoreId;
use crate::mvcc::checkpoint::manifest_path;
use crate::node::cluster::markers::JOINING;
use crate::node::cores::shared::Shared;
use crate::node::cores::shared::witness::Draft;
use crate::node::startup::cluster::Cluster;
use crate::node::startup::{BootError, NodeOptions};
use crate::wal::LaneTail;

/// What core 0 needs to go on with the witness.
#[derive(Debug)]
pub(crate) struct Witnessed {
    found: Option<Witness>,
    reaches: Vec<Reach>,
}

/// Reads the witness, if the store has one.
///
/// # Errors
/// It is missing, damaged, unreadable or another store's.
pub(super) async fn load(disk: &Disk, block: &Superblock) -> Result<Option<Witness>, BootError> {
    if !block.has_witness {
        return Ok(None);
    }
    let witness = Witness::load(disk, block.identity()).await?;
    if witness.committed.len() != usize::from(block.shards) {
        let what = format!("{}: the file is for another shard count", witness::NAME);
        return Err(BootError::Broken(what));
    }
    Ok(Some(witness))
}

/// Checks that the `manifest` is no older than `witness` records.
///
/// # Errors
/// It is missing or outdated.
pub(super) fn check_manifest(
    witness: &Witness,
    manifest: Option<&Manifest>,
) -> Result<(), BootError> {
    match witness.checkpoint {
        Some(revision) if manifest.is_none_or(|it| it.settled < revision) => {
            Err(BootError::Broken(format!(
                "{}: the file is missing or outdated: the store had a checkpoint at revision \
                 {revision}; put it back",
                manifest_path()
            )))
        }
        _ => Ok(()),
    }
}

/// Checks that the `logs` have all that `witness` records, and tells them what is committed.
///
/// # Errors
/// A file is missing or outdated.
pub(super) fn check(
    witness: &Witness,
    logs: &mut [GroupLog],
    is_joining: bool,
) -> Result<(), BootError> {
    let broken = |what| Err(BootError::Broken(what));
    if witness.runs.is_none() && !is_joining {
        return broken(format!("{JOINING}: the file is missing"));
    }
    for (group, (log, committed)) in logs.iter_mut().zip(&witness.committed).enumerate() {
        log.committed = committed.as_ref().map(position);
        if let Some(last) = log
            .committed
            .filter(|it| it.index >= LogId::len(log.last()))
        {
            return broken(format!(
                "group {group}: the log lacks the committed entry {last}"
            ));
        }
    }
    Ok(())
}

/// Makes the `witness` that was read durable, or removes the file that a crash has left without a
/// superblock that asks for it. A member that is forced forgets its peers and their history.
///
/// # Errors
/// The disk failed.
pub(super) async fn secure(
    disk: &Disk,
    block: &Superblock,
    witness: Option<&mut Witness>,
    is_forced: bool,
) -> Result<(), BootError> {
    let Some(witness) = witness else {
        return Ok(witness::remove(disk).await?);
    };
    witness::sync(disk).await?;
    if is_forced {
        (witness.timeline, witness.peers) = (Timeline::default(), Vec::new());
        witness.sequence += 1;
        witness.overwrite(disk, block.identity()).await?;
    }
    Ok(())
}

/// Gives a store of an earlier format an ID, unless the disk is full: the one that its log names,
/// or else `new`. The previous release drops the ID if it writes the superblock again.
///
/// # Errors
/// The disk failed.
pub(super) async fn name_store(
    disk: &Disk,
    block: &mut Superblock,
    tails: &[LaneTail],
    new: StoreId,
) -> Result<(), BootError> {
    if block.store.0 != 0 {
        return Ok(());
    }
    let mut logged = tails.iter().map(|tail| tail.store);
    let named = Superblock {
        store: logged.find(|store| store.0 != 0).unwrap_or(new),
        ..block.clone()
    };
    match superblock::replace(disk, &named).await {
        Ok(()) => *block = named,
        Err(fault) if fault.class() == Class::Retry => {}
        Err(fault) => return Err(fault.into()),
    }
    Ok(())
}

impl Witnessed {
    pub(super) fn new(found: Option<Witness>, logs: &[GroupLog]) -> Self {
        let reach = |log: &GroupLog| Reach {
            term: log.term(),
            len: LogId::len(log.last()),
        };
        let reaches = logs.iter().map(reach).collect();
        Self { found, reaches }
    }

    /// Hands the witness to the cores, for the run of `process`.
    pub(super) fn open(
        self,
        shared: &Shared,
        (block, manifest): (&Superblock, Option<&Manifest>),
        cluster: &Cluster,
        options: &NodeOptions,
        process: u64,
    ) {
        let mut witness = self.found.clone().unwrap_or_default();
        witness.committed.resize(block.shards.into(), None);
        witness.wal_dir = options.wal_dir.as_deref().map(witness::path_of);
        witness.checkpoint = manifest.map(|it| it.settled);
        let draft = Draft {
            witness,
            process,
            is_wanted: block.has_witness,
            is_whole: !cluster.is_joining,
        };
        shared.witness.open(block.clone(), self.found, draft);
        (shared.acquaintances).set_lineage(cluster.membership.committed.lineage);
        shared.acquaintances.set_reaches(self.reaches);
    }
}
