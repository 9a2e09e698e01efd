//! What the later steps of a salvage read from.

use super::checkpoint::Checkpoint;
use super::log::Log;
use super::revisions::Revisions;
use crate::env::Disk;

/// All that is left of the store.
pub(super) struct Sources<'a> {
    pub disk: &'a Disk,
    pub checkpoint: &'a Checkpoint,
    pub log: &'a Log,
    pub revisions: &'a Revisions,
}
