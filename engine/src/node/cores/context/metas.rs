//! Applies committed metas, the changes without a revision (grants, revokes, compactions, alarms,
//! users). Core 0 only.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use crate::auth::{Accounts, Record};
use crate::format::effects::Meta;
use crate::ids::LeaseId;
use crate::node::cores::context::mailbox::Mailbox;
use crate::node::cores::context::state::NodeState;
use crate::node::cores::context::{Clock, CoreContext, CoreId, MemberId, MemberView};
use crate::node::cores::message::{Message, NodeEvent, PendingMeta};
use crate::node::cores::shared::Shared;
use crate::node::cores::shared::alarms::{ALARM_JUMP, ALARM_NO_SPACE, ALARM_STANDBY};

pub(crate) struct Metas {
    pub state: Rc<RefCell<NodeState>>,
    /// Sorted by the revision that must settle first.
    queue: RefCell<VecDeque<PendingMeta>>,
    /// Where the other cores see the result.
    shared: Shared,
    clock: Rc<dyn Clock>,
    mailbox: Rc<Mailbox>,
    members: Rc<MemberView>,
}

impl Metas {
    pub(super) fn new(
        state: NodeState,
        shared: &Shared,
        clock: &Rc<dyn Clock>,
        mailbox: &Rc<Mailbox>,
        members: &Rc<MemberView>,
    ) -> Self {
        assert_eq!(mailbox.core(), CoreId(0), "core 0 keeps the node's state");
        Self {
            state: Rc::new(RefCell::new(state)),
            queue: RefCell::default(),
            shared: shared.clone(),
            clock: clock.clone(),
            mailbox: mailbox.clone(),
            members: members.clone(),
        }
    }

    /// Queues a committed meta until its batch has been read and its revision is settled. Only a
    /// revoke is logged before that, and later metas do not wait for it.
    pub(super) fn push(&self, pending: PendingMeta) {
        let mut queue = self.queue.borrow_mut();
        let place = queue.partition_point(|other| other.after <= pending.after);
        queue.insert(place, pending);
    }

    /// The revision that the next meta waits for.
    pub(super) fn next_revision(&self) -> Option<i64> {
        self.queue.borrow().front().map(|it| it.after)
    }

    /// The revision that the last queued change of the accounts, or login, waits for.
    pub(crate) fn accounts_revision(&self) -> Option<i64> {
        let queue = self.queue.borrow();
        let last = queue.iter().rfind(|it| matches!(it.meta, Meta::Auth(_)));
        last.map(|it| it.after)
    }

    pub(super) fn clear(&self) {
        self.queue.borrow_mut().clear();
    }

    /// Applies the metas that wait for no revision above `settled`.
    pub(super) fn apply_through(&self, settled: i64) {
        let changes = self.state.borrow().accounts.number;
        let is_due = |pending: &mut PendingMeta| pending.after <= settled;
        while let Some(pending) = { self.queue.borrow_mut().pop_front_if(is_due) } {
            self.apply_meta(pending, &mut self.state.borrow_mut());
        }
        // Once for all changes, because the next one has to copy what is published.
        let accounts = &self.state.borrow().accounts;
        if accounts.number != changes {
            self.shared.auth.publish(accounts.clone());
        }
    }

    fn apply_meta(&self, pending: PendingMeta, state: &mut NodeState) {
        let PendingMeta { meta, done, .. } = pending;
        match meta {
            // Those that are replayed at the start are passed on all at once, if memory allows.
            Meta::Compact { revision }
                if self.shared.status.is_ready()
                    || done.is_some()
                    || self.shared.index_memory.has_reached(25) =>
            {
                self.shared.order.set_oldest_readable(revision);
                CoreContext::on_all_cores(&self.mailbox)
                    .notify(move |core| core.watching.with(|hub| hub.compacted(revision)));
                self.mailbox.report(NodeEvent::Compacted(revision));
            }
            // A checkpoint may have made it already.
            Meta::Jump { revision } if revision > self.shared.order.settled() => {
                // So no watcher and no checkpoint sees it, and the compaction is passed on later.
                assert!(!self.shared.status.is_ready(), "no client sees a jump");
                self.shared.order.jump(revision);
                let cores = self.mailbox.all_cores();
                cores.for_each(|core| self.mailbox.send(core, Message::Settled));
            }
            // Only the leader evaluates puts, and a new one publishes all leases.
            Meta::Grant { id, .. } if done.is_some() => {
                self.shared.writes.leases.grant(LeaseId(id))
            }
            _ => {}
        }
        match meta {
            Meta::Auth(record) => self.auth_committed(&record, state),
            Meta::Alarm { member, kind, on } => {
                if state.alarms.contains(&(member, kind)) != on && self.shared.status.is_ready() {
                    self.log_alarm(member, kind, on);
                }
                state.commit(meta, self.clock.now_ns());
            }
            other => state.commit(other, self.clock.now_ns()),
        }
        let (alarms, readable) = (&self.shared.alarms, self.shared.alarms.check_readable());
        alarms.publish(&state.alarms, self.members.own);
        if alarms.check_readable() != readable {
            CoreContext::on_all_cores(&self.mailbox).notify(|core| core.fitness.note_alarm());
        }
        if let Some(done) = done {
            let _ = done.send(());
        }
    }

    /// Logs that an alarm of `member` was raised or cleared. The sizes are this member's.
    fn log_alarm(&self, member: u64, kind: u8, on: bool) {
        let (alarm, effect) = match kind {
            ALARM_JUMP => return,
            ALARM_STANDBY if member != 0 => return,
            ALARM_STANDBY if on => {
                return tracing::warn!("this standby refuses writes until `stoa migrate cut`");
            }
            ALARM_STANDBY => return tracing::info!("the migration is complete; accepting writes"),
            ALARM_NO_SPACE => ("NOSPACE", "puts and lease grants are refused"),
            _ if member == self.members.own.0 => ("CORRUPT", "reads and writes are refused"),
            _ => ("CORRUPT", "writes are refused"),
        };
        let members = self.members.get();
        let member_name = members
            .peers
            .get(&MemberId(member))
            .map(|peer| peer.name.as_str());
        let member = format!("{member:x}");
        let space = &self.shared.space;
        let (db_size_bytes, in_use_bytes) = (space.used_bytes(), space.live_bytes());
        match on {
            true => tracing::warn!(
                alarm,
                member,
                member_name,
                effect,
                db_size_bytes,
                in_use_bytes,
                quota_bytes = space.quota_bytes(),
                disk_full = space.is_full(),
                "alarm raised"
            ),
            false => tracing::info!(alarm, member, member_name, in_use_bytes, "alarm cleared"),
        }
    }

    /// Logs the alarms that are active when this member starts to serve. Those that came and went
    /// during the replay of its log are history.
    pub(crate) fn log_active_alarms(&self) {
        for (member, kind) in &self.state.borrow().alarms {
            self.log_alarm(*member, *kind, true);
        }
    }

    /// Applies a user change, role change or login.
    fn auth_committed(&self, record: &[u8], state: &mut NodeState) {
        let published = &self.shared.auth;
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
                if holds && self.shared.status.is_ready() {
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
}
