//! Marker files for incomplete data directories, created first and removed last. Without them, an
//! interrupted setup would look like a directory that lost its superblock or, worse, like a new
//! one. Used by startup and restore.

use std::io::ErrorKind;

use crate::env::{Disk, OpenMode};
use crate::format::document;
use crate::format::fault::Fault;
use crate::group::codec;
use crate::group::types::Members;

/// The directory is being initialized. It holds no data, so initialization can start over.
pub const INITIALIZING: &str = "INITIALIZING";

/// The directory is new, and this member of a multi-member cluster does not yet know whether it has
/// served before. The file is empty unless `mark_joining` wrote it.
pub const JOINING: &str = "JOINING";

/// The payload is a membership, encoded as in the log.
const JOINED: document::Kind = document::Kind {
    magic: *b"STOAJOIN",
    version: 1,
};

/// This member began a cluster of its own and then learned that it belongs to an older one.
pub const SPLIT: &str = "SPLIT";

/// What the operator is told about [`SPLIT`].
pub const SPLIT_ADVICE: &str = "\
    this member bootstrapped a new cluster, but other members expect it in theirs: it \
    has lost its data or was restored alone; to rejoin them, move its data aside \
    and start with --initial-cluster-state existing; to keep this data and discard \
    theirs, stop them permanently and start this one with --force-new-cluster";

/// How a member with the wrong data gets that of its cluster.
pub const REJOIN_ADVICE: &str = "to rejoin them, move its data aside and start with \
    --initial-cluster-state existing";

/// A peer has known a later state of this store.
pub const WENT_BACK: &str = "WENT_BACK";

/// What the operator is told about [`WENT_BACK`].
pub const WENT_BACK_ADVICE: &str = "\
    this member's data is older than a peer has known it, as after a rollback of its volume, so it \
    may lack acknowledged writes; it needs a quorum of the other members to rejoin; only if they \
    are lost or went back too, start the one with the newest data with --force-new-cluster";

/// This member was restored alone, so members of its former cluster may still call it.
pub const RESTORED: &str = "RESTORED";

/// This member serves alone from older data than clients may have seen, so it jumps first
/// (protocol.md, "The jump").
pub const JUMP: &str = "JUMP";

/// A snapshot restore has not finished. The contents are unusable.
pub const RESTORING: &str = "RESTORING";

/// Durably creates a marker in the disk root. Idempotent.
///
/// # Errors
/// The disk is full or failed.
pub(crate) async fn mark(disk: &Disk, name: &str) -> Result<(), Fault> {
    match disk.open(name, OpenMode::CREATE).await {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => {
            return Err(Fault::io(name, "create", &error));
        }
        _ => {}
    }
    sync_root(disk).await
}

/// Creates the [`JOINING`] marker with the `members` of the existing cluster. Until it has caught
/// up, the member has no other record of them: its flags lack their IDs, and its log may name only
/// members that left long ago. Call it before creating the superblock, as it is not atomic.
///
/// # Errors
/// The disk is full or failed.
pub(crate) async fn mark_joining(disk: &Disk, members: &Members) -> Result<(), Fault> {
    let image = JOINED.encode(&codec::put_members(members));
    document::write_new(disk, JOINING, &image).await?;
    sync_root(disk).await
}

/// Returns the members that [`mark_joining`] stored, if any.
///
/// # Errors
/// The marker is damaged, or the disk failed.
pub(crate) async fn joined(disk: &Disk) -> Result<Option<Members>, Fault> {
    let image = document::read(disk, JOINING).await?;
    let Some(image) = image.filter(|image| !image.is_empty()) else {
        return Ok(None);
    };
    let members = codec::read_members(JOINED.decode(JOINING, &image)?.to_vec().into());
    members
        .map(Some)
        .ok_or_else(|| Fault::corrupt(JOINING, 0, "invalid membership"))
}

/// Durably removes a marker. Call only once the work it guards is durable.
///
/// # Errors
/// The disk failed.
pub(crate) async fn unmark(disk: &Disk, name: &str) -> Result<(), Fault> {
    match disk.remove(name).await {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        removed => removed.map_err(|e| Fault::io(name, "remove", &e))?,
    }
    sync_root(disk).await
}

/// Removes the markers that `--force-new-cluster` overrules. Call only once the forced membership
/// is durable, or a start without the flag could serve with the former one.
///
/// # Errors
/// The disk failed.
pub(crate) async fn unmark_forced(disk: &Disk) -> Result<(), Fault> {
    unmark(disk, JOINING).await?;
    unmark(disk, WENT_BACK).await?;
    unmark(disk, SPLIT).await
}

async fn sync_root(disk: &Disk) -> Result<(), Fault> {
    let synced = disk.sync_dir("").await;
    synced.map_err(|e| Fault::io("", "sync the directory", &e))
}

pub(crate) async fn is_marked(disk: &Disk, name: &str) -> Result<bool, Fault> {
    match disk.open(name, OpenMode::READ).await {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(Fault::io(name, "open", &error)),
    }
}
