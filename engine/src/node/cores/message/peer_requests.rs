//! Matches the answers of other members with a core's requests.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures::channel::oneshot;

use crate::env::Peers;
use crate::env::task::within;
use crate::ids::MemberId;
use crate::node::cores::message::PeerMessage;

/// This node's unanswered requests, by token.
pub(crate) struct PeerRequests {
    peers: Rc<dyn Peers<PeerMessage>>,
    asked: RefCell<BTreeMap<u64, oneshot::Sender<PeerMessage>>>,
    last_token: Cell<u64>,
}

impl PeerRequests {
    /// `seed` must be random, because responses to a previous process may still be in flight.
    pub fn new(peers: Rc<dyn Peers<PeerMessage>>, seed: u64) -> Self {
        Self {
            peers,
            asked: RefCell::default(),
            last_token: Cell::new(seed),
        }
    }

    pub fn answer(&self, token: u64, message: PeerMessage) {
        if let Some(sender) = self.asked.borrow_mut().remove(&token) {
            let _ = sender.send(message);
        }
    }

    /// Sends a request to `member` up to `tries` times, `interval` apart, and returns the response
    /// to any of them.
    pub async fn ask(
        &self,
        member: MemberId,
        (tries, interval): (u32, Duration),
        question: impl Fn(u64) -> PeerMessage,
    ) -> Option<PeerMessage> {
        let mut request = self.begin();
        for _ in 0..tries {
            self.peers.send(member, question(request.token));
            if let Some(response) = within(interval, &mut request.response).await {
                return response.ok();
            }
        }
        None
    }

    pub fn begin(&self) -> PendingRequest<'_> {
        let token = self.last_token.get().wrapping_add(1);
        self.last_token.set(token);
        let (sender, response) = oneshot::channel();
        self.asked.borrow_mut().insert(token, sender);
        PendingRequest {
            requests: self,
            token,
            response,
        }
    }
}

/// A request that waits for its response, however often it is sent. Dropping it unregisters it.
pub(crate) struct PendingRequest<'a> {
    requests: &'a PeerRequests,
    pub token: u64,
    pub response: oneshot::Receiver<PeerMessage>,
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        self.requests.asked.borrow_mut().remove(&self.token);
    }
}
