//! Decides whether a call that a peer forwarded may start. There is one instance per connection.

use std::rc::Rc;
use std::sync::Arc;

use engine::error::Error;
use engine::limits::NODE_REQUEST_BYTES;
use engine::memory::Ledger;
use engine::node::options::LoadMax;
use engine::node::resources::in_flight::{Load, LoadReservation};

use crate::admission::limits::{NODE_CALLS, NODE_UNREAD_BYTES};

/// The engine limits the requests that it works on, but not calls that wait outside it, nor their
/// responses. One connection gets the limits of a whole node, so ordinary load reaches the engine's
/// first. A waiting lock takes nothing: it waits on the member that its client called.
pub struct Admission(Rc<Load>);

impl Admission {
    /// The peer may have more memory than this member, so its own limits protect nothing here.
    pub fn new(memory: Arc<Ledger>) -> Self {
        let (requests, bytes) = (NODE_CALLS, NODE_REQUEST_BYTES);
        Self(Load::within(LoadMax { requests, bytes }, memory))
    }

    /// Reserves room for a request of `bytes`. `is_member` says whether the sender counts as the
    /// member, and `unread` how many bytes of responses are queued for it.
    ///
    /// # Errors
    /// `NoLeader` if the obstacle usually passes, because the peer then retries without failing its
    /// client's call. `TooManyRequests` if there is no room.
    pub fn admit(
        &self,
        bytes: usize,
        is_member: bool,
        unread: usize,
    ) -> Result<Option<LoadReservation>, Error> {
        if !is_member || unread > NODE_UNREAD_BYTES {
            return Err(Error::NoLeader);
        }
        self.0.hold(Some(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unverified_or_stalled_peer_gets_no_leader() {
        let admission = Admission::new(Arc::default());
        for (is_member, unread) in [(false, 0), (true, NODE_UNREAD_BYTES + 1)] {
            let put = admission.admit(1, is_member, unread);
            assert_eq!(put.err(), Some(Error::NoLeader));
        }
    }

    #[test]
    fn inflight_calls_are_bounded_by_count_and_bytes() {
        let admission = Admission::new(Arc::default());
        let put = |bytes: usize| admission.admit(bytes, true, 0);
        for (calls, bytes) in [(NODE_CALLS, 1), (2, NODE_REQUEST_BYTES / 2)] {
            let running: Vec<_> = (0..calls).map(|_| put(bytes).unwrap()).collect();
            assert_eq!(put(1).err(), Some(Error::TooManyRequests));
            drop(running);
            assert!(put(1).is_ok());
        }
    }
}
