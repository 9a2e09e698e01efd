//! `stoa backup list` and `stoa backup verify`: what a directory can restore.

use std::fmt;

use clap::ValueEnum;
use serde_json::json;
use server::backup::records;
use server::fatal::Exit;

use super::directory::{Directory, Entry, Kind};
use super::moment::Moment;
use super::replay::{self, Replay};
use super::segment::Reader;
use super::{hash, timelines};
use crate::snapshot::status;
use crate::subcommand::print;

/// Output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Form {
    /// Lines of text.
    Simple,
    /// One JSON object.
    Json,
}

/// Revisions without a gap, from a snapshot on.
pub struct Window {
    /// Not empty.
    snapshots: Vec<Entry>,
    last_revision: i64,
    last_time: Moment,
    /// Why it ends before its timeline does, or may hold wrong data.
    damage: Option<String>,
}

impl fmt::Display for Window {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first = &self.snapshots[0];
        write!(
            f,
            "timeline {}: revisions {} to {}, {} to {}",
            first.timeline, first.revision, self.last_revision, first.time, self.last_time
        )
    }
}

/// Reads all changes, but no snapshot.
pub fn windows(directory: &Directory) -> Result<Vec<Window>, Exit> {
    let mut windows: Vec<Window> = Vec::new();
    for snapshot in directory.snapshots() {
        if let Some(last) = windows.last_mut()
            && last.snapshots[0].timeline == snapshot.timeline
            && last.last_revision >= snapshot.revision
        {
            last.snapshots.push(*snapshot);
            continue;
        }
        let mut replay = Replay::after(directory, snapshot);
        windows.push(Window {
            snapshots: vec![*snapshot],
            damage: damage(replay.finish())?.or(timelines::suspicion(directory, snapshot.timeline)),
            last_revision: replay.revision,
            last_time: replay.time,
        });
    }
    Ok(windows)
}

/// Tells damage, after which a report goes on, from other errors.
fn damage(result: Result<(), Exit>) -> Result<Option<String>, Exit> {
    match result {
        Err(Exit::BadSnapshot(why) | Exit::DiskFailed(why)) => Ok(Some(why)),
        other => other.map(|()| None),
    }
}

pub fn list(directory: &Directory, form: Form) -> Result<String, Exit> {
    let (windows, bytes) = (windows(directory)?, directory.bytes());
    if form == Form::Json {
        let windows: Vec<_> = windows.iter().map(to_json).collect();
        return Ok(json!({ "windows": windows, "bytes": bytes }).to_string() + "\n");
    }
    let (mut text, replaced) = (String::new(), timelines::replaced(directory));
    for (at, window) in windows.iter().enumerate() {
        text += &format!("{window}\n");
        let snapshots = window.snapshots.iter();
        text.extend(snapshots.map(|it| format!("  {}\n", it.name())));
        text.extend(window.damage.iter().map(|it| format!("damaged: {it}\n")));
        if replaced.get(&window.snapshots[0].timeline) == Some(&window.last_revision) {
            text += "replaced: the cluster went on with other data, so this end does not expire\n";
        }
        if let Some(next) = windows.get(at + 1) {
            let (from, to) = (window.last_time, next.snapshots[0].time);
            text += &format!("gap: nothing between {from} and {to} can be restored\n");
        }
    }
    Ok(text + &format!("{} in all\n", status::human(bytes)))
}

fn to_json(window: &Window) -> serde_json::Value {
    let first = &window.snapshots[0];
    json!({
        "timeline": first.timeline,
        "first_revision": first.revision,
        "last_revision": window.last_revision,
        "first_time": first.time.to_string(),
        "last_time": window.last_time.to_string(),
        "snapshots": window.snapshots.iter().map(Entry::name).collect::<Vec<_>>(),
        "damage": window.damage,
    })
}

/// Reads every file, and checks that the changes lead from each snapshot to the next.
pub fn verify(directory: &Directory) -> Result<String, Exit> {
    let (mut faults, mut previous) = (Vec::new(), None);
    for entry in &directory.entries {
        let checked = match entry.kind {
            Kind::Snapshot => check_snapshot(directory, entry, &mut previous),
            Kind::Changes => Reader::open(directory, entry).and_then(|mut reader| {
                while reader.next()?.is_some() {}
                Ok(())
            }),
            Kind::Replaced | Kind::Suspect => Ok(()),
        };
        faults.extend(damage(checked)?);
    }
    let windows = windows(directory)?;
    faults.extend(windows.iter().filter_map(|it| it.damage.clone()));
    faults.sort();
    faults.dedup();
    match faults.is_empty() {
        true => Ok(format!("{} files are intact\n", directory.entries.len())),
        false => Err(Exit::BadSnapshot(faults.join("; "))),
    }
}

/// `previous` is the last intact snapshot, and is updated.
fn check_snapshot(
    directory: &Directory,
    entry: &Entry,
    previous: &mut Option<Entry>,
) -> Result<(), Exit> {
    let file = replay::open_at(directory, entry, entry.revision)?;
    file.verify()?;
    let compacted = records::read_end(&file)?.compacted;
    let found = hash::of(&file, compacted)?;
    if found.revision != entry.revision {
        return Err(file.bad(&format!("it holds revision {}", found.revision)));
    }
    let (name, hash) = (entry.name(), found.hash);
    print(&format!("{name}: hash {hash}, compacted at {compacted}\n"));
    let previous = previous.replace(*entry);
    if let Some(previous) = previous.filter(|it| it.timeline == entry.timeline) {
        let replayed = replay::open_at(directory, &previous, entry.revision)?;
        if hash::of(&replayed, compacted)? != found {
            let what = format!("it differs from {} with its changes", previous.name());
            return Err(file.bad(&what));
        }
    }
    Ok(())
}
