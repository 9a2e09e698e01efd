//! Automatic compaction by time or revision count, configured by `--auto-compaction-mode` and
//! `--auto-compaction-retention` (`server/etcdserver/api/v3compactor`). The policy is a pure state
//! machine that core 0 drives with the current time and revision.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use crate::env::task::sleep;
use crate::error::Error;
use crate::node::cluster::local_member::LocalMember;
use crate::node::cluster::reign::Reign;
use crate::node::options::AutoCompaction;

const HOUR: Duration = Duration::from_secs(3600);

/// Check interval in revision mode.
const REVISION_EVERY: Duration = Duration::from_secs(5 * 60);

/// Lower bound on the check interval, however short the retention.
const INTERVAL_MIN: Duration = Duration::from_millis(10);

/// Readiness poll interval during startup.
const READY_EVERY: Duration = Duration::from_millis(100);

/// Revision samples per retention period, or per hour if the retention is longer.
const SAMPLES: u32 = 10;

/// Decides when to compact and at which revision.
#[derive(Debug)]
pub(crate) struct Compactor {
    mode: AutoCompaction,
    /// The current revision at each check, oldest first. Periodic mode only.
    seen: VecDeque<i64>,
    /// Revision of the last automatic compaction.
    last: i64,
    /// Time of the last automatic compaction, or of creation before the first.
    since_ns: u64,
    /// The first full retention period has elapsed.
    is_running: bool,
}

impl Compactor {
    /// Starts at time `now_ns` with `revision` as the current revision.
    pub fn new(mode: AutoCompaction, revision: i64, now_ns: u64) -> Self {
        Self {
            mode,
            seen: VecDeque::from([revision]),
            last: 0,
            since_ns: now_ns,
            is_running: false,
        }
    }

    /// Time between checks, or `None` if auto-compaction is off.
    pub fn interval(&self) -> Option<Duration> {
        match self.mode {
            AutoCompaction::Off => None,
            AutoCompaction::Periodic(retention) => {
                Some((retention.min(HOUR) / SAMPLES).max(INTERVAL_MIN))
            }
            AutoCompaction::Revision(_) => Some(REVISION_EVERY),
        }
    }

    /// Returns the revision to compact at, if a compaction is due. Called once per interval.
    pub fn look(&mut self, revision: i64, now_ns: u64) -> Option<i64> {
        let at = match self.mode {
            AutoCompaction::Off => return None,
            AutoCompaction::Revision(kept) => revision - kept,
            AutoCompaction::Periodic(retention) => {
                let oldest = self.seen.front().copied()?;
                let wait = if self.is_running {
                    retention.min(HOUR)
                } else {
                    retention
                };
                let waited = Duration::from_nanos(now_ns.saturating_sub(self.since_ns));
                if waited < wait { 0 } else { oldest }
            }
        };
        (at > 0 && at != self.last).then_some(at)
    }

    /// Samples the current revision. Called at the end of each check.
    pub fn note(&mut self, revision: i64) {
        let AutoCompaction::Periodic(retention) = self.mode else {
            return;
        };
        let interval = self.interval().unwrap_or(INTERVAL_MIN);
        let kept = (retention.as_nanos() / interval.as_nanos()) as usize + 1;
        self.seen.push_back(revision);
        while self.seen.len() > kept {
            self.seen.pop_front();
        }
    }

    /// Records that the store is compacted at `at`, whether by this compactor or an earlier
    /// request.
    pub fn done(&mut self, at: i64, now_ns: u64) {
        self.last = at;
        self.since_ns = now_ns;
        self.is_running = true;
    }
}

/// Task that runs auto-compaction. Returns immediately if it is off.
pub(crate) async fn run(local: Rc<LocalMember>) {
    let (context, mode) = (&local.context, local.limits.auto_compaction);
    let (order, now) = (&context.order, || context.clock.now_ns());
    while mode != AutoCompaction::Off && !context.status.is_ready() {
        if context.stopped().is_some() {
            return;
        }
        sleep(READY_EVERY).await;
    }
    let compact = async |revision| {
        context.alarms.check_writable()?;
        let physical = false;
        Reign::remote(context)
            .limited(0)
            .call(async move |reign| reign.compact(revision, physical, None).await)
            .await
    };
    let mut compactor = Compactor::new(mode, order.settled(), now());
    while let Some(interval) = compactor.interval() {
        sleep(interval).await;
        if context.stopped().is_some() {
            return;
        }
        // Only the leader compacts, but every member samples revisions so that a new leader can
        // continue the schedule.
        if order.is_open()
            && !context.alarms.is_standby()
            && let Some(at) = compactor.look(order.settled(), now())
        {
            match compact(at).await {
                Ok(_) | Err(Error::Compacted) => {
                    tracing::info!(revision = at, "auto compaction completed");
                    compactor.done(at, now());
                }
                Err(error) => tracing::warn!(revision = at, %error, "auto compaction failed"),
            }
        }
        compactor.note(order.settled());
    }
}

#[cfg(test)]
mod tests;
