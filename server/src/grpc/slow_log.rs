//! Under overload every request is slow, and a warning for each would add to the load. So a core
//! logs the first few of each period, and sums up the rest.

use std::cell::Cell;
use std::time::Duration;

/// The slow requests of a period that get lines of their own.
const LOGGED_MAX: u64 = 20;

#[derive(Debug, Default)]
pub struct SlowLog {
    requests: Cell<u64>,
    /// The time and the method of the slowest that was not logged.
    slowest: Cell<Option<(Duration, &'static str)>>,
}

impl SlowLog {
    /// Counts a slow request, and returns whether to log it.
    pub(super) fn admit(&self, took: Duration, method: &'static str) -> bool {
        self.requests.update(|count| count + 1);
        let is_logged = self.requests.get() <= LOGGED_MAX;
        if !is_logged {
            self.slowest
                .update(|slowest| slowest.max(Some((took, method))));
        }
        is_logged
    }

    /// Ends the period.
    pub fn sum_up(&self) {
        let count = self.requests.take().saturating_sub(LOGGED_MAX);
        if let Some((slowest, method)) = self.slowest.take() {
            tracing::warn!(count, ?slowest, method, "more requests took too long");
        }
    }
}
