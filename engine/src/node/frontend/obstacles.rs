//! Finds out, on one core, what may keep the member from following its leader. That names the cause
//! of a lag, which [`super::lag`] measures.

use std::mem::replace;
use std::pin::pin;
use std::time::Duration;

use futures::future::select;

use crate::env::task::{next_period, sleep};
use crate::error::Obstacle;
use crate::node::cores::context::CoreContext;
use crate::node::cores::shared::vitals::REPORT_INTERVAL;
use crate::node::execution::shards::Shards;

/// How often a core looks whether a hang has ended.
const RECOVERY_INTERVAL: Duration = Duration::from_millis(2);

/// What the last poll has seen. A hang or a wait counts only if the next one sees it too: after a
/// pause of the whole process, every core seems to hang.
#[derive(Default)]
pub(super) struct ObstacleWatch {
    hung: bool,
    unwritten: Option<u64>,
}

impl ObstacleWatch {
    /// Waits until the next poll is due, or a hang has ended: reads are refused until a poll has
    /// seen that.
    pub async fn wait_for_poll(&self, context: &CoreContext, is_log_waiting: impl Fn() -> bool) {
        let due = next_period(REPORT_INTERVAL, context.core);
        if !self.hung {
            return due.await;
        }
        let recovered = pin!(async {
            while context.hang().is_some() {
                sleep(RECOVERY_INTERVAL).await;
                (context.vitals).report(context.core, is_log_waiting(), context.clock.now_ns());
            }
        });
        select(due, recovered).await;
    }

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
