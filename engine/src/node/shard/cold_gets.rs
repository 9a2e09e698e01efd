//! The gets that wait for a page. A read cannot be taken back from the disk, so only a few are
//! there at once. The others wait here, where one whose caller has left costs nothing more.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use crate::error::Error;
use crate::limits::COLD_GETS_MAX;
use crate::node::cores::context::Mailbox;
use crate::node::shard::{Responder, ShardRequest};

#[derive(Default)]
pub(super) struct ColdGets {
    loading: Cell<usize>,
    /// The cores' limits on requests in flight bound it.
    waiting: RefCell<VecDeque<(ShardRequest, Responder)>>,
}

impl ColdGets {
    /// Returns the get if it may load its page now. It then has to call [`Self::end_load`].
    pub fn begin_load(
        &self,
        mailbox: &Mailbox,
        get: (ShardRequest, Responder),
    ) -> Option<(ShardRequest, Responder)> {
        if self.loading.get() < COLD_GETS_MAX {
            self.loading.update(|count| count + 1);
            return Some(get);
        }
        mailbox.put_off(&get.1);
        self.waiting.borrow_mut().push_back(get);
        None
    }

    pub fn end_load(&self) {
        assert!(self.loading.get() > 0, "a load ends once");
        self.loading.update(|count| count - 1);
    }

    /// The oldest get whose caller still waits, if another may load.
    pub fn next(&self, mailbox: &Mailbox) -> Option<(ShardRequest, Responder)> {
        while self.loading.get() < COLD_GETS_MAX {
            let (request, responder) = self.waiting.borrow_mut().pop_front()?;
            if self.waiting.borrow().is_empty() {
                self.waiting.take();
            }
            if mailbox.take_up(&responder) {
                return Some((request, responder));
            }
            // Nobody gets this error, but the asking core frees the request's place.
            mailbox.respond(responder, Err(Error::Timeout));
        }
        None
    }
}
