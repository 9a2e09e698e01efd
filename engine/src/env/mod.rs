//! One small trait per external resource, so that the same engine runs on real executors and in the
//! simulator. All are bound at run time, so that it is compiled once.
//!
//! Rust compiles an `async fn` in each crate that awaits it, so the engine's large entry points,
//! such as `prepare`, return a boxed future.

pub mod activity;
mod buffer;
pub mod bulk_turns;
mod channels;
pub mod disk;
pub(crate) mod duty_cycle;
pub mod least_served;
#[cfg(any(test, feature = "testing"))]
pub mod memory;
pub mod prefetch;
pub mod raft_runtime;
pub mod reader;
pub mod scheduler;
pub mod signal;
#[cfg(any(test, feature = "testing"))]
pub mod suite;
pub mod task;
#[cfg(test)]
pub(crate) mod tests;
pub mod turn;

use std::time::Duration;

pub use buffer::{ALIGN_BYTES, DirectBuf};
pub use disk::{
    Disk, DiskBackend, DiskFile, FileBackend, IoFuture, OpenMode, none_if_missing, write_zeros,
};
#[cfg(any(test, feature = "testing"))]
pub use memory::MemoryDisk;

use crate::ids::{CoreId, MemberId};

/// A monotonic clock. Only the outermost layer reads it; lower layers take the time as an argument.
pub trait Clock: 'static {
    /// Nanoseconds since an arbitrary fixed point. Never decreases.
    fn now_ns(&self) -> u64;

    /// The Unix time in microseconds. A node without one makes no jump (protocol.md, "The jump"),
    /// so it must serve no clients if one is due.
    fn unix_us(&self) -> Option<i64> {
        None
    }
}

/// A source of random numbers. The simulator's is seeded.
pub trait Entropy: 'static {
    fn next_u64(&self) -> u64;
}

/// The message queues between the cores of one node.
///
/// Messages from one core to another arrive in order. Sending never blocks and never runs the
/// receiver inline. The queues have no limit of their own; senders limit their outstanding requests
/// ([`crate::limits::CORE_REQUESTS_MAX`]).
pub trait Mail<M>: 'static {
    /// Sends `message` to core `to`, which may be the sender itself.
    fn send(&self, to: CoreId, message: M);
}

/// The transport to the other cluster members.
///
/// Any message may be lost, independently of those around it. Sending never blocks and never runs
/// the receiver inline.
pub trait Peers<M>: 'static {
    /// Sends `message` to a member.
    fn send(&self, member: MemberId, message: M);

    /// Whether there is a large backlog of messages to the member.
    fn is_congested(&self, _member: MemberId) -> bool {
        false
    }

    /// How long the member has been continuously connected; zero if it is disconnected.
    fn connected_for(&self, _member: MemberId) -> Duration {
        Duration::MAX
    }
}

/// A transport that drops all messages, for a node without peers.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoPeers;

impl<M> Peers<M> for NoPeers {
    fn send(&self, _: MemberId, _: M) {}
}
