//! When the next snapshot is due. It outlives the sessions, and a step of the wall clock does not
//! move it.

use std::time::{Duration, Instant};

use super::moment::Moment;

/// Changes of users and roles cause at most this many further snapshots in an interval.
const EARLY_SNAPSHOTS_MAX: u32 = 4;

const RETRY_MIN: Duration = Duration::from_secs(1);

pub struct Schedule {
    interval: Duration,
    /// When the newest snapshot was saved, or else when the process began.
    pub saved_at: Instant,
    due_at: Instant,
    /// When a change of users may next cause a snapshot.
    early_from: Instant,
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
            early_from: now,
            failure: None,
            damage,
        }
    }

    pub fn is_due(&mut self, has_new_users: bool) -> bool {
        if self.damage.try_recv().is_ok() {
            self.hurry();
        }
        let now = Instant::now();
        let is_wanted = now >= self.due_at || has_new_users && now >= self.early_from;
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
            self.early_from = now + self.interval / EARLY_SNAPSHOTS_MAX;
        }
        (self.saved_at, self.due_at, self.failure) = (now, now + self.interval, None);
    }
}
