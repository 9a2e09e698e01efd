//! What a group's connections to the other members share.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use openraft::AnyError;
use openraft::errors::{RPCError, Unreachable};
use openraft::raft::ConflictHint;

use super::calls::Calls;
use super::lockstep::Lockstep;
use super::log_store::LogStore;
use super::owner::Owner;
use super::raft::Types;
use super::types::LogId;
use crate::env::raft_runtime::Instant;
use crate::ids::MemberId;

pub(super) struct Network {
    pub owner: Rc<dyn Owner>,
    pub calls: Rc<Calls>,
    pub log: LogStore,
    pub lockstep: Arc<Lockstep>,
    /// The term in group 0 of the leader that wanted this replica's last campaign, if any did.
    pub sponsor: Cell<Option<u64>>,
    /// For each member that has all its data, when the last heartbeat that it answered was sent.
    pub answered: RefCell<BTreeMap<MemberId, Instant>>,
    /// The term in which each member last voted for this one, and the end of its log then.
    pub voters_ends: RefCell<BTreeMap<MemberId, (u64, LogId)>>,
    /// The acknowledgements that openraft has not been given yet, by member.
    pub withheld: RefCell<BTreeMap<MemberId, Option<LogId>>>,
    /// The members that have lost or dropped entries, and accepted none since.
    pub dropping: RefCell<BTreeSet<MemberId>>,
    /// The last term in which a member refused its vote.
    pub refused_in: Cell<u64>,
}

impl Network {
    /// Where the log of `member` ended when it voted in `term`, if that is before `id`. It is told
    /// only once, since the log grows.
    pub fn take_hint(&self, member: MemberId, term: u64, id: LogId) -> Option<ConflictHint<Types>> {
        let mut ends = self.voters_ends.borrow_mut();
        let (voted_in, end) = ends.remove(&member)?;
        (voted_in == term && end < id).then(|| ConflictHint::new(vec![end.into()]))
    }

    /// Whether this node, which has led in `term`, still does.
    pub fn is_leading(&self, term: u64) -> bool {
        (self.log.ballot()).is_some_and(|it| it.committed && it.leader_id.term == term)
    }

    /// Whether `member` also still follows it.
    pub fn leads(&self, member: MemberId, term: u64) -> bool {
        let entries = self.log.entries();
        self.is_leading(term)
            && (entries.members_at(u64::MAX)).is_none_or(|it| it.peers.contains_key(&member))
    }
}

pub(super) fn failure(why: &str) -> RPCError<Types> {
    Unreachable::new(&AnyError::error(why)).into()
}
