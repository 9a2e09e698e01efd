//! A member of a simulated cluster: its host, its faults, and its process while one runs.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::task::Waker;
use std::time::Duration;

use engine::env::MemoryDisk;
use engine::error::Error;
use engine::group::types::LogId;
use engine::ids::{MemberId, ShardId};
use engine::node::cores::message::PeerMessage;
use server::api::Api;
use server::grpc::context::Node;
use server::peer::dial::Paths;
use server::peer::link::CallServer;

use crate::sim::clock::{SimClock, SimTime};
use crate::sim::node::SimCore;

/// The path and the contents of each file.
pub type Files = Vec<(String, Vec<u8>)>;

/// The most cores that a member has.
pub const CORES_MAX: usize = 3;

/// Messages on their way to a member. They may outlive the process that they were meant for.
#[derive(Default)]
pub struct Inbox {
    /// Arrival time in nanoseconds, sender and message, ordered by arrival.
    pub messages: VecDeque<(u64, MemberId, PeerMessage)>,
    pub receiver: Option<Waker>,
}

/// A core's part of the server.
pub struct Server {
    pub core: SimCore,
    pub clients: Rc<Node<Api, SimTime>>,
    pub forwarded: CallServer,
    pub paths: Rc<dyn Paths>,
}

/// The state of an operator's slip with a member's files.
#[derive(Default)]
pub struct Slip {
    /// The files before the slip, which the operator puts back if the member refuses to start.
    pub undo: RefCell<Option<Files>>,
    pub is_refused: Cell<bool>,
    /// The entries that the member had when it stopped, which a start must find.
    pub owed: RefCell<Vec<(ShardId, Option<LogId>)>>,
    /// Its peers have all known a later state of the store, so it must not serve.
    pub went_back: Cell<bool>,
    /// The slip emptied its `JOINING` marker, so it may ask for `--initial-cluster-state existing`.
    pub forgot_joining: Cell<bool>,
    /// The store that the member had before it was last wiped.
    pub former: RefCell<Files>,
}

pub struct Member {
    pub id: MemberId,
    /// The number of cores at its next start, and of those that write a log.
    pub executors: Cell<(u16, u16)>,
    /// By the sender's core.
    pub inboxes: [RefCell<Inbox>; CORES_MAX],
    pub disk: RefCell<MemoryDisk>,
    pub clock: SimClock,
    /// The member lost its disk and has not caught up since.
    pub is_wiped: Cell<bool>,
    /// A file on this disk was damaged, so the member may refuse to start.
    pub is_rotten: Cell<bool>,
    /// It has refused to, and the others are a quorum, so it is about to heal.
    pub has_found_quorum: Cell<bool>,
    /// Whether the simulated operator considers it a member.
    pub is_member: Cell<bool>,
    /// Starts by joining an existing cluster, because it was added later or lost its disk.
    pub joins: Cell<bool>,
    /// The member list returned when it was added.
    pub named: RefCell<Option<Vec<MemberId>>>,
    /// The level of its release, and whether that was found to be too old.
    pub level: Cell<u16>,
    pub is_outdated: Cell<bool>,
    /// The disk completes no operations.
    pub disk_hangs: Cell<bool>,
    /// The least and the most time that a sync takes.
    pub sync_time: Cell<(Duration, Duration)>,
    /// A disk failure is armed or has occurred; and whether it prevented startup.
    pub disk_fails: Cell<bool>,
    pub has_failed: Cell<bool>,
    /// A sync may have failed, so every exit is a power cut: no server can detect data that is
    /// still readable after its fsync failed.
    pub needs_power_cycle: Cell<bool>,
    /// The current life; 0 if not running.
    pub life: Cell<u64>,
    /// The last life that has run.
    pub last_life: Cell<u64>,
    /// What an operator has done to its files, and can undo.
    pub slip: Slip,
    pub cores: RefCell<Option<Rc<Vec<SimCore>>>>,
    /// The server around each of those cores.
    pub servers: RefCell<Vec<Rc<Server>>>,
    /// The limits of its memory and its volume, if it has any.
    pub memory_bytes: Cell<Option<u64>>,
    pub volume_bytes: Cell<Option<u64>>,
    /// When it was last seen to have fallen behind.
    pub unfit_at: Cell<Duration>,
    /// The member has caught up since its last start.
    pub serves: Cell<bool>,
}

impl Member {
    /// A founder that has never run.
    pub fn new(id: MemberId, disk: MemoryDisk) -> Self {
        Self {
            id,
            executors: Cell::new((2, 1)),
            inboxes: Default::default(),
            disk: RefCell::new(disk),
            clock: SimClock::default(),
            is_member: Cell::new(true),
            level: Cell::new(engine::level::LEVEL),
            is_wiped: Cell::default(),
            is_rotten: Cell::default(),
            has_found_quorum: Cell::default(),
            joins: Cell::default(),
            is_outdated: Cell::default(),
            disk_hangs: Cell::default(),
            sync_time: Cell::default(),
            disk_fails: Cell::default(),
            has_failed: Cell::default(),
            needs_power_cycle: Cell::default(),
            life: Cell::default(),
            last_life: Cell::default(),
            slip: Slip::default(),
            memory_bytes: Cell::default(),
            volume_bytes: Cell::default(),
            unfit_at: Cell::default(),
            serves: Cell::default(),
            named: RefCell::default(),
            cores: RefCell::default(),
            servers: RefCell::default(),
        }
    }

    /// Drops what its process held. Its links refer back to the network.
    pub fn forget_process(&self) {
        self.serves.set(false);
        self.has_found_quorum.set(false);
        drop((self.servers.take(), self.cores.take()));
    }

    /// Whether no core knows it to have fallen behind.
    pub fn is_fit(&self) -> bool {
        self.servers
            .borrow()
            .iter()
            .all(|it| it.core.context().fitness.is_fit())
    }

    pub fn is_learner(&self) -> bool {
        self.servers
            .borrow()
            .iter()
            .any(|it| it.core.context().members().is_learner(self.id))
    }

    /// The number of cores that run.
    pub fn core_count(&self) -> usize {
        self.cores.borrow().as_ref().map_or(0, |cores| cores.len())
    }

    /// Whether it serves and assigns revisions.
    pub fn leads(&self) -> bool {
        let cores = self.cores.borrow();
        self.serves.get()
            && cores
                .as_ref()
                .is_some_and(|it| it[0].context().order.is_open())
    }

    /// Whether any core has stopped. Called at every step.
    pub fn has_stopped(&self) -> bool {
        let cores = self.cores.borrow();
        let mut cores = cores.iter().flat_map(|cores| cores.iter());
        cores.any(|core| core.context().check_running().is_err())
    }

    /// The errors of all stopped cores; any of them may have hit the cause first.
    pub fn stopped(&self) -> Vec<Error> {
        let cores = self.cores.borrow();
        let cores = cores.iter().flat_map(|cores| cores.iter());
        cores.filter_map(|core| core.context().stopped()).collect()
    }
}
