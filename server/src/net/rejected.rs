//! Logs rejected TLS connections with etcd's messages, which operators and their tools search for.
//! Also rate-limits log lines that unauthenticated peers can trigger.

use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::tls::go_errors;

/// Maximum lines per core per [`RATE_INTERVAL`], so that strangers cannot fill the disk.
const LINES_MAX: u32 = 20;

const RATE_INTERVAL: Duration = Duration::from_secs(1);

thread_local! {
    /// The start of the current interval and the lines counted in it.
    static LINES: Cell<Option<(Instant, u32)>> = const { Cell::new(None) };
}

/// Logs a rejected client or peer connection, unless it looks like a port probe or the rate limit
/// is reached.
pub fn note(kind: &str, peer: Option<SocketAddr>, error: &io::Error) {
    let is_probe = [io::ErrorKind::UnexpectedEof, io::ErrorKind::TimedOut];
    if is_probe.contains(&error.kind()) || !has_room() {
        return;
    }
    let address = peer.map(|peer| peer.to_string()).unwrap_or_default();
    let error = go_errors::of(error);
    tracing::warn!("remote-addr" = address, %error, "rejected connection on {kind} endpoint");
}

/// Counts a log line against the rate limit and returns whether it may be written.
pub fn has_room() -> bool {
    let now = Instant::now();
    let current = LINES
        .get()
        .filter(|(begun, _)| now - *begun < RATE_INTERVAL);
    let (begun, lines) = current.unwrap_or((now, 0));
    LINES.set(Some((begun, lines + 1)));
    lines < LINES_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejection_logs_are_rate_limited() {
        let lines = (0..10 * LINES_MAX).filter(|_| has_room()).count();
        assert!((1..=2 * LINES_MAX as usize).contains(&lines), "{lines}");
    }
}
