//! A core's view of the membership: which peers to connect to, and whether another node can lead.

use std::sync::Arc;

use crate::group::types::Members;
use crate::node::core::context::CoreContext;

impl CoreContext {
    /// Whether this node is the only member.
    pub fn is_alone(&self) -> bool {
        self.is_alone.get()
    }

    /// The committed membership, and the addresses of any member that a quorum may soon need.
    pub fn members(&self) -> Arc<Members> {
        self.members.borrow().clone()
    }

    /// Replaces this core's view of the membership.
    pub(crate) fn meet(&self, members: Arc<Members>) {
        self.is_alone.set(!members.has_others(self.member));
        self.order.raise_level(members.level());
        *self.members.borrow_mut() = members;
        self.members_changed.notify();
    }
}
