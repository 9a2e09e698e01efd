//! The Raft term that a cluster continues from when it goes back to older data.
//!
//! Clients such as Patroni reject responses whose term is below one that they have seen under the
//! same cluster ID. A snapshot or a lone survivor does not know how far the term rose elsewhere, so
//! the term continues from the time in milliseconds, which rises faster than elections happen.

use std::time::{SystemTime, UNIX_EPOCH};

/// A term above any that a cluster can have reached by now.
pub fn above_all_earlier() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_millis() as u64)
}
