//! A shard's side of its WAL lane, which this core or another one writes. All shards of a lane
//! share its syncs.

mod remote;
mod remote_appends;
pub(crate) mod writer;

use std::rc::Rc;
use std::sync::Arc;

use self::remote::{RemoteLane, Unanswered};
use crate::group::lane_access::LaneAccess;
use crate::group::outgoing::Outgoing;
use crate::ids::{LaneId, ShardId};
use crate::node::cores::context::CoreContext;
use crate::wal::{BypassWriter, Lane, LaneOptions, Room};

/// When the log cannot allocate another segment, the last 1/N of the current one is reserved for
/// admitted writes and checkpoints.
const CHANGES_KEPT: u64 = 8;

/// Likewise, the last 1/N is reserved for deletes, revokes and compactions. Puts wait while less is
/// left.
const DELETES_KEPT: u64 = 2;

/// How a core's frames reach their lane.
pub(crate) enum CoreLane {
    Own(Lane),
    Remote(Rc<BypassWriter>),
}

pub(crate) struct ShardLane {
    pub id: LaneId,
    pub room: Arc<Room>,
    pub segment_bytes: u64,
    pub access: Rc<dyn LaneAccess>,
    /// If another core writes the lane.
    pub remote: Option<Rc<Unanswered>>,
}

impl ShardLane {
    pub fn new(
        context: &Rc<CoreContext>,
        shard: ShardId,
        lane: &CoreLane,
        options: LaneOptions,
    ) -> Self {
        let id = context.layout.lane(shard);
        let (access, remote): (Rc<dyn LaneAccess>, _) = match lane {
            CoreLane::Own(lane) => (Rc::new(Outgoing::new(lane.clone())), None),
            CoreLane::Remote(bypass) => {
                let sent = Rc::<Unanswered>::default();
                let remote = RemoteLane {
                    context: context.clone(),
                    shard,
                    bypass: bypass.clone(),
                    sent: sent.clone(),
                    sent_bytes_max: options.queue_bytes / usize::from(context.shards),
                };
                (Rc::new(remote), Some(sent))
            }
        };
        Self {
            id,
            room: context.space.room_in(id).clone(),
            segment_bytes: options.segment_bytes,
            access,
            remote,
        }
    }

    /// Whether the log cannot grow and only the space for admitted writes is left.
    pub fn is_exhausted(&self) -> bool {
        !self.has_left(CHANGES_KEPT)
    }

    /// Whether the log cannot grow and only the space reserved for deletes is left.
    pub fn is_short(&self) -> bool {
        !self.has_left(DELETES_KEPT)
    }

    /// Whether the log can grow or has more than `1 / part` of a segment left.
    fn has_left(&self, part: u64) -> bool {
        let left = self.room.left_bytes();
        left.is_none_or(|left| left > self.segment_bytes / part)
    }
}
