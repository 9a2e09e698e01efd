//! Finds what is sound in the files of a stopped member, for `stoa salvage` (formats.md,
//! "Salvage"). It runs no node, and writes nothing.
//!
//! The result is each key's latest version, at one revision. It is *whole* if it is proven to be
//! the store's state at that revision: the checkpoint and the log since, or the log since the
//! store's creation, have no gap up to there, and each value can be read.

mod checkpoint;
mod keys;
mod listed;
mod log;
mod page_files;
mod read_only;
mod records;
mod report;
mod revisions;
mod sources;
mod state;

use futures::future::LocalBoxFuture;

use self::checkpoint::Checkpoint;
use self::keys::Found;
pub use self::listed::Listed;
use self::log::Log;
pub use self::records::Records;
pub use self::report::{Authentication, Report};
use self::revisions::Revisions;
use self::sources::Sources;
use self::state::Replayed;
use crate::env::Disk;
use crate::node::cluster::local_member::NodeSnapshot;
use crate::node::startup::BootError;

/// Which state a salvage gives if the log has a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Preference {
    /// The revision before the gap, if that is whole.
    Whole,
    /// All that is sound, also behind the gap.
    Newest,
}

/// What a salvage has found.
pub struct Salvage {
    pub report: Report,
    /// The leases, alarms and users.
    pub state: NodeSnapshot,
    pub records: Records,
}

/// Reads the store on `disk`. Calls `progress` with the size of each read, also of later ones by
/// [`Salvage::records`]. Returns `None` if no file is sound enough to name its member.
///
/// # Errors
/// The store has another format, or may not be read.
pub fn salvage(
    disk: &Disk,
    preference: Preference,
    progress: impl Fn(usize) + 'static,
) -> LocalBoxFuture<'static, Result<Option<Salvage>, BootError>> {
    // Boxed, or each calling crate would compile the readers again.
    Box::pin(find(read_only::wrap(disk, progress), preference))
}

async fn find(disk: Disk, preference: Preference) -> Result<Option<Salvage>, BootError> {
    let Some(mut checkpoint) = Checkpoint::read(&disk).await? else {
        return Ok(None);
    };
    let log = Log::read(&disk, &checkpoint).await?;
    if log.is_missing || log.groups.iter().any(|it| it.was_purged) {
        checkpoint.expect_manifest();
    }
    let revisions = Revisions::of(&log, &checkpoint).await?;
    let sources = Sources {
        disk: &disk,
        checkpoint: &checkpoint,
        log: &log,
        revisions: &revisions,
    };
    let (found, state) = choose(&sources, preference).await?;
    let (state, report) = report::conclude(&sources, &found, state);
    let records = Records::new(
        disk.clone(),
        checkpoint.identity,
        log,
        found.records,
        found.deletes,
    );
    Ok(Some(Salvage {
        report,
        state,
        records,
    }))
}

/// Gathers the newest revision that is proven, or else all that is sound.
async fn choose(
    sources: &Sources<'_>,
    preference: Preference,
) -> Result<(Found, Replayed), BootError> {
    if let Some(revision) = sources.revisions.proven() {
        let state = Replayed::at(sources, Some(revision)).await?;
        let found = keys::gather(sources, Some(revision)).await?;
        let is_newest = found.newest_seen == revision;
        // An empty store is no use, and one from before `auth enable` would be open to all.
        let is_wanted = is_newest || preference == Preference::Whole && revision > 1;
        let is_final = is_newest || found.has_all_values();
        if is_wanted && is_final && !state.is_enabled_later() {
            return Ok((found, state));
        }
    }
    let state = Replayed::at(sources, None).await?;
    Ok((keys::gather(sources, None).await?, state))
}
