//! The limits that etcd does not have, as the log names them.

use thiserror::Error;

/// The limit that a request has met.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum Limit {
    #[error("a connection has used up its share of the requests in flight")]
    ConnectionRequests,
    #[error("not enough memory for more requests in flight; send fewer at once, or add memory")]
    Memory,
    #[error("the queue of heavy requests is full; send fewer large ranges and hashes at once")]
    HeavyRequests,
    #[error("too many snapshots are open; read them to their end, or cancel them")]
    Snapshots,
    #[error("too many passwords are waiting to be checked")]
    Passwords,
    #[error("there is no room for another watcher")]
    Watchers,
}
