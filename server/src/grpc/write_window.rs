//! How many bytes of writes a core lets into the cluster at once: enough to keep the disks and
//! links busy, and little more. It is a congestion window that goes by delay, so it needs to know
//! neither the disk nor the distance, and serves a follower as well as the leader.
//!
//! A round lasts until a write that began in it has ended. If even its quickest write was slow,
//! writes stand in a queue somewhere, and the window shrinks.

/// The least window of the flooded cores together.
const BYTES_MIN: usize = 1280 << 10;

/// A burst finds a window that is wide enough for 100 MB/s: a byte for so much of the latency.
const IDLE_NS_PER_BYTE: u64 = 10;

/// A longer latency is more likely an election than a distance.
const IDLE_LATENCY_MAX_NS: u64 = 25_000_000;

const BYTES_MAX: usize = 64 << 20;

/// What stands for the CPU time of one operation in a transaction, far away and nearby.
const OPERATION_BYTES_MIN: u64 = 384;
const OPERATION_BYTES_MAX: u64 = 1536;

/// Up to this latency, the disks and the other members are nearby.
const NEARBY_NS: u64 = 2_000_000;

/// What batching and a busy CPU may add to a write's latency.
const SLACK_NS: u64 = 1_000_000;

/// If no write has come near the least latency for this long, that is measured anew.
const LEAST_LASTS_NS: u64 = 10_000_000_000;

/// To do so, one round empties the queues, and in the next a write runs alone.
const PROBE_ROUNDS: u8 = 2;

#[derive(Debug)]
pub(super) struct WriteWindow {
    bytes: usize,
    /// The latency of a write that waits for no other, and when one was last near it.
    least_ns: u64,
    least_at_ns: u64,
    /// The rounds that have ended, and the quickest write of the last.
    rounds: u64,
    latency_ns: u64,
    round_began_ns: u64,
    round_least_ns: u64,
    /// A write has had to wait in this round.
    was_full: bool,
    probe_rounds: u8,
}

impl Default for WriteWindow {
    fn default() -> Self {
        Self {
            bytes: BYTES_MIN,
            least_ns: u64::MAX,
            least_at_ns: 0,
            rounds: 0,
            latency_ns: 0,
            round_began_ns: 0,
            round_least_ns: u64::MAX,
            was_full: false,
            probe_rounds: 0,
        }
    }
}

impl WriteWindow {
    /// 0 while writes are to run one at a time.
    pub fn bytes(&self) -> usize {
        if self.probe_rounds > 0 { 0 } else { self.bytes }
    }

    /// The least window is sized for a disk's bytes. Of small operations it must hold no more than
    /// a core executes within the latency of one write.
    pub fn operation_bytes(&self) -> usize {
        (OPERATION_BYTES_MAX * NEARBY_NS / self.least_ns.max(NEARBY_NS)).max(OPERATION_BYTES_MIN)
            as usize
    }

    /// The number of rounds that have ended.
    pub fn rounds(&self) -> u64 {
        self.rounds
    }

    /// What a write takes at present. The first round after a stall corrects it.
    pub fn latency_ns(&self) -> u64 {
        self.latency_ns
    }

    pub fn note_full(&mut self) {
        self.was_full = true;
    }

    /// Takes the times of a write that has succeeded. Writes wait on so many `flooded_cores`.
    pub fn note(&mut self, began_ns: u64, now_ns: u64, flooded_cores: impl FnOnce() -> usize) {
        let took_ns = now_ns - began_ns;
        self.least_ns = self.least_ns.min(took_ns);
        if took_ns <= self.least_ns + self.least_ns / 2 {
            self.least_at_ns = now_ns;
        }
        self.round_least_ns = self.round_least_ns.min(took_ns);
        if began_ns < self.round_began_ns {
            return;
        }
        if self.probe_rounds > 0 {
            self.probe_rounds -= 1;
        } else if self.was_full && now_ns > self.least_at_ns + LEAST_LASTS_NS {
            self.probe_rounds = PROBE_ROUNDS;
            self.least_ns = u64::MAX;
            // The first round after that finds the queues empty, and widens it.
            self.bytes /= 2;
        } else {
            self.resize(took_ns, BYTES_MIN / flooded_cores().max(1));
        }
        self.rounds += 1;
        self.latency_ns = self.round_least_ns;
        self.round_began_ns = now_ns;
        self.round_least_ns = u64::MAX;
        self.was_full = false;
    }

    /// `last_ns` is the latency of the write that has ended the round, behind a whole window.
    fn resize(&mut self, last_ns: u64, mut bytes_min: usize) {
        // With group commit, a write waits for one sync before its own.
        let target_ns = self.least_ns * 9 / 4 + SLACK_NS;
        // A change shows only in the round after the next, so each round makes half of it.
        let toward = |took_ns| (target_ns as f64 / took_ns as f64).sqrt();
        let factor = if self.round_least_ns > target_ns {
            toward(self.round_least_ns).max(0.5)
        } else if self.was_full {
            toward(last_ns).clamp(1.0, 2.0)
        } else {
            bytes_min =
                bytes_min.max((self.least_ns.min(IDLE_LATENCY_MAX_NS) / IDLE_NS_PER_BYTE) as usize);
            1.0
        };
        self.bytes = ((self.bytes as f64 * factor) as usize).clamp(bytes_min, BYTES_MAX);
    }
}
