//! Leader election on core 0. Feeds time and messages to the single election for all groups (crate
//! `raft`) and dispatches the resulting actions to the shards. `epochs` prepares a new leader to
//! assign revisions.

use std::collections::BTreeSet;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::future::select;
use raft::{Action, Election, Position};

use crate::env::Env;
use crate::error::Error;
use crate::group::types::Vote;
use crate::ids::ShardId;
use crate::node::coordinator::state::{Joining, Leadership};
use crate::node::core::Core;
use crate::node::message::{
    EndLeadership, FollowLeader, LeadLog, NoteLeader, PeerMessage, SealLog,
};

impl<E: Env> Core<E> {
    pub(crate) fn leadership(&self) -> Result<&Leadership, Error> {
        self.leadership.as_ref().ok_or(Error::NoLeader)
    }

    /// The current term if this node is the leader.
    pub(super) fn own_term(&self) -> Option<u64> {
        let election = self.leadership().ok()?.election.borrow();
        (election.leader() == Some(self.about.member)).then(|| election.term())
    }

    /// Core 0 task that drives the election timer.
    pub(crate) async fn run_election_timer(self: Rc<Self>) {
        let Ok(leadership) = self.leadership() else {
            return;
        };
        if leadership.joining.get() == Joining::Whole {
            self.finish_removal_of_other_voter();
        }
        if let Err(error) = self.join_cluster().await {
            // Nothing retries the join. If the node is already stopping, the original error is
            // kept.
            return self.context.stop(&error);
        }
        // A recovering member does not campaign.
        while leadership.joining.get() == Joining::Recovers {
            leadership.sooner.notified().await;
        }
        while self.context.stopped().is_none() {
            let reach = self.context.order.settled().max(0) as u64;
            leadership.change.is_due.set(true);
            let due = self.elect(|election, now, out| {
                election.tick(now, reach, out);
                (election.due(), now)
            });
            leadership.change.is_due.set(false);
            let Some((due, now)) = due else { return };
            leadership.wakes_at.set(due);
            match due {
                u64::MAX => leadership.sooner.notified().await,
                due if due <= now => E::sleep(Duration::ZERO).await,
                due => {
                    let time = E::sleep(Duration::from_millis(due - now));
                    select(pin!(leadership.sooner.notified()), pin!(time)).await;
                }
            }
        }
        // Stop heartbeats so that the node does not retain leadership during shutdown.
        self.context.order.beat(0);
    }

    /// Runs `step` on the election at the current time and executes the resulting actions.
    pub(super) fn elect<T>(
        self: &Rc<Self>,
        step: impl FnOnce(&mut Election, u64, &mut Vec<Action>) -> T,
    ) -> Option<T> {
        let leadership = self.leadership().ok()?;
        let now = self.now_ms();
        let mut actions = Vec::new();
        let (found, due) = {
            let mut election = leadership.election.borrow_mut();
            let members = self.context.latest_members();
            if !Arc::ptr_eq(&members, &leadership.electing.borrow()) {
                election.set_members(now, members.raft_members(), &mut actions);
                leadership.electing.replace(members);
            }
            let found = step(&mut election, now, &mut actions);
            let (term, leader) = (election.term(), election.leader().unwrap_or(0));
            let order = &self.context.order;
            let leads = leader == self.about.member && self.context.stopped().is_none();
            order.beat(if leads { term } else { 0 });
            if (term, leader) != (order.term(), order.leader()) {
                order.set_leader(term, leader);
                self.notify_leader_change();
            }
            (found, election.due())
        };
        actions.into_iter().for_each(|action| self.act(action));
        if due < leadership.wakes_at.get() {
            leadership.sooner.notify();
        }
        Some(found)
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.context.clock.now_ns() / 1_000_000
    }

    fn act(self: &Rc<Self>, action: Action) {
        match action {
            // A recovering member may have forgotten a promise to another leader, so it must not
            // acknowledge.
            Action::Send(_, raft::Message::Heard { .. }) if self.recovers() => {}
            Action::Send(to, message) => {
                if let Ok(leadership) = self.leadership() {
                    leadership.change.sent(to, &message);
                }
                self.context.peers.send(to, PeerMessage::Election(message));
            }
            Action::Promise { term, vote } => E::spawn(self.clone().promise(term, vote)),
            Action::Follow(term, leader) => {
                self.note_leader(term, leader);
                for shard in self.all_shards() {
                    self.tell(shard, FollowLeader { term, leader });
                }
            }
            Action::Lead { term, ends } => {
                self.note_leader(term, self.about.member);
                if let Ok(leadership) = self.leadership() {
                    // Round numbers restart in each term.
                    leadership.confirmed.set(0);
                }
                let members = self.context.newest_members.borrow().raft_members();
                let members = Arc::new(members);
                for shard in self.all_shards() {
                    let end = |(voter, ends): (&u64, &Vec<Position>)| {
                        (*voter, ends[usize::from(shard.0)])
                    };
                    let lead = LeadLog {
                        term,
                        ends: ends.iter().map(end).collect(),
                        members: members.clone(),
                    };
                    self.tell(shard, lead);
                }
            }
            Action::Inform(member) => self.inform(member),
            Action::Rest => self.rest(),
            Action::Confirmed(round) => {
                if let Ok(leadership) = self.leadership() {
                    leadership.confirmed.set(round);
                    leadership.changed.notify();
                }
            }
        }
    }

