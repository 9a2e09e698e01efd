//! Checks all files of a backup: for `stoa backup verify`, and on a schedule while it runs.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{Advice, fadvise};
use server::snapshot::records;

use super::directory::{Directory, Entry, Kind};
use super::error::Error;
use super::metrics::Metrics;
use super::report::{self, damage};
use super::segment::Reader;
use super::settings::Settings;
use super::{hash, replay};

/// How often the schedule looks for the first snapshot.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Reads every file, and checks that the changes lead from each snapshot to the next. `tell` gets a
/// line for each snapshot.
pub fn verify(directory: &Directory, tell: fn(&str)) -> Result<(), Error> {
    let (mut faults, mut previous) = (Vec::new(), None);
    for entry in &directory.entries {
        // So that the check reads the disk, not the cache.
        let _ = File::open(directory.file(entry)).map(|it| fadvise(it, 0, None, Advice::DontNeed));
        let checked = match entry.kind {
            Kind::Snapshot => check_snapshot(directory, entry, &mut previous, tell),
            Kind::Changes => Reader::open(directory, entry).and_then(|mut reader| {
                while reader.next_batch()?.is_some() {}
                Ok(())
            }),
            Kind::Replaced | Kind::Suspect => Ok(()),
        };
        faults.extend(damage(checked)?);
    }
    faults.extend(
        report::windows(directory)?
            .into_iter()
            .filter_map(|it| it.damage),
    );
    faults.sort();
    faults.dedup();
    match faults.is_empty() {
        true => Ok(()),
        false => Err(Error::Faults(faults)),
    }
}

/// `previous` is the last intact snapshot, and is updated.
fn check_snapshot(
    directory: &Directory,
    entry: &Entry,
    previous: &mut Option<Entry>,
    tell: fn(&str),
) -> Result<(), Error> {
    let bad = |what: String| Err(Error::damaged(&directory.file(entry), what));
    let file = directory.open_snapshot(entry)?;
    file.verify()?;
    let compacted = records::read_end(&file)?.compacted;
    let found = hash::of(&file, compacted)?;
    if found.revision != entry.revision {
        return bad(format!("it holds revision {}", found.revision));
    }
    let (name, hash) = (entry.name(), found.etcd_hash);
    tell(&format!("{name}: hash {hash}, compacted at {compacted}\n"));
    let previous = previous.replace(*entry);
    if let Some(previous) = previous.filter(|it| it.timeline == entry.timeline) {
        let replayed = replay::open_at(directory, &previous, entry.revision)?;
        let replayed = hash::of(&replayed, compacted)?;
        if (replayed.revision, replayed.hash) != (found.revision, found.hash) {
            return bad(format!(
                "it differs from {} with its changes",
                previous.name()
            ));
        }
    }
    Ok(())
}

/// Verifies as soon as there is a snapshot, so that restarts cannot put it off, and then again and
/// again. Tells `damage` of new faults.
pub fn repeat(settings: &Settings, metrics: &Metrics, damage: &flume::Sender<()>) {
    // A member may share this host.
    let _ = runtime::background::lower_priority();
    while Directory::read_and_hold(&settings.dir).is_err() {
        std::thread::sleep(LOOK_EVERY);
    }
    let mut known = Vec::new();
    loop {
        let faults = faults_in(&settings.dir);
        metrics.verified(faults.len());
        for fault in faults.iter().filter(|it| !known.contains(*it)) {
            tracing::error!(fault, "the backup is damaged");
            let _ = damage.try_send(());
        }
        tracing::info!(faults = faults.len(), "verified the backup");
        std::thread::sleep(match faults.is_empty() {
            true => settings.verify_interval,
            // So that the alert ends soon after the damaged files are gone.
            false => settings.verify_interval.min(settings.interval),
        });
        known = faults;
    }
}

fn faults_in(dir: &Path) -> Vec<String> {
    // Pruning must not wait for every verification, but what it removes meanwhile looks lost.
    let unheld = Directory::read_and_hold(dir).map(|it| it.0);
    let verified = unheld.and_then(|it| verify(&it, |_| ()));
    match verified.or_else(|_| verify(&Directory::read_and_hold(dir)?.0, |_| ())) {
        Ok(()) => Vec::new(),
        Err(Error::Faults(faults)) => faults,
        Err(other) => vec![other.to_string()],
    }
}
