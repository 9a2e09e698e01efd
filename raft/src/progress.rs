//! The sender's view of replication to one receiver.

/// Sending to a receiver pauses when this many entries are unacknowledged.
pub const IN_FLIGHT: u64 = 256;

/// Replication progress of one receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Progress {
    /// The next entry to send.
    pub next: u64,
    /// Number of entries acknowledged as durable.
    pub has: u64,
    /// Whether `has` counts toward a quorum. False for a node that lost its disk, until it has
    /// recovered everything it may have acknowledged.
    pub counts: bool,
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
            counts: false,
            parts: u64::MAX,
            told: 0,
            knows: 0,
            probes: true,
            waits: false,
            heard: true,
        }
    }

    /// Number of the receiver's entries that count toward a quorum.
    pub fn counted(&self) -> u64 {
        if self.counts { self.has } else { 0 }
    }
}
