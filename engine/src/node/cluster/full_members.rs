//! Which members' indexes are at their memory limit, and what follows from that. The leader refuses
//! puts only if the other voters make no quorum. Otherwise a full follower falls behind alone, and
//! a full leader hands over.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use crate::env::raft_runtime::Instant;
use crate::ids::MemberId;
use crate::node::cluster::leadership::Leadership;
use crate::node::cluster::local_member::LocalMember;
use crate::node::cores::message::PeerMessage;
use crate::node::cores::shared::alarms::ALARM_NO_SPACE;
use crate::node::resources::index_memory::IndexSize;
use crate::request::Alarms;

/// A peer's report holds for this many polls. It repeats it at each of its own.
const REPORT_POLLS: u8 = 3;
/// A full leader lets puts wait for this many polls, while it tries to hand over.
const TRANSFER_POLLS: u32 = 8;
/// What a lease takes in the leader's tables.
const LEASE_BYTES: u64 = 250;
pub(crate) const REMEDY: &str = "delete keys and compact, or give the member more memory";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fill {
    Low,
    Near,
    Full,
}

pub(crate) struct FullMembers {
    local: Rc<LocalMember>,
    leadership: Rc<Leadership>,
    /// The polls for which each report still holds.
    peers: RefCell<BTreeMap<MemberId, u8>>,
    /// When each follower was last found to need a checkpoint.
    outrun: RefCell<BTreeMap<MemberId, Instant>>,
    logged: Cell<Fill>,
    leases: Cell<IndexSize>,
    overfull_polls: Cell<u32>,
}

impl FullMembers {
    pub fn new(local: &Rc<LocalMember>, leadership: &Rc<Leadership>) -> Self {
        Self {
            local: local.clone(),
            leadership: leadership.clone(),
            peers: RefCell::default(),
            outrun: RefCell::default(),
            logged: Cell::new(Fill::Low),
            leases: Cell::default(),
            overfull_polls: Cell::new(0),
        }
    }

    /// To be called periodically.
    pub fn poll(&self) {
        let index = &self.local.context.index_memory;
        let bytes = LEASE_BYTES * self.local.state.borrow().leases.count() as u64;
        let leases = IndexSize {
            bytes,
            spare_bytes: 0,
        };
        index.publish(self.leases.replace(leases), leases);
        self.peers.borrow_mut().retain(|_, polls| {
            *polls -= 1;
            *polls > 0
        });
        let timeout = self.local.context.timing.election();
        self.outrun
            .borrow_mut()
            .retain(|_, at| at.elapsed() < timeout);
        let reign = self.leadership.reign().filter(|_| index.is_overfull());
        self.overfull_polls
            .update(|polls| reign.as_ref().map_or(0, |_| polls + 1));
        self.report();
        // By the second poll, followers that are as full have said so.
        if let Some(reign) = reign.filter(|_| self.overfull_polls.get() % TRANSFER_POLLS == 2)
            && !self.is_quorum_full()
        {
            reign.transfer.leave_full_memory(&self.full());
        }
    }

    /// Tells the log and the other members if this one is full.
    pub fn report(&self) {
        self.log_fill();
        if self.local.context.index_memory.is_full() {
            self.local.send_to_others(&PeerMessage::LacksMemory);
        }
        self.decide();
    }

    pub fn on_report(&self, member: MemberId) {
        if self
            .peers
            .borrow_mut()
            .insert(member, REPORT_POLLS)
            .is_none()
        {
            let (member, name) = (format!("{member:x}"), self.local.member_name(member));
            tracing::warn!(member, name, "a member's index is at its memory limit");
        }
        self.decide();
    }

    pub fn on_outrun(&self, member: MemberId) {
        self.outrun.borrow_mut().insert(member, Instant::current());
    }

    /// The alarms that this member shows. They are in no log, and end by themselves.
    pub fn alarms(&self) -> Alarms {
        let concerns_all = self.local.context.index_memory.refuses_puts();
        let shown = |id: &MemberId| concerns_all || *id == self.local.about.member;
        let members = self.full().into_iter().filter(shown);
        members.map(|id| (id.0, ALARM_NO_SPACE)).collect()
    }

    fn full(&self) -> BTreeSet<MemberId> {
        let is_full = self.local.context.index_memory.is_full();
        let own = is_full.then_some(self.local.about.member);
        self.peers.borrow().keys().copied().chain(own).collect()
    }

    fn is_quorum_full(&self) -> bool {
        self.quorum_needs(&self.full())
    }

    /// Whether the running voters are a quorum only with some of `these`.
    fn quorum_needs(&self, these: &BTreeSet<MemberId>) -> bool {
        if these.is_empty() {
            return false;
        }
        let responsive = self
            .leadership
            .reign()
            .map(|_| self.local.responsive_members());
        let is_up = |id| match &responsive {
            _ if id == self.local.about.member => true,
            Some(responsive) => responsive.contains(&id),
            None => !self.local.context.peers.connected_for(id).is_zero(),
        };
        let members = self.local.membership().logged;
        members.has_majority(is_up) && !members.has_majority(|id| is_up(id) && !these.contains(&id))
    }

    fn decide(&self) {
        let context = &self.local.context;
        let has_tried = self.overfull_polls.get() >= TRANSFER_POLLS;
        let refuses = !context.is_alone() && (has_tried || self.is_quorum_full());
        let mut stranded = self.full();
        stranded.retain(|id| self.outrun.borrow().contains_key(id));
        let is_stuck = self.quorum_needs(&stranded);
        if !context.index_memory.set_refuses_writes(is_stuck) && is_stuck {
            tracing::error!(
                remedy = "start the members that are down, or give the full one more memory",
                "writes are refused: the quorum needs a member that lacks the memory to catch up"
            );
        }
        if !context.index_memory.set_refuses_puts(refuses) && refuses && !is_stuck {
            tracing::warn!(
                remedy = REMEDY,
                "puts are refused: too few members have memory"
            );
        }
    }

    fn log_fill(&self) {
        let index = &self.local.context.index_memory;
        let (bytes, limit_bytes, remedy) = (index.bytes(), index.limit(), REMEDY);
        let fill = match self.logged.get() {
            _ if index.is_full() => Fill::Full,
            Fill::Low if index.has_reached(80) => Fill::Near,
            Fill::Near | Fill::Full if index.has_reached(70) => Fill::Near,
            _ => Fill::Low,
        };
        let before = self.logged.replace(fill);
        if before == Fill::Low && fill != before {
            tracing::warn!(
                bytes,
                limit_bytes,
                remedy,
                "the index is near its memory limit"
            );
        }
        match (before == Fill::Full, fill == Fill::Full) {
            (false, true) => tracing::error!(
                limit_bytes,
                effect = "puts are refused, or this member falls behind",
                remedy,
                "the index is at its memory limit"
            ),
            (true, false) => tracing::info!("the index is below its memory limit again"),
            _ => {}
        }
    }
}
