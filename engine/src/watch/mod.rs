//! One core's watches: matches events to watchers, queues each stream's responses and catches up
//! lagging watchers. Called by `engine/src/node/cores/context/watching.rs`.
//!
//! [`Hub`] does no I/O: it takes events, history and the time as input, and produces responses and
//! read jobs. One hub serves all watch streams of a core's connections.
//!
//! ```text
//! a settled revision --> Hub::deliver_batch --> live watchers --> stream queue --> Hub::drain
//!                                |                                  ^  ^   | full
//!                                v                                  |  |   v
//!                  +-----> recent events ---------------------------+  |  watchers behind
//!                  +-----> job: read history --> Hub::complete_job ----+   |
//!                  |                                                       |
//!                  +------------------- Hub::next_catch_up <---------------+
//! ```
//!
//! A *live* watcher receives each revision as it is delivered. A watcher that is *behind* receives
//! whole revisions from the recent events or from history until it is live. A slow watcher is
//! cancelled only if its next revision has been compacted.
//!
//! A live watcher also needs the history if the hub lacks its events or their previous values. It
//! is then *awaited*: its stream gets the same responses in the same order, only later.

mod batch;
mod budget;
mod catch_up;
mod deliver;
mod hub;
mod merge;
mod progress;
mod queue;
mod ranges;
mod recent;
mod response;
mod router;
mod stream;
mod withdraw;

use crate::limits;

pub use batch::EventBatch;
pub use catch_up::{CatchUp, Job, JobId};
pub use hub::{Counts, Hub};
pub use merge::Merge;
pub use queue::Lag;
pub use response::{CreateRequest, Filters, Kind, Response};
pub use router::{Part, Router};
pub use stream::StreamId;

/// A hub's limits. The server derives them from its flags; the defaults are in `limits`.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// Bytes queued on one stream before its watchers fall behind.
    pub stream_bytes: usize,
    /// Bytes of recent events kept.
    pub recent_bytes: usize,
    /// Response size at which watchers that enabled `fragment` get fragments.
    pub fragment_bytes: usize,
    /// Maximum number of revisions per history read, or per response built from recent events.
    pub catch_up_revisions: usize,
    /// Byte limit of such a read or response.
    pub catch_up_bytes: usize,
    /// Limit on the bytes queued on all streams. The per-stream limit shrinks as it is approached.
    pub queued_bytes: usize,
    /// Memory limit for all watchers of the node.
    pub watchers_bytes: usize,
    /// Memory limit for the watchers of one connection.
    pub connection_bytes: usize,
    /// Interval between periodic progress notifications (`--watch-progress-notify-interval`; etcd's
    /// minimum is 100 ms).
    pub progress_interval_ns: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            stream_bytes: limits::WATCH_STREAM_BYTES,
            recent_bytes: limits::WATCH_RECENT_BYTES,
            fragment_bytes: limits::WATCH_FRAGMENT_BYTES,
            catch_up_revisions: limits::WATCH_CATCH_UP_REVISIONS,
            catch_up_bytes: limits::WATCH_CATCH_UP_BYTES,
            queued_bytes: limits::WATCH_QUEUED_BYTES,
            watchers_bytes: limits::WATCHERS_BYTES,
            connection_bytes: limits::WATCHERS_CONNECTION_BYTES,
            progress_interval_ns: 600_000_000_000,
        }
    }
}

#[cfg(test)]
mod tests;
