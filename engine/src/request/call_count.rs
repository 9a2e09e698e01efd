//! Tells whether a core is quiet. A lone call goes the way that wakes the fewest cores, whereas
//! many share their wake-ups anyway, and go the way with the fewest steps.

use std::sync::Arc;

const QUIET_CALLS_MAX: usize = 4;

/// A core's calls of one kind that are in flight.
#[derive(Debug, Default)]
pub struct CallCount(Arc<()>);

impl CallCount {
    /// Counts a call until the result is dropped, on any core.
    pub fn enter(&self) -> impl Send + use<> {
        self.0.clone()
    }

    /// Whether one more call would still be one of few.
    pub fn is_quiet(&self) -> bool {
        Arc::strong_count(&self.0) <= QUIET_CALLS_MAX
    }
}
