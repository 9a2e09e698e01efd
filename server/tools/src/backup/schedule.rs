//! When the next snapshot is due. It outlives the sessions, and a step of the wall clock does not
//! move it.

use std::time::{Duration, Instant};

use super::moment::Moment;

/// Changes of users and roles cause this many further snapshots in a row at most, and as many in
/// each interval after that: a token bucket.
const EARLY_SNAPSHOTS_MAX: u32 = 4;

const RETRY_MIN: Duration = Duration::from_secs(1);

pub struct Schedule {
    interval: Duration,
    /// When the newest snapshot was saved, or else when the process began.
    pub saved_at: Instant,
    due_at: Instant,
    /// When the bucket of early snapshots is full again.
    refilled_at: Instant,
    /// When the last attempt failed, and the wait after that.
    failure: Option<(Instant, Duration)>,
    /// Has a message when a verification has found new damage.
    damage: flume::Receiver<()>,
}

impl Schedule {
    /// `newest` is the time of the newest snapshot.
    pub fn new(interval: Duration, newest: Moment, damage: flume::Receiver<()>) -> Self {
        let (now, time) = (Instant::now(), Moment::now());
        // A snapshot from the future is of unknown age.
        let age = if newest > time {
            interval
        } else {
            time.since(newest)
        };
        Self {
            interval,
            saved_at: now,
            due_at: now + interval.saturating_sub(age),
            refilled_at: now,
            failure: None,
            damage,
        }
    }

    pub fn is_due(&mut self, has_new_users: bool) -> bool {
        if self.damage.try_recv().is_ok() {
            self.hurry();
        }
        let now = Instant::now();
        let may_be_early = self.refilled_after_another(now) <= now + self.interval;
        let is_wanted = now >= self.due_at || has_new_users && may_be_early;
        is_wanted && self.failure.is_none_or(|(at, wait)| now >= at + wait)
    }

    /// Makes a snapshot due now.
    pub fn hurry(&mut self) {
        self.due_at = Instant::now();
    }

    pub fn failed(&mut self) {
        let wait = 2 * self.failure.map_or(RETRY_MIN, |it| it.1);
        self.failure = Some((Instant::now(), wait.min(self.interval / 4)));
    }

    pub fn saved(&mut self) {
        let now = Instant::now();
        if now < self.due_at {
            self.refilled_at = self.refilled_after_another(now);
        }
        (self.saved_at, self.due_at, self.failure) = (now, now + self.interval, None);
    }

    fn refilled_after_another(&self, now: Instant) -> Instant {
        self.refilled_at.max(now) + self.interval / EARLY_SNAPSHOTS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn four_changes_of_users_in_a_row_each_get_a_snapshot() {
        let day = Duration::from_secs(86_400);
        let mut schedule = Schedule::new(day, Moment::now(), flume::bounded(1).1);
        assert!(!schedule.is_due(false));
        for change in 1..=4 {
            assert!(schedule.is_due(true), "change {change}");
            schedule.saved();
        }
        assert!(!schedule.is_due(true));
    }
}
