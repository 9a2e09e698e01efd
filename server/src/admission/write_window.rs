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

#[derive(Debug, Default)]
pub(super) struct WriteWindow {
    /// Within its bounds only as [`Self::bytes`].
    bytes: usize,
    /// The number of window rounds that have ended.
    pub rounds: u64,
    /// The quickest write of the last window round. The first one after a stall corrects it.
    pub latency_ns: u64,
    round_began_ns: u64,
    round_least_ns: Option<u64>,
    /// A write has had to wait in this window round.
    was_full: bool,
}

impl WriteWindow {
    pub fn bytes(&self) -> usize {
        self.bytes.clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX)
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
        let least_ns = self.round_least_ns.unwrap_or(took_ns).min(took_ns);
        self.round_least_ns = (began_ns < self.round_began_ns).then_some(least_ns);
        if self.round_least_ns.is_none() {
            (self.latency_ns, self.round_began_ns) = (least_ns, now_ns);
            self.resize(took_ns, base_ns());
            (self.rounds, self.was_full) = (self.rounds + 1, false);
        }
    }

    /// `last_ns` is the latency of the write that has ended the round, behind a whole window.
    fn resize(&mut self, last_ns: u64, base_ns: u64) {
        // With group commit, a write waits for one sync before its own.
        let target_ns = base_ns * 9 / 4 + WINDOW_SLACK_NS;
        // A change shows only in the round after the next, so each round makes half of it.
        let toward = |took_ns| (target_ns as f64 / took_ns as f64).sqrt();
        let factor = if self.latency_ns > target_ns {
            toward(self.latency_ns).max(0.5)
        } else if self.was_full {
            toward(last_ns).clamp(1.0, 2.0)
        } else {
            1.0
        };
        self.bytes = (self.bytes() as f64 * factor) as usize;
    }
}
