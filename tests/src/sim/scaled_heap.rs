//! The heap that a simulated member's ledger sees: a fixed part, the index, and the responses that
//! clients have not read. It leaves out the buffers, so that a limit of a megabyte works.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::{self, Rc};
use std::sync::{Arc, OnceLock, Weak};

use engine::ids::MemberId;
use engine::memory::Heap;
use engine::node::resources::index_memory::IndexMemory;

use crate::sim::member::{Member, Server};

/// The share of its first limit that a process takes without data.
const OWN_PERCENT: u64 = 25;

thread_local! {
    /// Those of each member's latest process. A [`Heap`] is `Sync`, and so cannot hold them.
    static SERVERS: RefCell<BTreeMap<MemberId, Vec<rc::Weak<Server>>>> = RefCell::default();
}

#[derive(Clone, Debug)]
pub(super) struct ScaledHeap {
    member: MemberId,
    own_bytes: u64,
    index: Arc<OnceLock<Weak<IndexMemory>>>,
}

impl ScaledHeap {
    /// For a process that starts.
    pub fn new(member: &Member) -> Self {
        SERVERS.with_borrow_mut(|all| all.remove(&member.id));
        Self {
            member: member.id,
            own_bytes: member.memory_bytes.get().unwrap_or(0) * OWN_PERCENT / 100,
            index: Arc::default(),
        }
    }

    pub fn count_index(&self, index: &Arc<IndexMemory>) {
        self.index.get_or_init(|| Arc::downgrade(index));
    }

    pub fn count_responses(&self, servers: &[Rc<Server>]) {
        let servers = servers.iter().map(Rc::downgrade).collect();
        SERVERS.with_borrow_mut(|all| all.insert(self.member, servers));
    }

    fn unread_bytes(&self) -> usize {
        SERVERS.with_borrow(|all| {
            let servers = all.get(&self.member).into_iter().flatten();
            let running = servers.filter_map(rc::Weak::upgrade);
            running
                .map(|it| it.clients.admission.responses.unread())
                .sum()
        })
    }
}

impl Heap for ScaledHeap {
    fn allocated(&self) -> u64 {
        let index = self.index.get().and_then(Weak::upgrade);
        self.own_bytes + index.map_or(0, |it| it.bytes()) + self.unread_bytes() as u64
    }

    fn resident(&self) -> u64 {
        self.allocated()
    }

    fn release(&self) {}
}
