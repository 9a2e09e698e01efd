//! The timeout for every wait on a server, a tool or an event.

use std::time::{Duration, Instant};

/// A wait that exceeds this fails the test. It is far longer than even a busy machine needs, so
/// results do not depend on machine speed. Passing tests never wait this long.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(180);

/// Ends a polling loop after [`WAIT_TIMEOUT`].
#[derive(Clone, Copy, Debug)]
pub struct Deadline(Instant);

impl Deadline {
    pub fn start() -> Deadline {
        Deadline(Instant::now())
    }

    /// Call this once in each round of the loop.
    ///
    /// # Panics
    /// If the time is up. The panic names the caller's line.
    #[track_caller]
    pub fn check(self) {
        let is_in_time = self.0.elapsed() < WAIT_TIMEOUT;
        assert!(is_in_time, "timed out after {WAIT_TIMEOUT:?}");
    }
}
