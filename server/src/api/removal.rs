//! Lets a member answer the call that removes it. The leader responds only after it has closed its
//! connections to that member, and the notice of the removal may reach any core.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Mutex, PoisonError};

pub struct Removal {
    is_asked: AtomicBool,
    /// Dropped to wake all waiting calls.
    sender: Mutex<Option<flume::Sender<()>>>,
    receiver: flume::Receiver<()>,
}

impl Default for Removal {
    fn default() -> Self {
        let (sender, receiver) = flume::bounded(0);
        Self {
            is_asked: AtomicBool::new(false),
            sender: Mutex::new(Some(sender)),
            receiver,
        }
    }
}

impl Removal {
    /// Reports that this member's removal has committed. Returns whether it was asked for here.
    pub fn announce(&self) -> bool {
        let sender = self.sender.lock();
        sender.unwrap_or_else(PoisonError::into_inner).take();
        self.is_asked.load(SeqCst)
    }

    pub(super) fn is_announced(&self) -> bool {
        self.receiver.is_disconnected()
    }

    pub(super) async fn wait(&self) {
        self.is_asked.store(true, SeqCst);
        let _ = self.receiver.recv_async().await;
    }
}
