//! A core's view of the membership: which peers to connect to, and whether another node can lead.

use std::sync::Arc;

use crate::group::types::Members;
use crate::node::core::context::CoreContext;

impl CoreContext {
    /// Whether this node is the only member.
    pub fn is_alone(&self) -> bool {
        self.is_alone.get()
    }

    /// This core's view of the membership.
    pub fn members(&self) -> Arc<Members> {
        self.members.borrow().clone()
    }

    /// The newest membership that this node has seen in its log or from a peer. Its voters are in
    /// force, but the rest may never commit. Core 0 only.
    pub fn latest_members(&self) -> Arc<Members> {
        self.newest_members.borrow().clone()
    }

    /// Replaces this core's view of the membership.
    pub(crate) fn meet(&self, members: Arc<Members>) {
        self.is_alone.set(!members.has_others(self.member));
        self.order.raise_level(members.level());
        *self.members.borrow_mut() = members;
        self.members_changed.notify();
    }

    /// Adopts a membership from the log or from a peer, unless a newer one is known. Its voter set
    /// takes effect immediately. Core 0 only.
    pub(crate) fn learn_members(&self, members: &Members) {
        let mut newest = self.newest_members.borrow_mut();
        if members.version >= newest.version && **newest != *members {
            *newest = Arc::new(members.clone());
        }
    }
}
