//! The latest slow syncs of the process's WAL lanes, by which a slow request tells this member's
//! disk from the rest of the quorum.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

const SLOW: Duration = Duration::from_millis(10);
const KEPT: usize = 64;

/// When each ended, and how long it took.
static SYNCS: Mutex<VecDeque<(Instant, Duration)>> = Mutex::new(VecDeque::new());

/// Notes a sync that has just ended.
pub fn note(took: Duration) {
    if took >= SLOW {
        let mut syncs = SYNCS.lock().unwrap_or_else(PoisonError::into_inner);
        syncs.truncate(KEPT - 1);
        syncs.push_front((Instant::now(), took));
    }
}

/// The longest that ended within the last `period`.
pub fn longest(period: Duration) -> Option<Duration> {
    let syncs = SYNCS.lock().unwrap_or_else(PoisonError::into_inner);
    let within = syncs.iter().take_while(|it| it.0.elapsed() <= period);
    within.map(|it| it.1).max()
}
