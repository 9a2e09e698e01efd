//! Names of lanes and segments. Called by everything in `wal` that touches a directory.

use crate::ids::LaneId;

/// A lane's directory under the WAL directory `dir`.
pub(super) fn lane_dir(dir: &str, lane: LaneId) -> String {
    if dir.is_empty() {
        format!("lane-{:05}", lane.0)
    } else {
        format!("{dir}/lane-{:05}", lane.0)
    }
}

/// Parses the name of a lane directory.
pub(super) fn lane_of(name: &str) -> Option<LaneId> {
    name.strip_prefix("lane-")?.parse().ok().map(LaneId)
}

/// The path of segment `number`.
pub(super) fn segment(lane_dir: &str, number: u64) -> String {
    format!("{lane_dir}/{number:020}.seg")
}

/// Parses the number from a segment's file name.
pub(super) fn segment_of(name: &str) -> Option<u64> {
    name.strip_suffix(".seg")?.parse().ok()
}

/// The temporary path of segment `number` while it is being zero-filled.
pub(super) fn filling(lane_dir: &str, number: u64) -> String {
    format!("{lane_dir}/new-{number:020}")
}

/// Whether `name` is such a temporary file.
pub(super) fn is_filling(name: &str) -> bool {
    name.starts_with("new-")
}

/// `dir` and all its ancestors, up to the disk's root.
pub(super) fn with_parents(dir: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(dir), |&dir: &&str| match dir.rsplit_once('/') {
        Some((parent, _)) => Some(parent),
        None if dir.is_empty() => None,
        None => Some(""),
    })
}
