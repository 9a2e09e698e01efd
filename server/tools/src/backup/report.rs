//! `stoa backup list`: what a directory can restore.

use std::fmt;

use clap::ValueEnum;
use serde_json::json;

use super::directory::{Directory, Entry};
use super::error::Error;
use super::moment::Moment;
use super::replay::Replay;
use super::timelines;
use crate::snapshot::status;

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
    pub damage: Option<String>,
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

/// Reads all changes, but of the snapshots only the beginning.
pub fn windows(directory: &Directory) -> Result<Vec<Window>, Error> {
    let mut windows: Vec<Window> = Vec::new();
    for snapshot in directory.whole_snapshots() {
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
pub fn damage(result: Result<(), Error>) -> Result<Option<String>, Error> {
    match result {
        Err(error) if error.is_damage() => Ok(Some(error.to_string())),
        other => other.map(|()| None),
    }
}

pub fn list(directory: &Directory, form: Form) -> Result<String, Error> {
    let (windows, bytes) = (windows(directory)?, directory.bytes());
    let mut damaged = Vec::new();
    for snapshot in directory.snapshots() {
        damaged.extend(damage(directory.open_snapshot(snapshot).map(drop))?);
    }
    if form == Form::Json {
        let windows: Vec<_> = windows.iter().map(to_json).collect();
        let list = json!({ "windows": windows, "damaged_snapshots": damaged, "bytes": bytes });
        return Ok(list.to_string() + "\n");
    }
    let (mut text, replaced) = (String::new(), timelines::replaced(directory));
    for (at, window) in windows.iter().enumerate() {
        text += &format!("{window}\n");
        let snapshots = window.snapshots.iter();
        text.extend(snapshots.map(|it| format!("  {}\n", it.name())));
        text.extend(window.damage.iter().map(|it| format!("damaged: {it}\n")));
        let (timeline, next) = (window.snapshots[0].timeline, windows.get(at + 1));
        if replaced.get(&timeline) == Some(&window.last_revision) {
            text += "replaced: the cluster went on with other data, so this end does not expire\n";
        } else if next.is_some_and(|it| it.snapshots[0].timeline != timeline) {
            text += "kept: the cluster may have lost this data, so this end does not expire\n";
        }
        if let Some(next) = next {
            let (from, to) = (window.last_time, next.snapshots[0].time);
            text += &format!("gap: nothing between {from} and {to} can be restored\n");
        }
    }
    text.extend(damaged.iter().map(|it| format!("damaged: {it}\n")));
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
