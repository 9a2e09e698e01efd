//! A core's copy of the membership. Core 0 replaces it on all cores when group 0 changes it.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use crate::ids::MemberId;
use crate::node::cores::context::{Members, Signal};

pub struct MemberView {
    pub(super) own: MemberId,
    members: RefCell<Arc<Members>>,
    /// Derived from `members`, since every request asks.
    is_alone: Cell<bool>,
    /// Signaled at each change, also of a peer URL.
    pub changed: Signal,
}

impl MemberView {
    pub(crate) fn new(own: MemberId, members: Members) -> Self {
        Self {
            own,
            is_alone: Cell::new(!members.has_others(own)),
            members: RefCell::new(Arc::new(members)),
            changed: Signal::default(),
        }
    }

    pub(super) fn get(&self) -> Arc<Members> {
        self.members.borrow().clone()
    }

    pub(super) fn level(&self) -> u16 {
        self.members.borrow().level()
    }

    pub(super) fn is_alone(&self) -> bool {
        self.is_alone.get()
    }

    pub(super) fn set(&self, members: Arc<Members>) {
        self.is_alone.set(!members.has_others(self.own));
        self.members.replace(members);
        self.changed.notify();
    }

    /// Waits until the cluster has another member.
    pub(crate) async fn wait_for_others(&self) {
        self.changed
            .until(|| (!self.is_alone()).then_some(()))
            .await;
    }
}
