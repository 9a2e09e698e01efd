//! Leader election. Each node runs one election that covers all of its logs.
//!
//! Times are monotonic numbers in a unit chosen by the caller.

mod confirm;
mod members;
mod stalls;

use std::collections::BTreeMap;

use crate::members::Members;
use crate::message::{Action, Message, Timing};
use crate::terms::Position;
use crate::{NodeId, quorum};

/// One node's election state machine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Election {
    me: NodeId,
    members: Members,
    timing: Timing,
    /// The last term that this node made durable.
    term: u64,
    vote: Option<NodeId>,
    /// The highest term seen.
    seen: u64,
    role: Role,
    /// The term being persisted, and what to do once it is durable.
    pending: Option<Pending>,
    /// Deadline of the current role's timer.
    due: u64,
    /// See [`Election::extend_after_stall`].
    has_waited: bool,
    /// The revision of this node's checkpoint.
    floor: u64,
    random: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Role {
    Follower {
        leader: Option<NodeId>,
        heard: u64,
    },
    PreCandidate {
        term: u64,
        grants: Vec<NodeId>,
    },
    Candidate {
        ends: BTreeMap<NodeId, Vec<Position>>,
    },
    Leader(Leader),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Leader {
    /// Per other voter: the time of its last response and the highest round it acknowledged.
    peers: BTreeMap<NodeId, (u64, u64)>,
    /// Per learner: the highest round it acknowledged.
    learners: BTreeMap<NodeId, u64>,
    round: u64,
    confirmed: u64,
    began: u64,
    is_open: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Pending {
    term: u64,
    then: Then,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Then {
    Campaign {
        takes_over: bool,
    },
    /// Grant the vote. Holds the candidate and its membership version.
    Grant(NodeId, u64),
    Follow(NodeId),
}

impl Election {
    /// Starts at `now` from the persisted term and vote. `seed` randomizes the timeouts.
    pub fn new(
        me: NodeId,
        members: Members,
        timing: Timing,
        (term, vote): (u64, Option<NodeId>),
        now: u64,
        seed: u64,
    ) -> Self {
        let mut election = Self {
            me,
            members,
            timing,
            term,
            vote,
            seen: term,
            role: Role::Follower {
                leader: None,
                heard: now,
            },
            pending: None,
            due: now,
            has_waited: false,
            floor: 0,
            random: seed,
        };
        if !election.is_alone() {
            election.wait_for_leader(now);
        }
        election
    }

    /// The last term that this node made durable.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// The current leader, if known.
    pub fn leader(&self) -> Option<NodeId> {
        match &self.role {
            Role::Follower { leader, .. } => *leader,
            Role::Leader(_) => Some(self.me),
            _ => None,
        }
    }

    /// When to call [`Election::tick`] next.
    pub fn due(&self) -> u64 {
        self.due
    }

    /// Sets the revision of the checkpoint that replaced this node's earlier entries. A candidate
    /// below it cannot complete its logs from this node and gets no pre-vote. Using one number for
    /// all logs keeps two nodes from rejecting each other. Call this first after a start.
    pub fn set_floor(&mut self, revision: u64) {
        self.floor = revision;
    }

    /// The membership known to this node.
    pub fn members(&self) -> &Members {
        &self.members
    }

    fn is_alone(&self) -> bool {
        self.members.is_sole_voter(self.me)
    }

    fn is_quorum(&self, count: usize) -> bool {
        count >= quorum(self.members.voters.len())
    }

    fn send_voters(&self, message: &Message, out: &mut Vec<Action>) {
        let voters = self.members.other_voters(self.me);
        out.extend(voters.map(|to| Action::Send(to, message.clone())));
    }

    fn send_heartbeat(&self, round: u64, out: &mut Vec<Action>) {
        let term = self.term;
        let beat = |to| Action::Send(to, Message::Heartbeat { term, round });
        out.extend(self.members.beside(self.me).map(beat));
    }

    /// Returns a pseudo-random number below `n`, or 0 if `n` is 0.
    fn below(&mut self, n: u64) -> u64 {
        if n == 0 {
            return 0;
        }
        self.random = self.random.wrapping_mul(0x5851_f42d_4c95_7f2d) ^ 0x1405_7b7e_f767_814f;
        (self.random >> 33) % n
    }

    fn wait_for_leader(&mut self, now: u64) {
        self.due = now + self.timing.election + self.below(self.timing.election / 4);
        self.has_waited = false;
    }

    /// Runs the timer if `due` has passed. `reach` is the last revision this node has in full.
    pub fn tick(&mut self, now: u64, reach: u64, out: &mut Vec<Action>) {
        if now < self.due {
            return;
        }
        if matches!(self.role, Role::Leader(_)) {
            return self.beat(now, out);
        }
        if self.extend_after_stall(now) {
            return;
        }
        // Retry a failed election after a shorter timeout, since there is no leader to disrupt.
        self.due = now + self.timing.election / 4 + self.below(self.timing.election / 4);
        if self.pending.is_some() {
            return;
        }
        if !self.members.has_voter(self.me) {
            // A non-voter never campaigns; it waits for the next heartbeat.
            self.role = Role::Follower {
                leader: None,
                heard: 0,
            };
            return;
        }
        if self.is_alone() {
            return self.campaign(false, out);
        }
        let term = self.term.max(self.seen) + 1;
        self.role = Role::PreCandidate {
            term,
            grants: vec![self.me],
        };
        let members = self.members.version;
        let message = Message::PreVote {
            term,
            reach,
            members,
        };
        self.send_voters(&message, out);
    }

    /// The leader's tick: checks that a quorum still responds and sends heartbeats.
    fn beat(&mut self, now: u64, out: &mut Vec<Action>) {
        self.discount_stall(now);
        self.due = match self.members.beside(self.me).next() {
            None => u64::MAX,
            Some(_) => now + self.timing.heartbeat,
        };
        let timeout = self.timing.election;
        let Role::Leader(leader) = &self.role else {
            return;
        };
        let recent = |at: u64| now.saturating_sub(at) <= timeout;
        let heard = leader.peers.values().filter(|peer| recent(peer.0)).count();
        let is_late = !leader.is_open && !recent(leader.began) && !self.is_alone();
        if !self.is_quorum(heard + 1) || is_late {
            return self.step_down(now, out);
        }
        self.send_heartbeat(leader.round, out);
    }

    /// Steps down from leader or candidate to follower.
    fn step_down(&mut self, now: u64, out: &mut Vec<Action>) {
        if matches!(self.role, Role::Leader(_)) {
            out.push(Action::Rest);
        }
        self.role = Role::Follower {
            leader: None,
            heard: now.saturating_sub(self.timing.election),
        };
        self.wait_for_leader(now);
    }

    fn campaign(&mut self, takes_over: bool, out: &mut Vec<Action>) {
        let term = self.term.max(self.seen) + 1;
        self.promise(term, Some(self.me), Then::Campaign { takes_over }, out);
    }

    fn promise(&mut self, term: u64, vote: Option<NodeId>, then: Then, out: &mut Vec<Action>) {
        if matches!(self.role, Role::Leader(_)) {
            out.push(Action::Rest);
        }
        self.role = Role::Follower {
            leader: None,
            heard: 0,
        };
        self.seen = self.seen.max(term);
        self.vote = vote;
        self.pending = Some(Pending { term, then });
        out.push(Action::Promise { term, vote });
    }

    /// Reports that `term` and the vote are durable and that the logs end at `ends`.
    pub fn promised(&mut self, now: u64, term: u64, ends: Vec<Position>, out: &mut Vec<Action>) {
        let Some(pending) = self.pending.take_if(|pending| pending.term == term) else {
            return;
        };
        self.term = term;
        match pending.then {
            // Its own vote would not count.
            Then::Campaign { .. } if !self.members.has_voter(self.me) => self.wait_for_leader(now),
            Then::Campaign { takes_over } => {
                let ends = BTreeMap::from([(self.me, ends)]);
                self.role = Role::Candidate { ends };
                self.wait_for_leader(now);
                let members = self.members.version;
                let message = Message::Vote {
                    term,
                    takes_over,
                    members,
                };
                self.send_voters(&message, out);
                self.count_votes(now, out);
            }
            // The log may have delivered a newer membership before it was sealed.
            Then::Grant(to, members) if members < self.members.version => {
                self.wait_for_leader(now);
                out.push(Action::Inform(to));
            }
            Then::Grant(to, _) => {
                self.wait_for_leader(now);
                out.push(Action::Send(to, Message::Voted { term, ends }));
            }
            Then::Follow(leader) => self.follow(now, leader, out),
        }
    }

    fn follow(&mut self, now: u64, leader: NodeId, out: &mut Vec<Action>) {
        if self.leader() != Some(leader) {
            out.push(Action::Follow(self.term, leader));
        }
        self.role = Role::Follower {
            leader: Some(leader),
            heard: now,
        };
        self.wait_for_leader(now);
    }

    fn count_votes(&mut self, now: u64, out: &mut Vec<Action>) {
        let needed = quorum(self.members.voters.len());
        let Role::Candidate { ends } = &mut self.role else {
            return;
        };
        if ends.len() < needed {
            return;
        }
        let ends = std::mem::take(ends);
        let peers = self.members.other_voters(self.me);
        let peers = peers.map(|peer| (peer, (now, 0))).collect();
        self.role = Role::Leader(Leader {
            peers,
            learners: BTreeMap::new(),
            round: 1,
            confirmed: 0,
            began: now,
            is_open: false,
        });
        let term = self.term;
        out.push(Action::Lead { term, ends });
        self.due = now;
        self.beat(now, out);
    }

    /// Reports that all replicas have finished fetching entries and lead in `term`.
    pub fn opened(&mut self, term: u64) {
        if let Role::Leader(leader) = &mut self.role
            && term == self.term
        {
            leader.is_open = true;
        }
    }

    /// Transfers leadership to `to`, whose logs should be up to date.
    pub fn hand_over(&mut self, to: NodeId, out: &mut Vec<Action>) {
        if matches!(self.role, Role::Leader(_)) {
            out.push(Action::Send(to, Message::TakeOver { term: self.term }));
        }
    }

    /// Handles a message from a peer.
    pub fn receive(&mut self, now: u64, from: NodeId, message: Message, out: &mut Vec<Action>) {
        // A leader or candidate may be a member that this node does not know yet. Only responses
        // that count toward a quorum must come from known voters.
        let is_voter = self.members.has_voter(from);
        match message {
            Message::PreVote { members, .. } | Message::Vote { members, .. }
                if members < self.members.version =>
            {
                out.push(Action::Inform(from));
            }
            Message::PreVoted { .. } | Message::Voted { .. } if !is_voter => {}
            Message::PreVote { term, reach, .. } => self.on_pre_vote(now, from, term, reach, out),
            Message::PreVoted { term } => self.on_pre_vote_granted(from, term, out),
            Message::Vote {
                term,
                takes_over,
                members,
            } => self.on_vote_request(now, from, term, (takes_over, members), out),
            Message::Voted { term, .. } if term != self.term => {}
            Message::Voted { term, ends } => match &mut self.role {
                // Ignore late votes: the sender may since have lost its disk and joined the quorum
                // of another leader.
                Role::Candidate { ends: votes } if now < self.due => {
                    votes.insert(from, ends);
                    self.count_votes(now, out);
                }
                // The sender may have dropped the first heartbeat while writing its vote.
                Role::Leader(Leader { round, .. }) => {
                    let round = *round;
                    out.push(Action::Send(from, Message::Heartbeat { term, round }));
                }
                _ => {}
            },
            Message::Refused { term } => {
                self.seen = self.seen.max(term);
                if term > self.term && self.pending.is_none() {
                    self.step_down(now, out);
                }
            }
            Message::Heartbeat { term, round } => self.on_heartbeat(now, from, term, round, out),
            Message::Heard { term, round } => self.on_heard(now, from, term, round, out),
            Message::TakeOver { term } => {
                if term == self.term && self.leader() == Some(from) && self.pending.is_none() {
                    self.campaign(true, out);
                }
            }
        }
    }

    /// Whether this node knows of a live leader.
    fn has_leader(&self, now: u64) -> bool {
        match &self.role {
            // Slightly shorter than the timeout after which other nodes campaign.
            Role::Follower {
                leader: Some(_),
                heard,
            } => now.saturating_sub(*heard) + 2 * self.timing.heartbeat < self.timing.election,
            Role::Leader(_) => true,
            _ => false,
        }
    }

    fn on_pre_vote(
        &mut self,
        now: u64,
        from: NodeId,
        term: u64,
        reach: u64,
        out: &mut Vec<Action>,
    ) {
        let known = self.term.max(self.seen);
        if term <= known {
            out.push(Action::Send(from, Message::Refused { term: known }));
        } else if reach >= self.floor && !self.has_leader(now) {
            out.push(Action::Send(from, Message::PreVoted { term }));
        }
    }

    fn on_pre_vote_granted(&mut self, from: NodeId, term: u64, out: &mut Vec<Action>) {
        let Role::PreCandidate { term: own, grants } = &mut self.role else {
            return;
        };
        if *own == term && !grants.contains(&from) {
            grants.push(from);
        }
        let grants = grants.len();
        if self.is_quorum(grants) && self.pending.is_none() {
            self.campaign(false, out);
        }
    }

    fn on_vote_request(
        &mut self,
        now: u64,
        from: NodeId,
        term: u64,
        (takes_over, members): (bool, u64),
        out: &mut Vec<Action>,
    ) {
        let known = self
            .pending
            .as_ref()
            .map_or(self.term, |pending| pending.term);
        let again = term == known && self.vote == Some(from);
        if again && self.leader() == Some(from) {
            return;
        }
        if term < known || (term == known && !again) {
            out.push(Action::Send(from, Message::Refused { term: known }));
        } else if self.pending.is_none() && (takes_over || again || !self.has_leader(now)) {
            self.promise(term, Some(from), Then::Grant(from, members), out);
        }
    }

    fn on_heartbeat(
        &mut self,
        now: u64,
        from: NodeId,
        term: u64,
        round: u64,
        out: &mut Vec<Action>,
    ) {
        if term < self.term {
            let term = self.term;
            return out.push(Action::Send(from, Message::Refused { term }));
        }
        if self.pending.is_some() {
            return;
        }
        if term > self.term {
            return self.promise(term, None, Then::Follow(from), out);
        }
        self.follow(now, from, out);
        out.push(Action::Send(from, Message::Heard { term, round }));
    }
}
