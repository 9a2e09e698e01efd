//! The members of a simulated cluster and their network, which delays, drops, duplicates and
//! partitions.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use engine::env::{MemoryDisk, Peers};
use engine::error::Error;
use engine::ids::CoreId;
use engine::node::message::{PeerMessage, peer_wire};
use testkit::random::Random;

use crate::sim::clock::SimClock;
use crate::sim::executor;
use crate::sim::node::SimCore;
use crate::sim::tasks::{self, spawn_in};

/// The life of tasks outside any node: clients and the network.
pub const OUTSIDE: u64 = 0;

pub struct Member {
    pub id: u64,
    pub disk: RefCell<MemoryDisk>,
    pub clock: SimClock,
    /// The member lost its disk and has not caught up since.
    pub is_wiped: Cell<bool>,
    /// A bit was flipped on this disk, so the member may refuse to start.
    pub is_rotten: Cell<bool>,
    /// Whether the simulated operator considers it a member.
    pub is_member: Cell<bool>,
    /// Starts by joining an existing cluster, because it was added later or lost its disk.
    pub joins: Cell<bool>,
    /// The member list returned when it was added.
    pub named: RefCell<Option<Vec<u64>>>,
    /// The level of its release, and whether that was found to be too old.
    pub level: Cell<u16>,
    pub is_outdated: Cell<bool>,
    /// The disk completes no operations.
    pub disk_hangs: Cell<bool>,
    /// A disk failure is armed or has occurred; and whether it prevented startup.
    pub disk_fails: Cell<bool>,
    pub has_failed: Cell<bool>,
    /// The current life; 0 if not running.
    pub life: Cell<u64>,
    pub cores: RefCell<Option<Rc<Vec<SimCore>>>>,
    /// The member has caught up since its last start.
    pub serves: Cell<bool>,
}

impl Member {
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

pub struct Network {
    pub members: Vec<Member>,
    pub random: RefCell<Random>,
    /// Partitioned links, as (from, to).
    pub cut: RefCell<BTreeSet<(u64, u64)>>,
    /// Print every message; set by `STOA_SIM_MESSAGES`.
    pub is_traced: bool,
    /// One in this many messages is dropped.
    pub loss: Cell<u64>,
    /// Arrival time of the last message on each link, in nanoseconds.
    pub last: RefCell<BTreeMap<(u64, u64), u64>>,
}

/// One core's transport to the other members.
pub struct SimPeers {
    pub from: u64,
    pub core: CoreId,
    pub net: Rc<Network>,
}

impl Peers<PeerMessage> for SimPeers {
    #[allow(clippy::print_stderr)]
    fn send(&self, to: u64, message: PeerMessage) {
        let (copies, is_lost) = {
            let mut random = self.net.random.borrow_mut();
            let copies = 1 + u64::from(random.one_in(40));
            (copies, random.one_in(self.net.loss.get()))
        };
        if is_lost || self.net.cut.borrow().contains(&(self.from, to)) {
            return;
        }
        if self.net.is_traced {
            let ms = executor::current().now_ns() / 1_000_000;
            eprintln!("{ms} ms: {} to {to}: {message:?}", self.from);
        }
        for _ in 0..copies {
            let delay = self.net.delay(self.from, to);
            let (net, from, core, message) =
                (self.net.clone(), self.from, self.core, message.clone());
            drop(spawn_in(OUTSIDE, async move {
                tasks::sleep(delay).await;
                net.deliver(from, core, to, &message);
            }));
        }
    }
}

impl Network {
    /// Picks the next message's latency. Most messages stay in order, as on one connection; a few
    /// may overtake, as after a reconnect.
    pub fn delay(&self, from: u64, to: u64) -> Duration {
        let mut random = self.random.borrow_mut();
        let most = if random.one_in(100) { 60_000 } else { 800 };
        let now = executor::current().now_ns();
        let mut at = now + 1000 * random.between(30, most);
        if !random.one_in(50) {
            let mut last = self.last.borrow_mut();
            let last = last.entry((from, to)).or_default();
            at = at.max(*last + 1);
            *last = at;
        }
        Duration::from_nanos(at - now)
    }

    fn deliver(&self, from: u64, core: CoreId, to: u64, message: &PeerMessage) {
        let Some(member) = self.members.iter().find(|member| member.id == to) else {
            return;
        };
        let Some(cores) = member.cores.borrow().clone() else {
            return;
        };
        let known = cores[0].context().members();
        if known.removed.contains(&from) {
            return self.reject_removed(from);
        }
        if !known.peers.contains_key(&from) {
            return;
        }
        let bytes = peer_wire::encode(message).concat().into();
        let message = peer_wire::decode(bytes).expect("what was encoded is read back");
        drop(spawn_in(member.life.get(), async move {
            cores[usize::from(core.0) % cores.len()].receive_peer(from, message);
        }));
    }

    /// Stops a removed member, which learns of its removal when it connects.
    fn reject_removed(&self, id: u64) {
        let member = self.members.iter().find(|member| member.id == id);
        let cores = member.and_then(|member| member.cores.borrow().clone());
        for core in cores.iter().flat_map(|cores| cores.iter()) {
            core.context().stop(&Error::Removed);
        }
    }

    pub fn serving(&self, id: u64) -> Option<Rc<Vec<SimCore>>> {
        let member = self.members.iter().find(|member| member.id == id)?;
        member
            .cores
            .borrow()
            .clone()
            .filter(|_| member.serves.get())
    }

    /// Picks a random serving node, or a leader if `leads`. Returns its life and cores.
    pub fn choose(&self, leads: bool) -> Option<(u64, Rc<Vec<SimCore>>)> {
        let mut found = Vec::new();
        for member in &self.members {
            let cores = member.cores.borrow().clone();
            if let Some(cores) = cores.filter(|_| member.serves.get())
                && (!leads || cores[0].context().order.is_open())
            {
                found.push((member.life.get(), cores));
            }
        }
        let at = self.random.borrow_mut().below(found.len().max(1) as u64);
        found.into_iter().nth(at as usize)
    }
}
