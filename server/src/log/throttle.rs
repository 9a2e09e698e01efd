//! Keeps a warning that recurs from flooding the log.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// Each cause is logged at most this often.
const INTERVAL: Duration = Duration::from_secs(10);

/// The causes of one warning that a core has logged lately. The caller bounds their number.
pub struct Throttle<Cause>(Vec<(Cause, Instant)>);

impl<Cause: PartialEq> Throttle<Cause> {
    pub const fn new() -> Self {
        Self(Vec::new())
    }

    /// Whether to log `cause` now. If so, it counts as logged.
    pub fn admit(&mut self, cause: Cause) -> bool {
        self.admit_if(cause, || true)
    }

    /// Like [`Self::admit`], with a further limit that is asked only if `cause` is due.
    pub fn admit_if(&mut self, cause: Cause, has_room: impl FnOnce() -> bool) -> bool {
        self.0.retain(|(_, at)| at.elapsed() < INTERVAL);
        let is_admitted = self.0.iter().all(|(logged, _)| *logged != cause) && has_room();
        if is_admitted {
            self.0.push((cause, Instant::now()));
        }
        is_admitted
    }
}

/// Admits a number of lines each second, whatever their causes.
pub struct RateLimit {
    lines_max: u32,
    /// The start of the current second and the lines counted in it.
    current: Cell<Option<(Instant, u32)>>,
}

impl RateLimit {
    pub const fn new(lines_max: u32) -> Self {
        let current = Cell::new(None);
        Self { lines_max, current }
    }

    /// Counts a line, and returns whether it may be written.
    pub fn admit(&self) -> bool {
        let current = self
            .current
            .get()
            .filter(|(begun, _)| begun.elapsed().as_secs() == 0);
        let (begun, lines) = current.unwrap_or_else(|| (Instant::now(), 0));
        self.current.set(Some((begun, lines + 1)));
        lines < self.lines_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cause_is_admitted_once_per_interval() {
        let mut throttle = Throttle::new();
        assert!(!throttle.admit_if("memory", || false));
        assert!(throttle.admit("memory"));
        assert!(throttle.admit("watchers"));
        assert!(!throttle.admit("memory"));
        throttle.0[0].1 -= INTERVAL;
        assert!(throttle.admit("memory"));
        assert!(!throttle.admit("watchers"));
    }
}
