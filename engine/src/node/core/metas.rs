//! Applies committed metas, the changes without a revision (grants, revokes, compactions, alarms,
//! users). Core 0 only.

use std::sync::Arc;

use futures::channel::oneshot;

use crate::auth::Record;
use crate::error::{AuthError, Error};
use crate::format::effects::Meta;
use crate::node::coordinator::state::NodeState;
use crate::node::core::context::CoreContext;
use crate::node::message::Message;

impl CoreContext {
    /// Queues a committed meta that this process did not propose. It is applied once `after` is
    /// settled.
    pub fn follow_meta(&self, after: i64, meta: Meta) {
        if let Some(state) = &self.node_state {
            state.borrow_mut().coming.push_back((after, meta));
        }
        self.take_metas();
        self.publish();
    }

    /// Applies the queued metas whose revision has settled.
    pub(crate) fn take_metas(&self) {
        let Some(state) = &self.node_state else {
            return;
        };
        let settled = self.order.settled();
        let counts = |(after, _): &mut (i64, Meta)| *after <= settled;
        while let Some((_, meta)) = { state.borrow_mut().coming.pop_front_if(counts) } {
            if let (Meta::Compact { revision }, true) = (&meta, self.order.is_ready()) {
                self.send(self.core, Message::Compacted(*revision));
            }
            self.meta_committed(meta, None);
            let state = state.borrow();
            self.order.set_no_space(state.no_space());
            self.order.set_corrupt(state.corrupt());
        }
    }

    /// Applies a committed meta and signals `done`.
    pub fn meta_committed(&self, meta: Meta, done: Option<oneshot::Sender<()>>) {
        if let Some(node_state) = &self.node_state {
            let now = self.clock.now_ns();
            match meta {
                Meta::Auth(record) => self.auth_committed(&record, &mut node_state.borrow_mut()),
                other => node_state.borrow_mut().commit(other, now),
            }
        }
        if let Some(done) = done {
            let _ = done.send(());
        }
    }

    /// Applies a user change, role change or login, and publishes it to all cores.
    fn auth_committed(&self, record: &[u8], state: &mut NodeState) {
        let published = self.order.auth();
        match Record::decode(record) {
            Some(Record::Change(number, change)) => {
                // Skip replayed changes.
                if number <= state.accounts.number {
                    return;
                }
                let accounts = Arc::make_mut(&mut state.accounts);
                accounts.number = number;
                if let Err(error) = accounts.apply(&change) {
                    tracing::error!(%error, "a change of users or roles was logged that cannot be");
                }
                // Invalidate tokens first: peers trust this node's authentication at the new
                // revision.
                change
                    .revokes_tokens_of()
                    .inspect(|user| published.log_out(user));
                published.publish(state.accounts.clone());
            }
            Some(Record::LogIn(login)) => {
                state.logins = state.logins.max(login.number);
                let accounts = &state.accounts;
                let holds = accounts.is_enabled && accounts.revision == login.revision;
                // As in etcd, tokens do not survive a restart, so replay does not restore them.
                if holds && self.order.is_ready() {
                    published.log_in(&login, self.clock.now_ns());
                }
                published.set_logins(login.number);
            }
            None => tracing::error!("an entry about users and roles makes no sense"),
        }
    }

    /// # Errors
    /// Users or roles have changed since the request was authorized at `stamp`.
    pub(crate) fn check_stamp(&self, stamp: u64) -> Result<(), Error> {
        match stamp == 0 || stamp == self.order.auth().version() {
            true => Ok(()),
            false => Err(AuthError::StalePermit.into()),
        }
    }
}
