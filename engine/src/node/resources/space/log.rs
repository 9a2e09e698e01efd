//! Decides what a WAL lane may do about a lack of space. The lane never decides: it reports that it
//! is starved of segments or stalled in a write, and tries again when it is told to.

use std::sync::Arc;

use bytes::Bytes;

use super::{DiskSpace, reserve};
use crate::env::Disk;
use crate::env::task::spawn;
use crate::limits::BLOCK_BYTES;
use crate::wal::{FrameHead, Lane, WalError};

/// How far a member is from serving, which decides who gets the space of the reserve.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// A sole member needs only to log its election.
    Electing,
    /// A member of a cluster makes no checkpoint before it has caught up, and for that its log has
    /// to grow.
    CatchingUp,
    Serving,
}

pub(crate) struct LogSpace {
    pub lane: Lane,
    pub disk: Disk,
    pub space: Arc<DiskSpace>,
    pub reserve_total_bytes: u64,
}

impl LogSpace {
    /// To be called before the lane runs.
    pub fn begin(&self, stage: Stage) {
        let space = self.space.clone();
        self.lane.leave_free(move || space.kept_from_log_bytes());
        self.lane.defer_spares(!self.may_grow(stage));
    }

    /// A released reserve is meant for a checkpoint.
    fn may_grow(&self, stage: Stage) -> bool {
        stage == Stage::CatchingUp || !self.space.is_reserve_released()
    }

    /// Retries what ran out of space. To be called periodically.
    pub fn poll(&self, stage: Stage) {
        let lane = &self.lane;
        if lane.is_stalled() {
            let (disk, space) = (self.disk.clone(), self.space.clone());
            spawn(reserve::give_to_log(
                lane.clone(),
                disk,
                space,
                self.reserve_total_bytes,
            ));
        }
        lane.defer_spares(!self.may_grow(stage));
        if !lane.is_starved() {
            return;
        }
        // Queued frames cannot wait for the checkpoint, which may be waiting for them.
        if self.may_grow(stage) || lane.is_stranded() {
            lane.retry_space();
        }
        if stage == Stage::Electing && lane.left_bytes() < BLOCK_BYTES as u64 {
            let lane = lane.clone();
            spawn(async move { lane.make_room().await });
        }
    }

    /// Logs what a checkpoint needs before it can release segments, in reserved space if necessary.
    pub async fn append_for_checkpoint(
        &self,
        frames: &[(FrameHead, Bytes)],
    ) -> Result<(), WalError> {
        match self.lane.append_durably(frames).await {
            Err(WalError::NoSpace) => {
                self.lane.make_room().await;
                self.lane.append_durably(frames).await
            }
            appended => appended,
        }
    }
}
