//! How slow a simulated cluster's links and disks are, and the timing and limits of its members.

use std::rc::Rc;
use std::time::Duration;

use engine::env::memory::SyncDelay;
use engine::group::Timing;
use engine::limits;
use engine::node::startup::NodeOptions;
use server::grpc::Limits;

use super::{Cluster, ClusterPlan, Trial, shortages};
use crate::sim::member::Member;
use crate::sim::stream::Stream;
use crate::sim::{executor, tasks};

const ELECTION_MS_DEFAULT: u64 = 1000;

/// A lane's queue that a few large writes fill.
pub(super) const SMALL_QUEUE_BYTES: usize = 12 << 10;

/// The same on all members.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub election_ms: u64,
    /// The most unsettled revisions.
    pub window: u64,
    pub apply_step_bytes: usize,
    pub expire_max: usize,
    pub page_file_bytes: u64,
    /// 0 for none.
    pub quota_bytes: u64,
    pub token_ttl: Option<Duration>,
    pub put_weight_bytes: usize,
    /// The budget of all cores together for unread responses.
    pub unread_bytes_max: usize,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            election_ms: ELECTION_MS_DEFAULT,
            window: limits::UNSETTLED_MAX,
            apply_step_bytes: limits::APPLY_STEP_BYTES,
            expire_max: limits::EXPIRE_MAX,
            page_file_bytes: limits::PAGE_FILE_BYTES,
            quota_bytes: 0,
            token_ttl: None,
            put_weight_bytes: Limits::default().put_weight_bytes,
            unread_bytes_max: Limits::default().core_unread_bytes_max,
        }
    }
}

impl Settings {
    /// How many times longer than usual things take.
    pub fn stretch(self) -> u32 {
        self.election_ms.div_ceil(ELECTION_MS_DEFAULT) as u32
    }

    pub fn server_limits(self) -> Limits {
        Limits {
            put_weight_bytes: self.put_weight_bytes,
            core_unread_bytes_max: self.unread_bytes_max,
            ..Limits::default()
        }
    }

    pub fn apply(self, options: &mut NodeOptions) {
        options.timing = Timing {
            heartbeat_ms: self.election_ms / 10,
            election_ms: self.election_ms,
        };
        options.ttl_min_s = options.timing.ttl_min_s();
        let half_a_segment = options.lane.segment_bytes as usize / 2;
        options.limits.batch_bytes_max = limits::BATCH_BYTES_MAX.min(half_a_segment);
        options.limits.apply_step_bytes = self.apply_step_bytes;
        options.limits.expire_max = self.expire_max;
        options.limits.page_file_bytes = self.page_file_bytes;
        options.limits.token_ttl = self.token_ttl.unwrap_or(options.limits.token_ttl);
    }
}

impl Cluster {
    /// Call it before any member starts.
    pub(super) fn draw_settings(&mut self, plan: &ClusterPlan) {
        let (mut random, mut settings) = (Stream::Settings.of(plan.seed), Settings::default());
        if plan.is_slow {
            let (round_trip_ms, sync_ms) =
                (random.pick(&[100, 270, 400]), random.between(200, 1000));
            let (round_trip_ms, sync_ms) =
                random.pick(&[(round_trip_ms, 0), (0, sync_ms), (round_trip_ms, sync_ms)]);
            self.net
                .round_trip
                .set(Duration::from_millis(round_trip_ms));
            let sync = Duration::from_millis(sync_ms);
            for member in &self.net.members {
                member.sync_time.set((sync / 2, sync));
            }
            settings.election_ms = ELECTION_MS_DEFAULT.max(10 * round_trip_ms).max(4 * sync_ms);
        }
        if plan.has_small_limits {
            settings.window = random.pick(&[16, 32, 64]);
            settings.apply_step_bytes = random.pick(&[1, 1 << 10, settings.apply_step_bytes]);
            settings.expire_max = random.pick(&[2, 16, settings.expire_max]);
            self.shape.queue_bytes = random.pick(&[SMALL_QUEUE_BYTES, self.shape.queue_bytes]);
        }
        match plan.trial {
            Some(Trial::HungDisk) if !random.one_in(4) => {
                self.shape.queue_bytes = SMALL_QUEUE_BYTES
            }
            Some(Trial::Backlog) => settings.apply_step_bytes = 1,
            Some(Trial::Expiries) if !random.one_in(4) => {
                // So that the revoke waits for another core.
                self.shape.shards = self.shape.shards.max(Some(2));
            }
            _ => {}
        }
        self.net.is_framed.set(plan.is_framed);
        settings.token_ttl = Some(Duration::from_secs(5) * settings.stretch());
        if plan.grows_old || plan.shortage.is_some() || random.one_in(2) {
            settings.page_file_bytes = 64 << 10;
            self.kept_log_bytes.update(|bytes| bytes.min(128 << 10));
        }
        if plan.grows_old {
            // No call of the light load may fail, so a follower must be able to lag by a few puts.
            self.kept_log_bytes.set(128 << 10);
        }
        if !plan.is_slow && plan.trial.is_none() && random.one_in(8) {
            self.net.round_trip.set(Duration::from_millis(20));
        }
        if plan.has_flood {
            // So that a few writes fill the window.
            settings.put_weight_bytes = random.pick(&[128 << 10, 512 << 10]);
        }
        self.checkpoints_leases.set(plan.grows_old);
        self.settings.set(settings);
        if let Some(shortage) = plan.shortage {
            shortages::impose(self, shortage, &mut random);
        }
    }

    pub(super) fn election_timeout(&self) -> Duration {
        Duration::from_millis(self.settings.get().election_ms)
    }

    /// The most that distance and slow disks add to the commit of one entry.
    pub(super) fn commit_time(&self) -> Duration {
        let syncs = self.members().map(|member| member.sync_time.get().1);
        self.net.round_trip.get() + syncs.max().unwrap_or_default()
    }
}

/// Makes a member's disk take its [`Member::sync_time`].
pub(super) fn delay_syncs(member: &Member) {
    let (least, most) = member.sync_time.get();
    let delay: SyncDelay = Rc::new(move || {
        let share = (executor::current().entropy() % 101) as u32;
        Box::pin(tasks::sleep(least + (most - least) * share / 100))
    });
    let disk = member.disk.borrow();
    disk.delay_syncs((!most.is_zero()).then_some(delay));
}
