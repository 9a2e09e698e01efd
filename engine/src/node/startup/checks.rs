//! Refuses a data directory that a marker file, or the lack of a superblock, shows to be unusable.

use std::io::ErrorKind;

use crate::env::Disk;
use crate::format::{superblock, witness};
use crate::group::types::{Members, Peer};
use crate::ids::MemberId;
use crate::mvcc::{checkpoint, pages};
use crate::node::cluster::markers::{
    INITIALIZING, RESTORING, SPLIT, WENT_BACK, WENT_BACK_ADVICE, is_marked,
};
use crate::node::options::WAL_DIR;
use crate::node::startup::BootError;
use crate::wal;

/// Rejects a directory left by an interrupted restore.
///
/// # Errors
/// The restore marker exists, or the disk failed.
pub(crate) async fn check_no_restore(disk: &Disk) -> Result<(), BootError> {
    if !is_marked(disk, RESTORING).await? {
        return Ok(());
    }
    let what = format!(
        "{RESTORING}: a snapshot restore into this data directory did not finish; move \
         its files aside and restore again"
    );
    Err(BootError::Broken(what))
}

/// Checks that the flags do not describe one of the `members` other than the store's `own`.
///
/// # Errors
/// They have another member's name and peer URLs.
pub(crate) fn check_is_own(
    members: &Members,
    own: MemberId,
    flags: &Peer,
) -> Result<(), BootError> {
    let is_described = |it: &Peer| it.name == flags.name && it.peer_urls == flags.peer_urls;
    match members.peers.get(&own) {
        Some(owner) if !is_described(owner) && members.peers.values().any(is_described) => {
            Err(BootError::OtherMember {
                owner: owner.name.clone(),
                given: flags.name.clone(),
            })
        }
        _ => Ok(()),
    }
}

/// Checks that no former peer has stopped this member.
///
/// # Errors
/// The [`SPLIT`] marker exists, or the disk failed.
pub(crate) async fn check_no_split(disk: &Disk) -> Result<(), BootError> {
    match is_marked(disk, SPLIT).await? {
        true => Err(BootError::Split),
        false => Ok(()),
    }
}

/// Checks that no peer has known a later state of this store.
///
/// # Errors
/// The [`WENT_BACK`] marker exists, or the disk failed.
pub(crate) async fn check_not_went_back(disk: &Disk) -> Result<(), BootError> {
    match is_marked(disk, WENT_BACK).await? {
        true => Err(BootError::Broken(WENT_BACK_ADVICE.to_owned())),
        false => Ok(()),
    }
}

/// Checks that a directory without a superblock is new or only partly initialized.
///
/// # Errors
/// The directory has lost its superblock, or the disk failed.
pub(crate) async fn check_is_new(disk: &Disk) -> Result<(), BootError> {
    // An interrupted initialization leaves only empty directories.
    let in_the_making = is_marked(disk, INITIALIZING).await?;
    let found = match wal::any_lane(disk, WAL_DIR).await? {
        Some(lane) => Some(lane),
        None => match checkpoint::any_file(disk).await? {
            Some(file) => Some(file),
            None => pages::any_file(disk).await?,
        },
    };
    let found = found.or(is_marked(disk, witness::NAME)
        .await?
        .then(|| witness::NAME.to_owned()));
    let Some(found) = found.or(part(disk, in_the_making).await) else {
        return Ok(());
    };
    let what = format!(
        "{}: the file is missing, but {found} holds server data; check --data-dir and \
         --wal-dir, or put the file back; a member that rejoins needs both directories empty",
        superblock::NAME
    );
    Err(BootError::Broken(what))
}

/// Whether there is no directory `dir`. Any other error is left to those who read it.
pub(super) async fn is_missing(disk: &Disk, dir: &str) -> bool {
    let listed = disk.list(dir).await;
    listed.is_err_and(|error| error.kind() == ErrorKind::NotFound)
}

/// Returns a subdirectory left by a completed initialization, if any.
async fn part(disk: &Disk, in_the_making: bool) -> Option<String> {
    for part in [WAL_DIR, checkpoint::DIR, pages::DIR] {
        if !is_missing(disk, part).await && !in_the_making {
            return Some(part.to_owned());
        }
    }
    None
}
