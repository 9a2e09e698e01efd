//! Where a shard begins at a start.

use crate::format::manifest::Manifest;
use crate::group::codec::{self, position};
use crate::group::types::{LogId, Members};
use crate::ids::Epoch;
use crate::node::shard::ShardId;

/// A shard's position in the checkpoint.
pub(crate) struct Base {
    pub settled: i64,
    pub epoch: Epoch,
    pub generation: u64,
    pub applied: Option<LogId>,
    pub members: Option<Members>,
}

impl Base {
    pub fn of(manifest: Option<&Manifest>, id: ShardId) -> Self {
        let Some(manifest) = manifest else {
            return Self {
                settled: 1,
                epoch: Epoch(0),
                generation: 0,
                applied: None,
                members: None,
            };
        };
        let group = manifest.groups.get(id.0 as usize);
        let applied = group.and_then(|group| group.last.as_ref()).map(position);
        Self {
            settled: manifest.settled,
            epoch: Epoch(manifest.epoch),
            generation: manifest.generation,
            applied,
            members: group.and_then(|it| codec::read_checkpointed(id.group(), &it.membership)),
        }
    }
}