    /// Notifies all cores of a leadership change.
    pub(super) fn notify_leader_change(&self) {
        for core in self.context.all_cores() {
            self.context.notify_core(core, NoteLeader);
        }
    }

    fn note_leader(&self, term: u64, leader: u64) {
        let Ok(leadership) = self.leadership() else {
            return;
        };
        let leader_name = format!("{leader:x}");
        if leader == self.about.member {
            let why = leadership.change.election_reason(self.now_ms());
            tracing::info!(
                term,
                leader = leader_name,
                why,
                "this node won the election"
            );
        } else {
            tracing::info!(term, leader = leader_name, "this node follows a leader");
        }
        leadership.changed.notify();
    }

    /// Persists the term and vote in every shard's log, then reports the log ends to the election.
    async fn promise(self: Rc<Self>, term: u64, vote: Option<u64>) {
        let member = vote.unwrap_or(0);
        match self.ask_all(|| SealLog(Vote { term, member })).await {
            Ok(ends) => {
                self.elect(|election, now, out| election.promised(now, term, ends, out));
            }
            // A log write failure already stops the node.
            Err(error) => tracing::debug!(%error, term, "the node stops before it could vote"),
        }
    }

    /// Steps down as leader.
    fn rest(&self) {
        let was_open = self.context.order.is_open();
        self.context.order.end();
        if let Ok(node_state) = self.node_state() {
            let mut node_state = node_state.borrow_mut();
            node_state.leases.demote();
            node_state.granting.clear();
            node_state.revoking.clear();
        }
        let leadership = self.leadership();
        let why = leadership.map(|it| it.change.step_down_reason(self.now_ms(), was_open));
        tracing::warn!(why = why.unwrap_or_default(), "this node leads no more");
        for core in self.context.all_cores() {
            self.context.notify_core(core, EndLeadership);
        }
        if let Ok(leadership) = self.leadership() {
            leadership.changed.notify();
        }
    }

    /// Records that this node leads the group of `shard` in `term`.
    pub(crate) fn leads_group(self: &Rc<Self>, shard: ShardId, term: u64) {
        let Ok(leadership) = self.leadership() else {
            return;
        };
        let are_all = {
            let mut led = leadership.led.borrow_mut();
            if led.0 < term {
                *led = (term, BTreeSet::new());
            }
            led.0 == term && led.1.insert(shard) && led.1.len() == usize::from(self.context.shards)
        };
        if are_all {
            self.elect(|election, _, _| election.opened(term));
        }
    }

    /// Handles a peer message addressed to core 0.
    pub(crate) fn receive_for_node(self: &Rc<Self>, from: u64, message: PeerMessage) {
        match message {
            PeerMessage::AskBegun => self.reply_to_join_query(from),
            PeerMessage::Begun(reply) => self.on_join_reply(from, reply),
            PeerMessage::AskMembers => self.inform(from),
            PeerMessage::Election(message) if !self.accepts_election_message(&message) => {}
            PeerMessage::Election(message) => {
                if let Ok(leadership) = self.leadership() {
                    leadership.change.received(self.now_ms(), from, &message);
                    if let raft::Message::Heartbeat { .. } = message {
                        leadership.is_led.set(true);
                    }
                }
                if let raft::Message::Voted { ends, .. } = &message
                    && ends.len() != usize::from(self.context.shards)
                {
                    tracing::error!(
                        member = format!("{from:x}"),
                        "a member has another number of shards: its votes do not count"
                    );
                    return;
                }
                self.elect(|election, now, out| election.receive(now, from, message, out));
            }
            PeerMessage::ReadRevision { token, recovers } => {
                let core = self.clone();
                E::spawn(async move { core.send_revision(from, token, recovers).await });
            }
            PeerMessage::Revision { token, .. } | PeerMessage::CheckpointPart { token, .. } => {
                let asked = self.leadership().ok();
                let asked = asked.and_then(|it| it.asked.borrow_mut().remove(&token));
                if let Some(sender) = asked {
                    let _ = sender.send(message);
                }
            }
            PeerMessage::Member(peer) => self.member_published(from, *peer),
            PeerMessage::Members(members) => self.on_members_received(*members),
            PeerMessage::NeedsCheckpoint => {
                // A member with a new data directory must pass the join check before it copies
                // data.
                let joining = self.leadership().map(|it| it.joining.get());
                if joining.is_ok_and(|joining| joining != Joining::Asks) {
                    self.fetch_checkpoint(from);
                }
            }
            PeerMessage::ReadCheckpoint {
                token,
                generation,
                file,
                offset,
            } => self.send_checkpoint(from, token, generation, file, offset),
            PeerMessage::CheckpointEnded { token, outcome } => self.end_send(from, token, outcome),
            PeerMessage::Log(..) => {}
        }
    }

    /// Records that a checkpoint at `revision` has replaced the earlier log entries.
    pub(super) fn note_floor(&self, revision: i64) {
        if let Ok(leadership) = self.leadership() {
            let revision = revision.max(0) as u64;
            leadership.election.borrow_mut().set_floor(revision);
        }
    }

    /// Per-core task that retransmits replication messages that may have been lost.
    pub(crate) async fn run_retransmit_timer(self: Rc<Self>) {
        let context = &self.context;
        while context.stopped().is_none() {
            let has_others = || (!context.is_alone()).then_some(());
            context.members_changed.until(has_others).await;
            E::sleep(Duration::from_millis(context.timing.heartbeat_ms)).await;
            for shard in self.owned() {
                shard.group().inspect(|group| group.remind());
            }
        }
    }
}
