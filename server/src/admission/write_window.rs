//! How many bytes of writes a member lets into the cluster at once: enough to keep the disks and
//! links busy, and little more. It is a congestion window that goes by delay.
//!
//! A *window round* lasts until a write that began in it has ended. If even its quickest write took
//! much longer than one that meets no queue, writes stand in a queue somewhere, and the window
//! shrinks. That *base latency* comes from the member's distances and never from the writes
//! themselves, so no queue can widen the window.

use super::limits::{
    BURST_LATENCY_MAX_NS, BURST_NS_PER_BYTE, WINDOW_BYTES_MAX, WINDOW_BYTES_MIN, WINDOW_SLACK_NS,
};

#[derive(Debug)]
pub(super) struct WriteWindow {
    bytes: usize,
    /// The window rounds that have ended, and the quickest write of the last.
    rounds: u64,
    latency_ns: u64,
    round_began_ns: u64,
    round_least_ns: u64,
    /// A write has had to wait in this window round.
    was_full: bool,
}

impl Default for WriteWindow {
    fn default() -> Self {
        Self {
            bytes: WINDOW_BYTES_MIN,
            rounds: 0,
            latency_ns: 0,
            round_began_ns: 0,
            round_least_ns: u64::MAX,
            was_full: false,
        }
    }
}

impl WriteWindow {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number of window rounds that have ended.
    pub fn rounds(&self) -> u64 {
        self.rounds
    }

    /// What a write takes at present. The first window round after a stall corrects it.
    pub fn latency_ns(&self) -> u64 {
        self.latency_ns
    }

    pub fn note_full(&mut self) {
        self.was_full = true;
    }

    /// Prepares an empty window for a burst, which would otherwise need round trips to widen it.
    pub fn note_empty(&mut self, base_ns: u64) {
        let burst_bytes = base_ns.min(BURST_LATENCY_MAX_NS) / BURST_NS_PER_BYTE;
        self.bytes = self.bytes.max(burst_bytes as usize);
    }

    /// Takes the times of a write that has succeeded.
    pub fn note(&mut self, began_ns: u64, now_ns: u64, base_ns: impl FnOnce() -> u64) {
        let took_ns = now_ns - began_ns;
        self.round_least_ns = self.round_least_ns.min(took_ns);
        if began_ns < self.round_began_ns {
            return;
        }
        self.resize(took_ns, base_ns());
        self.rounds += 1;
        self.latency_ns = self.round_least_ns;
        self.round_began_ns = now_ns;
        self.round_least_ns = u64::MAX;
        self.was_full = false;
    }

    /// `last_ns` is the latency of the write that has ended the round, behind a whole window.
    fn resize(&mut self, last_ns: u64, base_ns: u64) {
        // With group commit, a write waits for one sync before its own.
        let target_ns = base_ns * 9 / 4 + WINDOW_SLACK_NS;
        // A change shows only in the round after the next, so each round makes half of it.
        let toward = |took_ns| (target_ns as f64 / took_ns as f64).sqrt();
        let factor = if self.round_least_ns > target_ns {
            toward(self.round_least_ns).max(0.5)
        } else if self.was_full {
            toward(last_ns).clamp(1.0, 2.0)
        } else {
            1.0
        };
        let bytes = (self.bytes as f64 * factor) as usize;
        self.bytes = bytes.clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
    }
}
