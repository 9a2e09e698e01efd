//! Logs rejected TLS connections with etcd's messages, which operators and their tools search for.
//! Also rate-limits log lines that unauthenticated peers can trigger.

use std::io;
use std::net::SocketAddr;

use crate::log::throttle::RateLimit;
use crate::tls::go_errors;

/// Maximum lines per core and second, so that strangers cannot fill the disk.
const LINES_MAX: u32 = 20;

thread_local! {
    static LINES: RateLimit = const { RateLimit::new(LINES_MAX) };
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
    LINES.with(RateLimit::admit)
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
