//! Finds out, on one core, what keeps the member from following its leader.

use std::mem::replace;

use crate::error::Obstacle;
use crate::node::execution::shards::Shards;

/// What the last poll has seen. A hang or a wait counts only if the next one sees it too: after a
/// pause of the whole process, every core seems to hang.
#[derive(Default)]
pub(super) struct ObstacleWatch {
    hung: bool,
    unwritten: Option<u64>,
}

impl ObstacleWatch {
    pub fn poll(&mut self, shards: &Shards, needs_checkpoint: bool) -> Option<Obstacle> {
        let context = &shards.context;
        let hangs = replace(&mut self.hung, context.hang().is_some()) && self.hung;
        let unwritten = shards.owned().find_map(|it| it.group.first_unwritten());
        let is_log_stuck =
            replace(&mut self.unwritten, unwritten) == unwritten && unwritten.is_some();
        let is_held_back = shards.owned().any(|it| it.applier.is_held_back());
        if hangs && context.hung_core().is_some() {
            Some(Obstacle::HungCore)
        } else if context.status.reign().is_some() {
            // A leader hands over if another member can do better.
            None
        } else if is_held_back && context.index_memory.is_exhausted() {
            Some(Obstacle::FullMemory)
        } else if (is_held_back || is_log_stuck) && context.space.is_full() {
            Some(Obstacle::FullDisk)
        } else if needs_checkpoint {
            Some(Obstacle::PurgedLog)
        } else {
            hangs.then_some(Obstacle::HungDisk)
        }
    }
}
