//! What all cores of a node read without sending a message. Each part has one subject and lies on
//! cache lines of its own; of those that requests use, only `watchers`, `auth`, `deadlines`,
//! `distances`, `origins` and `writes` take locks.

pub mod acquaintances;
pub mod alarms;
pub mod data_level;
pub mod distances;
mod multicast;
pub mod order;
pub mod origins;
pub(crate) mod rounds;
pub mod status;
pub mod vitals;
pub mod watchers;
pub mod witness;
pub mod writes;

use std::sync::Arc;

use self::acquaintances::Acquaintances;
use self::alarms::ActiveAlarms;
use self::data_level::DataLevel;
use self::distances::Distances;
use self::origins::Origins;
use self::status::MemberStatus;
use self::vitals::Vitals;
use self::watchers::Watchers;
use self::witness::SharedWitness;
use crate::auth::SharedAuth;
use crate::group::Lockstep;
use crate::lease::Deadlines;
use crate::limits::UNSETTLED_MAX;
use crate::memory::Ledger;
use crate::mvcc::directories::Directories;
use crate::node::cores::shared::order::Order;
use crate::node::cores::shared::writes::SharedWrites;
use crate::node::resources::index_memory::IndexMemory;
use crate::node::resources::space::DiskSpace;
use crate::wal::Extents;

/// Handles to the node-wide state. Create one per node and clone it for each core.
#[derive(Clone, Debug)]
pub struct Shared {
    pub order: Arc<Order>,
    pub status: Arc<MemberStatus>,
    pub space: Arc<DiskSpace>,
    pub memory: Arc<Ledger>,
    pub index_memory: Arc<IndexMemory>,
    pub alarms: Arc<ActiveAlarms>,
    pub data_level: Arc<DataLevel>,
    pub distances: Arc<Distances>,
    pub watchers: Arc<Watchers>,
    pub vitals: Arc<Vitals>,
    pub auth: Arc<SharedAuth>,
    pub deadlines: Arc<Deadlines>,
    pub writes: Arc<SharedWrites>,
    pub origins: Arc<Origins>,
    pub directories: Arc<Directories>,
    pub log_extents: Arc<Extents>,
    pub lockstep: Arc<Lockstep>,
    pub witness: Arc<SharedWitness>,
    pub acquaintances: Arc<Acquaintances>,
}

impl Shared {
    /// The state of a node with `cores` cores. `quota_bytes` is 0 for no quota.
    pub fn new(cores: u16, quota_bytes: u64, memory: Arc<Ledger>) -> Self {
        Self::with_window(cores, quota_bytes, memory, UNSETTLED_MAX)
    }

    /// As [`Shared::new`], with `window` as in [`Order::with_window`].
    pub fn with_window(cores: u16, quota_bytes: u64, memory: Arc<Ledger>, window: u64) -> Self {
        let log_extents = Arc::new(Extents::new(memory.clone()));
        Self {
            order: Arc::new(Order::with_window(cores, window)),
            status: Arc::default(),
            space: Arc::new(DiskSpace::new(cores, quota_bytes)),
            lockstep: Arc::new(Lockstep::new(log_extents.clone())),
            log_extents,
            index_memory: Arc::new(IndexMemory::new(memory.clone())),
            memory,
            alarms: Arc::default(),
            data_level: Arc::default(),
            distances: Arc::default(),
            watchers: Arc::new(Watchers::new(cores)),
            vitals: Arc::new(Vitals::new(cores)),
            auth: Arc::default(),
            deadlines: Arc::default(),
            writes: Arc::new(SharedWrites::new(cores)),
            origins: Arc::new(Origins::new(cores)),
            directories: Arc::default(),
            witness: Arc::default(),
            acquaintances: Arc::default(),
        }
    }
}
