//! Streams of random numbers. Every use of the simulator draws from a stream of its own, so that
//! one more draw in one place does not change the others.

use testkit::random::{Random, mix};

/// What a stream is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stream {
    /// Task order and the advance of time.
    Scheduling,
    /// The engine's random numbers.
    Entropy,
    /// Disk behavior.
    Disk,
    /// Client requests, per (life, client).
    Workload(u64, u64),
    /// Crashes and restarts.
    Fate,
    /// Network behavior.
    Network,
    /// Host clock offsets and jumps.
    Clocks,
    /// Which rarer kinds of faults a cluster meets.
    Plan,
    /// A cluster's timing and limits.
    Settings,
    /// An audit's sample points.
    Audit(u64),
    /// A client's endpoints, deadlines and retries.
    Calls(u64),
}

impl Stream {
    /// Derives this stream's generator from `seed`.
    pub fn of(self, seed: u64) -> Random {
        let (kind, a, b) = match self {
            Stream::Scheduling => (1, 0, 0),
            Stream::Entropy => (2, 0, 0),
            Stream::Disk => (3, 0, 0),
            Stream::Workload(life, client) => (4, life, client),
            Stream::Fate => (5, 0, 0),
            Stream::Audit(life) => (6, life, 0),
            Stream::Network => (7, 0, 0),
            Stream::Clocks => (8, 0, 0),
            Stream::Plan => (9, 0, 0),
            Stream::Settings => (10, 0, 0),
            Stream::Calls(client) => (11, client, 0),
        };
        let mut state = mix(seed ^ mix(kind));
        state = mix(state ^ mix(a + 1));
        Random(mix(state ^ mix(b + 1)))
    }
}
