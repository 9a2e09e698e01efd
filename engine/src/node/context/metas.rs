//! Applies committed metas, the changes without a revision (grants, revokes, compactions, alarms,
//! users). Core 0 only.

use std::sync::Arc;

use crate::auth::{Accounts, Record};
use crate::error::{AuthError, Error};
use crate::format::effects::Meta;
use crate::ids::LeaseId;
use crate::node::context::CoreContext;
use crate::node::message::{Message, NodeEvent, NoteCompaction, PendingMeta};
use crate::node::shared::alarms::{ALARM_NO_SPACE, ALARM_STANDBY};
use crate::node::state::NodeState;

impl CoreContext {
    /// Queues a committed meta until its batch has been read and its revision is settled. Only a
    /// revoke is logged before that, and later metas do not wait for it.
    pub fn meta_committed(&self, pending: PendingMeta) {
        if let Some(state) = &self.node_state {
            let coming = &mut state.borrow_mut().coming;
            let place = coming.partition_point(|other| other.after <= pending.after);
            coming.insert(place, pending);
        }
    }

    /// Applies the metas of a batch that are due, and waits for the revisions of the others.
    pub fn batch_committed(&self) {
        if self
            .node_state
            .as_ref()
            .is_some_and(|it| !it.borrow().coming.is_empty())
        {
            self.take_metas();
            self.publish();
        }
    }

    /// Applies the queued metas whose revision has settled, and returns the settled revision that
    /// the node's state then belongs to.
    pub(crate) fn take_metas(&self) -> i64 {
        let settled = self.order.settled();
        let Some(state) = &self.node_state else {
            return settled;
        };
        let changes = state.borrow().accounts.number;
        let is_due = |pending: &mut PendingMeta| pending.after <= settled;
        while let Some(pending) = { state.borrow_mut().coming.pop_front_if(is_due) } {
            self.apply_meta(pending, &mut state.borrow_mut());
        }
        // Once for all changes, because the next one has to copy what is published.
        let accounts = &state.borrow().accounts;
        if accounts.number != changes {
            self.auth.publish(accounts.clone());
        }
        settled
    }

    /// Drops the metas whose revision is void. Called between epochs.
    pub(crate) fn drop_void_metas(&self) {
        self.take_metas();
        if let Some(state) = &self.node_state {
            state.borrow_mut().coming.clear();
        }
        self.publish();
    }

    fn apply_meta(&self, pending: PendingMeta, state: &mut NodeState) {
        let PendingMeta { meta, done, .. } = pending;
        match meta {
            // Those that are replayed at the start are passed on all at once, if memory allows.
            Meta::Compact { revision }
                if self.status.is_ready()
                    || done.is_some()
                    || self.index_memory.has_reached(25) =>
            {
                self.order.set_oldest_readable(revision);
                self.notify_cores(&NoteCompaction(revision));
                self.send(self.core, Message::Node(NodeEvent::Compacted(revision)));
            }
            // Only the leader evaluates puts, and a new one publishes all leases.
            Meta::Grant { id, .. } if done.is_some() => self.writes.leases.grant(LeaseId(id)),
            _ => {}
        }
        match meta {
            Meta::Auth(record) => self.auth_committed(&record, state),
            Meta::Alarm { member, kind, on } => {
                if state.alarms.contains(&(member, kind)) != on && self.status.is_ready() {
                    self.log_alarm(member, kind, on);
                }
                state.commit(meta, self.clock.now_ns());
            }
            other => state.commit(other, self.clock.now_ns()),
        }
        self.alarms.publish(&state.alarms);
        if let Some(done) = done {
            let _ = done.send(());
        }
    }

    /// Logs that an alarm of `member` was raised or cleared. The sizes are this member's.
    fn log_alarm(&self, member: u64, kind: u8, on: bool) {
        let (alarm, effect) = match kind {
            ALARM_STANDBY if member != 0 => return,
            ALARM_STANDBY if on => {
                return tracing::warn!("this standby refuses writes until `stoa migrate cut`");
            }
            ALARM_STANDBY => return tracing::info!("the migration is complete; accepting writes"),
            ALARM_NO_SPACE => ("NOSPACE", "puts and lease grants are refused"),
            _ => ("CORRUPT", "writes are refused"),
        };
        let members = self.members();
        let member_name = members.peers.get(&member).map(|peer| peer.name.as_str());
        let member = format!("{member:x}");
        let (db_size_bytes, in_use_bytes) = (self.space.used_bytes(), self.space.live_bytes());
        match on {
            true => tracing::warn!(
                alarm,
                member,
                member_name,
                effect,
                db_size_bytes,
                in_use_bytes,
                quota_bytes = self.space.quota_bytes(),
                disk_full = self.space.is_full(),
                "alarm raised"
            ),
            false => tracing::info!(alarm, member, member_name, in_use_bytes, "alarm cleared"),
        }
    }

    /// Logs the alarms that are active when this member starts to serve. Those that came and went
    /// during the replay of its log are history.
    pub(crate) fn log_active_alarms(&self) {
        let Some(state) = &self.node_state else {
            return;
        };
        for (member, kind) in &state.borrow().alarms {
            self.log_alarm(*member, *kind, true);
        }
    }

    /// Applies a user change, role change or login.
    fn auth_committed(&self, record: &[u8], state: &mut NodeState) {
        let published = &self.auth;
        match Record::decode(record) {
            Some(Record::Change(number, change)) => {
                // Skip replayed changes.
                if number <= state.accounts.number {
                    return;
                }
                let accounts = Arc::make_mut(&mut state.accounts);
                accounts.number = number;
                if let Err(error) = accounts.apply(&change) {
                    tracing::error!(%error, "failed to apply auth change");
                }
                // Before the accounts are published: peers trust this node's authentication at the
                // new revision.
                change
                    .revokes_tokens_of()
                    .inspect(|user| published.log_out(user));
            }
            Some(Record::LogIn(login)) => {
                state.logins = state.logins.max(login.number);
                let accounts = &state.accounts;
                let holds = accounts.is_enabled && accounts.revision == login.revision;
                // As in etcd, tokens do not survive a restart, so replay does not restore them.
                if holds && self.status.is_ready() {
                    published.log_in(&login, self.clock.now_ns());
                }
                published.set_logins(login.number);
            }
            Some(Record::Replace(copy)) => match Accounts::decode(&copy) {
                Some((copy, _)) if copy.number > state.accounts.number => {
                    state.accounts = Arc::new(copy);
                    published.log_out("");
                }
                Some(_replayed) => {}
                None => tracing::error!("failed to decode copied users and roles"),
            },
            None => tracing::error!("failed to decode auth record"),
        }
    }

    /// # Errors
    /// Users or roles have changed since the request was authorized at `stamp`.
    pub(crate) fn check_stamp(&self, stamp: u64) -> Result<(), Error> {
        match stamp == 0 || stamp == self.auth.version() {
            true => Ok(()),
            false => Err(AuthError::StalePermit.into()),
        }
    }
}
