//! Signs of life of each core and of the log that it writes. A core that hangs cannot report that,
//! so the others look at when it last reported anything.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use crate::error::Obstacle;
use crate::ids::CoreId;

/// How often a core reports.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// Stands for no time at all.
const NEVER: u64 = u64::MAX;

#[derive(Debug)]
#[repr(align(128))]
struct CoreVitals {
    reported_ns: AtomicU64,
    /// Since when its log has had a write outstanding, and has completed none.
    log_waits_since_ns: AtomicU64,
    /// The discriminant of what holds up its shards or its log, or [`NEVER`].
    obstacle: AtomicU64,
}

#[derive(Debug)]
pub struct Vitals {
    cores: Box<[CoreVitals]>,
    /// While the member lags too far, the discriminant of the cause. Otherwise [`NEVER`].
    lag: AtomicU64,
}

impl Vitals {
    pub(crate) fn new(cores: u16) -> Self {
        let core = |_| CoreVitals {
            reported_ns: AtomicU64::new(NEVER),
            log_waits_since_ns: AtomicU64::new(NEVER),
            obstacle: AtomicU64::new(NEVER),
        };
        Self {
            cores: (0..cores).map(core).collect(),
            lag: AtomicU64::new(NEVER),
        }
    }

    /// `is_log_waiting` if the log has completed no write since the last report, but has one to do.
    pub(crate) fn report(&self, core: CoreId, is_log_waiting: bool, now_ns: u64) {
        let vitals = &self.cores[usize::from(core.0)];
        vitals.reported_ns.store(now_ns, SeqCst);
        let since = &vitals.log_waits_since_ns;
        let earliest = since.load(SeqCst).min(now_ns);
        since.store(if is_log_waiting { earliest } else { NEVER }, SeqCst);
    }

    /// Returns whether that differs from the core's last report.
    pub(crate) fn report_obstacle(&self, core: CoreId, obstacle: Option<Obstacle>) -> bool {
        let code = obstacle.map_or(NEVER, |it| it as u64);
        self.cores[usize::from(core.0)].obstacle.swap(code, SeqCst) != code
    }

    /// The first in order of those that the cores report.
    pub(crate) fn obstacle(&self) -> Option<Obstacle> {
        let code = self
            .cores
            .iter()
            .map(|core| core.obstacle.load(SeqCst))
            .min()?;
        Obstacle::ALL.get(code as usize).copied()
    }

    /// Returns whether that differs from the last report.
    pub(crate) fn report_lag(&self, cause: Option<Obstacle>) -> bool {
        let code = cause.map_or(NEVER, |it| it as u64);
        self.lag.swap(code, SeqCst) != code
    }

    /// Why the member is unfit, if it is. A core that hangs falls behind without limit, and may be
    /// the one that measures the lag.
    pub(crate) fn unfitness(&self) -> Option<Obstacle> {
        let sees_hang = |it: &CoreVitals| it.obstacle.load(SeqCst) == Obstacle::HungCore as u64;
        let lag = Obstacle::ALL.get(self.lag.load(SeqCst) as usize).copied();
        // Once an obstacle is gone, a call had better wait for the member than be refused.
        let lag = lag.filter(|it| *it == Obstacle::Slowness || self.obstacle().is_some());
        lag.or(self
            .cores
            .iter()
            .any(sees_hang)
            .then_some(Obstacle::HungCore))
    }

    /// A core whose report is overdue by more than `limit`.
    pub(crate) fn silent_core(&self, limit: Duration, now_ns: u64) -> Option<CoreId> {
        let is_overdue =
            |core: &CoreVitals| age(&core.reported_ns, now_ns) > limit + REPORT_INTERVAL;
        let at = self.cores.iter().position(is_overdue)?;
        Some(CoreId(at as u16))
    }

    /// The longest time for which a core's log has now waited for the disk.
    pub(crate) fn log_wait(&self, now_ns: u64) -> Duration {
        let wait = |core: &CoreVitals| age(&core.log_waits_since_ns, now_ns);
        self.cores.iter().map(wait).max().unwrap_or_default()
    }
}

/// Zero for [`NEVER`].
fn age(since_ns: &AtomicU64, now_ns: u64) -> Duration {
    Duration::from_nanos(now_ns.saturating_sub(since_ns.load(SeqCst)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;
    const LIMIT: Duration = Duration::from_secs(2);

    #[test]
    fn a_core_is_silent_only_once_it_has_run() {
        let vitals = Vitals::new(3);
        vitals.report(CoreId(2), false, SECOND);
        assert_eq!(vitals.silent_core(LIMIT, 3 * SECOND), None);
        assert_eq!(vitals.silent_core(LIMIT, 4 * SECOND), Some(CoreId(2)));
    }

    #[test]
    fn a_log_waits_from_its_first_report_until_a_write_completes() {
        let vitals = Vitals::new(1);
        (1..=4).for_each(|at| vitals.report(CoreId(0), true, at * SECOND));
        assert_eq!(vitals.log_wait(4 * SECOND), Duration::from_secs(3));
        vitals.report(CoreId(0), false, 5 * SECOND);
        assert_eq!(vitals.log_wait(9 * SECOND), Duration::ZERO);
    }
}
