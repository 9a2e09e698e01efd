//! Which core owns each shard, and which writes each WAL lane.

use crate::ids::{CoreId, LaneId, ShardId};

/// Shards go round the cores, and the cores that own any go round the lanes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    /// Cores `0..owners` own shards.
    owners: u16,
    lanes: u16,
}

impl Layout {
    /// A layout with at most `lanes` lanes. No lane is without a shard.
    pub fn new(cores: u16, shards: u16, lanes: u16) -> Self {
        let owners = cores.min(shards).max(1);
        let lanes = lanes.clamp(1, owners);
        Self { owners, lanes }
    }

    pub fn lanes(self) -> u16 {
        self.lanes
    }

    pub fn owner(self, shard: ShardId) -> CoreId {
        CoreId(shard.0 % self.owners)
    }

    pub fn lane(self, shard: ShardId) -> LaneId {
        LaneId(self.owner(shard).0 % self.lanes)
    }

    /// The last of the cores that share `lane`. The first ones may have a shard more, and core 0
    /// does the node-wide work.
    pub fn writer(self, lane: LaneId) -> CoreId {
        CoreId(self.owners - 1 - (self.owners - 1 - lane.0) % self.lanes)
    }

    /// The lane that `core` writes, if any.
    pub fn written_by(self, core: CoreId) -> Option<LaneId> {
        Some(LaneId(core.0 % self.lanes)).filter(|lane| self.writer(*lane) == core)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writers(layout: Layout) -> Vec<u16> {
        let lanes = (0..layout.lanes()).map(LaneId);
        lanes.map(|lane| layout.writer(lane).0).collect()
    }

    #[test]
    fn shards_use_all_cores_however_many_lanes_there_are() {
        for lanes in 1..=3 {
            let layout = Layout::new(3, 5, lanes);
            let owners = [0, 1, 2, 3, 4].map(|shard| layout.owner(ShardId(shard)).0);
            assert_eq!(owners, [0, 1, 2, 0, 1]);
        }
    }

    #[test]
    fn lane_is_written_by_the_last_core_that_uses_it() {
        assert_eq!(writers(Layout::new(4, 8, 1)), [3]);
        assert_eq!(writers(Layout::new(3, 8, 2)), [2, 1]);
        assert_eq!(writers(Layout::new(4, 8, 4)), [0, 1, 2, 3]);
    }

    #[test]
    fn core_without_shards_writes_no_lane() {
        assert_eq!(writers(Layout::new(8, 1, 1)), [0]);
        let layout = Layout::new(4, 2, 4);
        let written = [0, 1, 2, 3].map(|core| layout.written_by(CoreId(core)));
        assert_eq!(written, [Some(LaneId(0)), Some(LaneId(1)), None, None]);
    }
}
