//! What became of a backup's timelines, and which of their files expire.

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::time::Instant;

use server::snapshot::file::SnapshotFile;

use super::directory::{Directory, Entry, Kind};
use super::error::Error;
use super::replay::Replay;
use super::settings::Settings;

/// The last snapshot of each timeline that has ended, with the first of the next. A timeline ends
/// only if the cluster cannot prove that it continues it, so its end may be the only copy of the
/// real data.
fn ends(directory: &Directory) -> impl Iterator<Item = (&Entry, &Entry)> {
    let pairs = directory.snapshots().zip(directory.snapshots().skip(1));
    pairs.filter(|(last, next)| last.timeline != next.timeline)
}

/// The timelines that the cluster is known to have left for another history, each with its last
/// revision.
pub fn replaced(directory: &Directory) -> BTreeMap<u32, i64> {
    let if_replaced = |(last, next): (&Entry, &Entry)| {
        let mut replay = Replay::after(directory, last);
        // The timeline ends where the damage begins.
        let _ = replay.finish();
        // Earlier builds made no marks.
        let is_marked = directory.find(Kind::Replaced, last.timeline).is_some();
        (is_marked || next.revision < replay.revision).then_some((last.timeline, replay.revision))
    };
    ends(directory).filter_map(if_replaced).collect()
}

/// Why the data of `timeline` cannot be trusted, if so.
pub fn suspicion(directory: &Directory, timeline: u32) -> Option<String> {
    let time = directory.find(Kind::Suspect, timeline)?.time;
    Some(format!(
        "timeline {timeline} may hold wrong data: at {time} a member was CORRUPT or differed from \
         the others, and no sound one has confirmed the timeline since"
    ))
}

/// Removes what no restore within the retention needs: all before the newest snapshot that is at
/// least that old and still intact, except the [`ends`] of timelines. No snapshot is newer than
/// `saved_at`.
pub fn prune(settings: &Settings, saved_at: Instant) -> Result<(), Error> {
    let directory = &Directory::read(&settings.dir)?;
    let (mut old, mut age) = (Vec::from_iter(directory.snapshots()), saved_at.elapsed());
    // The clock may have been wrong for any of them, so each counts for an interval at most.
    while age < settings.retention
        && let Some(newer) = old.pop()
        && let Some(older) = old.last()
    {
        age += newer.time.since(older.time).min(settings.interval);
    }
    let Some(first) = newest_intact(directory, &old) else {
        return Ok(());
    };
    let mut expired = directory.entries.clone();
    let needed = directory.segments_after(first);
    expired.retain(|it| it < first && !needed.contains(it));
    expired.retain(|it| it.timeline != first.timeline || it.kind <= Kind::Changes);
    for timeline in ends(directory).map(|(last, _)| last.timeline) {
        let snapshots = directory.snapshots().filter(|it| it.timeline == timeline);
        if let Some(last) = newest_intact(directory, &Vec::from_iter(snapshots)) {
            let needed = directory.segments_after(last);
            let is_end = |it: &Entry| it >= last || it.kind > Kind::Changes || needed.contains(it);
            expired.retain(|it| it.timeline != timeline || !is_end(it));
        }
    }
    let readers = File::open(&directory.path).map_err(|error| Error::io(&directory.path, error))?;
    if expired.is_empty() || matches!(readers.try_lock(), Err(TryLockError::WouldBlock)) {
        return Ok(());
    }
    // Snapshots go first, so that an interruption leaves none without its changes and marks.
    expired.sort_by_key(|it| it.kind);
    directory.remove(&expired)?;
    tracing::info!(files = expired.len(), "removed expired backup files");
    Ok(())
}

/// The last of `snapshots` that is intact, or else the first.
fn newest_intact<'a>(directory: &Directory, snapshots: &[&'a Entry]) -> Option<&'a Entry> {
    let is_intact = |it: &&Entry| {
        let opened = SnapshotFile::open(&directory.file(it), false, true);
        opened
            .inspect_err(|error| tracing::error!(%error, "a snapshot in the backup is damaged"))
            .is_ok()
    };
    let (first, later) = snapshots.split_first()?;
    later.iter().copied().rfind(is_intact).or(Some(*first))
}
