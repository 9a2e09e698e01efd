//! The sender's view of replication to one receiver.

/// Sending to a receiver pauses when this many entries are unacknowledged.
const IN_FLIGHT_MAX: u64 = 256;

/// The limit after a rejection. It doubles with each round trip, so a receiver that keeps dropping
/// entries is not sent the same hundreds again and again. A lone message cannot be overtaken.
pub const IN_FLIGHT_MIN: u64 = 1;

/// Replication progress of one receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Progress {
    /// The next entry to send.
    pub next: u64,
    /// Number of entries acknowledged as durable.
    pub has: u64,
    /// The current limit on unacknowledged entries.
    pub in_flight: u64,
    /// How many of `has` count toward a quorum. A node that lost its disk adds none until it has
    /// recovered everything it may have acknowledged.
    pub counted: u64,
    /// The position of the last append rejected for a log mismatch; `u64::MAX` if none.
    pub parts: u64,
    /// The commit count last sent (`told`) and the highest one acknowledged (`knows`).
    pub told: u64,
    pub knows: u64,
    /// Probing whether the logs match at `next`, one message at a time.
    pub probes: bool,
    /// Sending is paused, normally because a probe is in flight.
    pub waits: bool,
    /// The receiver has responded since the last [`crate::Replica::remind`].
    pub heard: bool,
}

impl Progress {
    /// Starts probing at `next`, with nothing known about the receiver's log.
    pub fn from(next: u64) -> Self {
        Self {
            next,
            has: 0,
            in_flight: IN_FLIGHT_MAX,
            counted: 0,
            parts: u64::MAX,
            told: 0,
            knows: 0,
            probes: true,
            waits: false,
            heard: true,
        }
    }

    /// Records that the first `len` entries are durable on the receiver.
    pub fn acknowledge(&mut self, len: u64) {
        self.in_flight = IN_FLIGHT_MAX.min(self.in_flight + len.saturating_sub(self.has));
        self.has = self.has.max(len);
        self.heard = true;
        // A response to an older append does not prove that the logs match at `next`.
        if len >= self.next {
            self.next = len;
            (self.probes, self.waits) = (false, false);
        }
    }
}
