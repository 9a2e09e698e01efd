//! Limits what rewrites of page files put in the device's cache while the log is in use. A sync
//! flushes that whole cache, so a put would wait for all of it. The rewrite that reaches the limit
//! flushes the cache itself.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::BACKGROUND_WRITE_BYTES;
use crate::monotonic::now_ns;
use crate::timer::Sleep;

/// The writes that may follow a small one of the log, or a flush.
const WRITES_MIN: u64 = 2;

/// Rewrites have no limit once the log has been idle this long.
const IDLE_NS: u64 = 20_000_000;

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// All cores share the device.
static ALLOWANCE: Allowance = Allowance::new();

pub(super) fn note_log_write(bytes: u32) {
    ALLOWANCE.renew(bytes, now_ns());
}

pub(super) fn note_flush() {
    ALLOWANCE.writes.fetch_max(WRITES_MIN, Relaxed);
}

/// Returns whether this write is the last that is allowed, so that the caller is to flush.
pub(super) async fn wait_to_rewrite() -> bool {
    loop {
        match ALLOWANCE.take(now_ns()) {
            0 => Sleep::new(POLL_INTERVAL).await,
            left => return left == 1,
        }
    }
}

struct Allowance {
    writes: AtomicU64,
    until_ns: AtomicU64,
}

impl Allowance {
    const fn new() -> Self {
        Self {
            writes: AtomicU64::new(0),
            until_ns: AtomicU64::new(0),
        }
    }

    /// It grows with the log's bytes, so that rewrites keep up with the garbage that those make.
    fn renew(&self, bytes: u32, now_ns: u64) {
        let earned = 2 * u64::from(bytes) / BACKGROUND_WRITE_BYTES as u64;
        self.writes.store(WRITES_MIN + earned, Relaxed);
        self.until_ns.store(now_ns + IDLE_NS, Relaxed);
    }

    /// Returns how many writes were left.
    fn take(&self, now_ns: u64) -> u64 {
        if now_ns >= self.until_ns.load(Relaxed) {
            return u64::MAX;
        }
        self.writes
            .fetch_update(Relaxed, Relaxed, |left| left.checked_sub(1))
            .unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewrites_keep_pace_with_a_busy_log_and_are_free_beside_an_idle_one() {
        let allowance = Allowance::new();
        let writes_at = |now_ns| (0..100).filter(|_| allowance.take(now_ns) > 0).count();
        allowance.renew(4096, 0);
        assert_eq!(writes_at(1), 2);
        allowance.renew(1 << 20, 2);
        assert_eq!(writes_at(3), 10);
        assert_eq!(writes_at(2 + IDLE_NS), 100);
    }
}
