//! Recovers the WAL, and holds it against the checkpoint and the witness. A WAL that fails is
//! damaged only if the start has looked for it in the right place.

use std::sync::Arc;

use crate::env::Disk;
use crate::format::effects;
use crate::format::identity::Identity;
use crate::format::manifest::Manifest;
use crate::format::witness::{self, Witness};
use crate::group::codec;
use crate::group::types::LogId;
use crate::node::options::WAL_DIR;
use crate::node::startup::checks::is_missing;
use crate::node::startup::{BootError, NodeOptions, covered};
use crate::wal::{self, FrameHead, LaneImage, WalError};

/// Reads all lanes of the store `owner`.
///
/// # Errors
/// `WalDir` if the log may be elsewhere. Otherwise it is damaged, unreadable or another store's.
pub(super) async fn recover(
    disk: &Disk,
    owner: Identity,
    (manifest, witness): (Option<&Arc<Manifest>>, Option<&Witness>),
    options: &NodeOptions,
) -> Result<Vec<LaneImage>, BootError> {
    let given = options.wal_dir.as_deref().map(witness::path_of);
    let recorded = witness.map(|it| &it.wal_dir);
    let wrong_place = |cause: String| BootError::WalDir(advice(&cause, given.as_deref(), recorded));
    // The log's directory is created before the superblock.
    if is_missing(disk, WAL_DIR).await {
        return Err(match (&given, recorded) {
            (None, Some(None)) => missing(),
            (None, _) => wrong_place("the data directory has no WAL".to_owned()),
            (Some(dir), _) => wrong_place(format!("--wal-dir {dir} has no WAL")),
        });
    }
    let mut keep = kept_bytes(manifest.cloned(), options.limits.replay_bytes);
    let recovered = async {
        let images = wal::recover_keeping(disk, WAL_DIR, owner, &mut keep).await?;
        let witnessed = witness.map_or(&[][..], |it| &it.lanes);
        wal::check_store(WAL_DIR, &images, witnessed, owner.store)?;
        wal::check_ends(WAL_DIR, &images, manifest.map_or(&[], |it| &it.lanes))?;
        wal::check_ends(WAL_DIR, &images, witnessed).map(|()| images)
    };
    let has_moved = recorded.is_some_and(|it| *it != given);
    let is_wrong =
        |error: &WalError| error.is_foreign() || matches!(error, WalError::EndsEarly { .. });
    match (recovered.await, manifest) {
        (Err(error), _) if has_moved && is_wrong(&error) => Err(wrong_place(error.to_string())),
        // Every start creates a segment before it can write a checkpoint.
        (Ok(images), Some(manifest)) if images.is_empty() => Err(BootError::Broken(format!(
            "{WAL_DIR}: the log is empty, but checkpoint {} exists",
            manifest.generation
        ))),
        (recovered, _) => Ok(recovered?),
    }
}

/// Fails if the log's directory is missing.
pub(super) async fn check_is_there(disk: &Disk) -> Result<(), BootError> {
    match is_missing(disk, WAL_DIR).await {
        true => Err(BootError::WalDir(advice("there is no WAL", None, None))),
        false => Ok(()),
    }
}

fn missing() -> BootError {
    BootError::Broken(format!("{WAL_DIR}: the log's directory is missing"))
}

/// What to do about `cause`, by the `--wal-dir` that is `given` and the one that is `recorded`.
fn advice(cause: &str, given: Option<&str>, recorded: Option<&Option<String>>) -> String {
    let remedy = match recorded {
        Some(Some(dir)) if given == Some(dir) => "check that its volume is mounted".to_owned(),
        Some(Some(dir)) => format!("this data directory last ran with --wal-dir {dir}"),
        Some(None) => "this data directory last ran without --wal-dir".to_owned(),
        None => {
            "check that --wal-dir is that of the last start or restore, and is mounted".to_owned()
        }
    };
    format!(
        "{cause}; {remedy}; if the WAL is gone, move this member's data aside and start it with \
         --initial-cluster-state existing, or see `stoa salvage --help`"
    )
}

/// Keeps the batches that will be replayed while they have `room`, and the header of any other.
fn kept_bytes(
    manifest: Option<Arc<Manifest>>,
    mut room: u64,
) -> impl FnMut(&FrameHead, usize) -> usize {
    move |head, len| {
        let is_covered = head.index < LogId::len(covered(manifest.as_deref(), head.group.0.into()));
        if !is_covered {
            room = room.saturating_sub(len as u64);
        }
        match head.kind == codec::NORMAL && (is_covered || room == 0) {
            true => effects::HEADER_BYTES,
            false => len,
        }
    }
}
