//! The scrubber: reads all of this member's files at a limited rate, so that damage is found while
//! the member still runs. Peers repair a damaged page. The member has the content of any other file
//! in memory, and replaces it.

use std::num::NonZeroU64;
use std::rc::Rc;
use std::time::Duration;

use crate::env::activity::Activity;
use crate::env::task::{sleep, spawn_as};
use crate::error::Error;
use crate::ids::LaneId;
use crate::node::cluster::checkpoints::Checkpoints;
use crate::node::cluster::local_member::LocalMember;
use crate::node::cores::context::counts;
use crate::node::shard::lane::writer::LaneWriter;
use crate::node::shard::upkeep::verify;

/// A shorter pause between passes is raised to this.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The first pass begins this soon, or a member that restarts daily would never be scrubbed.
const FIRST_PASS: Duration = Duration::from_secs(600);

/// A damaged segment is released by the first checkpoint that covers all its entries. This many
/// are tried in one pass, with this pause.
const CHECKPOINTS_MAX: u32 = 5;
const CHECKPOINT_PAUSE: Duration = Duration::from_secs(1);

pub(crate) struct Scrubber {
    local: Rc<LocalMember>,
    checkpoints: Rc<Checkpoints>,
    /// In bytes per second.
    rate: NonZeroU64,
}

impl Scrubber {
    /// Spawns the scrubber, if it is enabled.
    pub fn spawn(local: &Rc<LocalMember>, checkpoints: &Rc<Checkpoints>) {
        if let Some(rate) = local.limits.checks.scrub_rate {
            let scrubber = Self {
                local: local.clone(),
                checkpoints: checkpoints.clone(),
                rate,
            };
            spawn_as(Activity::Check, scrubber.run());
        }
    }

    async fn run(self) {
        let interval = self.local.limits.checks.scrub_interval;
        sleep(interval.min(FIRST_PASS)).await;
        while self.pass().await.is_ok() {
            counts::add(&self.local.context.counts.checks.scrubs, 1);
            sleep(interval.max(INTERVAL_MIN)).await;
        }
    }

    /// Reads one file after the other, since the rate is the member's.
    async fn pass(&self) -> Result<(), Error> {
        let (context, rate) = (&self.local.context, self.rate);
        // Until then the member can make no checkpoint.
        if context.status.is_ready() {
            if let Some((damage, is_replaced)) = context.witness.scrub(&self.local.disk).await {
                self.local.report_damaged_file(&damage, is_replaced);
            }
            if let Err(damage) = self.checkpoints.verify_manifest().await {
                self.local
                    .report_damaged_file(&damage, self.checkpoints.make().await.is_ok());
            }
            for lane in (0..context.layout.lanes()).map(LaneId) {
                self.scrub_lane(lane).await?;
            }
        }
        for shard in self.local.shards.ids() {
            self.checkpoints.scrub_index(shard, rate).await;
            let shard = self.local.shards.at(shard);
            (shard.call(async move |it| verify::scrub(&it, rate, None).await)).await?;
        }
        Ok(())
    }

    async fn scrub_lane(&self, lane: LaneId) -> Result<(), Error> {
        let (writer, rate) = (|| LaneWriter::remote(&self.local.context, lane), self.rate);
        let scrubbed = writer().call(async move |it| Ok(it.verify(rate).await));
        let Err(damage) = scrubbed.await? else {
            return Ok(());
        };
        let (mut is_abandoned, mut is_replaced) = (false, false);
        for _ in 0..CHECKPOINTS_MAX {
            is_abandoned = is_abandoned || writer().with(LaneWriter::abandon_segments).await?;
            if is_abandoned && self.checkpoints.make().await.is_ok() {
                is_replaced = !writer().with(LaneWriter::has_abandoned_segments).await?;
            }
            if is_replaced {
                break;
            }
            sleep(CHECKPOINT_PAUSE).await;
        }
        self.local.report_damaged_file(&damage, is_replaced);
        Ok(())
    }
}
