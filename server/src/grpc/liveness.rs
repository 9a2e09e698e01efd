//! Per-connection liveness tracking and ping rate enforcement.

use std::time::Duration;

use runtime::seam::ns;

/// The timestamps behind a connection's timeouts, in monotonic nanoseconds.
#[derive(Default)]
pub(super) struct Liveness {
    pub begun: u64,
    pub last_read: u64,
    /// Whether the peer's preface and initial SETTINGS have arrived.
    pub has_peer_settings: bool,
    /// When the outstanding keepalive ping was sent.
    pub pinged: Option<u64>,
    /// Sequence number of the incomplete frame or header block, and when it started.
    pub unfinished: Option<(u64, u64)>,
    pub draining: Option<u64>,
    /// When writes stalled, and how many bytes were queued at that time.
    pub stalled: Option<(u64, usize)>,
}

impl Liveness {
    pub fn new(now: u64) -> Self {
        Self {
            begun: now,
            last_read: now,
            ..Self::default()
        }
    }

    pub fn note_unfinished(&mut self, unfinished: Option<u64>, now: u64) {
        self.unfinished = match (self.unfinished, unfinished) {
            (Some((before, since)), Some(name)) if before == name => Some((name, since)),
            (_, name) => name.map(|name| (name, now)),
        };
    }
}

/// Number of early pings tolerated. One more closes the connection.
const STRIKES_MAX: u32 = 2;

/// Minimum ping interval on a connection without open calls.
const IDLE_MIN_TIME: Duration = Duration::from_secs(2 * 3600);

/// Enforces `--grpc-keepalive-min-time` with the rules of grpc-go's server, which etcd clients
/// expect. Times are monotonic nanoseconds.
#[derive(Debug, Default)]
pub(super) struct Pings {
    last_ns: Option<u64>,
    strikes: u32,
    /// Headers or data were sent since the last ping, which clears the strikes.
    pub has_answered: bool,
}

impl Pings {
    /// Records a ping and returns whether it exceeds the limit. `has_calls` is true if any call is
    /// open.
    pub fn is_one_too_many(&mut self, now_ns: u64, min_time: Duration, has_calls: bool) -> bool {
        let min_time = if has_calls { min_time } else { IDLE_MIN_TIME };
        let last = self.last_ns.replace(now_ns);
        if std::mem::take(&mut self.has_answered) {
            self.strikes = 0;
            return false;
        }
        let is_early = last.is_some_and(|last| now_ns < last.saturating_add(ns(min_time)));
        self.strikes += u32::from(is_early);
        self.strikes > STRIKES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;
    const MIN_TIME: Duration = Duration::from_secs(5);

    #[test]
    fn third_early_ping_exceeds_limit() {
        let mut pings = Pings::default();
        let early = (0..4).map(|at| pings.is_one_too_many(at * SECOND, MIN_TIME, true));
        assert_eq!(early.collect::<Vec<_>>(), [false, false, false, true]);
        let mut pings = Pings::default();
        let slow = |at: u64| pings.is_one_too_many(at * 5 * SECOND, MIN_TIME, true);
        assert!(!(0..100).any(slow));
    }

    #[test]
    fn responses_reset_ping_strikes_and_idle_pings_count() {
        let mut pings = Pings::default();
        let answered = |at: u64| {
            pings.has_answered = true;
            pings.is_one_too_many(at * SECOND, MIN_TIME, true)
        };
        assert!(!(0..100).any(answered));
        let mut pings = Pings::default();
        let idle = (0..4).map(|at| pings.is_one_too_many(at * 60 * SECOND, MIN_TIME, false));
        assert_eq!(idle.collect::<Vec<_>>(), [false, false, false, true]);
    }
}
