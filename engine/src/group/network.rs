//! What a group's connections to the other members share.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use super::calls::Calls;
use super::log_store::LogStore;
use super::owner::Owner;
use super::types::LogId;
use crate::env::raft_runtime::Instant;

pub(super) struct Network {
    pub owner: Rc<dyn Owner>,
    pub calls: Rc<Calls>,
    pub log: LogStore,
    /// The term in group 0 of the leader that wanted this replica's last campaign, if any did.
    pub sponsor: Cell<Option<u64>>,
    /// For each member that has all its data, when the last heartbeat that it answered was sent.
    pub answered: RefCell<BTreeMap<u64, Instant>>,
    /// The term in which each member last voted for this one, and the end of its log then.
    pub voters_ends: RefCell<BTreeMap<u64, (u64, LogId)>>,
    /// The last term in which a member refused its vote.
    pub refused_in: Cell<u64>,
}

impl Network {
    /// Whether `member` has the entry `id` of this log, by what it said with its vote in `term`.
    /// Once the term's first entry is applied this knows nothing, because openraft would take the
    /// answer for the member's own and might confirm a read with it.
    pub fn has_shown_with_vote(&self, member: u64, term: u64, id: LogId) -> bool {
        let is_starting = self.log.applied().is_none_or(|last| last.term < term);
        let ends = self.voters_ends.borrow();
        ends.get(&member).is_some_and(|&(voted_in, end)| {
            let is_ours = || self.log.entries().id_at(end.index) == Some(end);
            is_starting && voted_in == term && id <= end && is_ours()
        })
    }
}
