//! Membership changes and the leader's view of which voters are alive.

use super::{Election, Role};
use crate::NodeId;
use crate::members::Members;
use crate::message::Action;

impl Election {
    /// Applies a new membership. A leader that is no longer a voter steps down. So does a
    /// candidate whose voters change, because its votes so far were cast among the old ones.
    pub fn set_members(&mut self, now: u64, members: Members, out: &mut Vec<Action>) {
        let is_candidate = matches!(
            self.role,
            Role::PreCandidate { .. } | Role::Candidate { .. }
        );
        if is_candidate && members.voters != self.members.voters {
            self.step_down(now, out);
        }
        self.members = members;
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        if !self.members.has_voter(self.me) {
            return self.step_down(now, out);
        }
        let voters = &self.members.voters;
        leader.peers.retain(|peer, _| voters.contains(peer));
        leader
            .learners
            .retain(|id, _| self.members.learners.contains(id));
        for peer in self.members.other_voters(self.me) {
            // A new voter may still be starting, so give it a full timeout.
            leader.peers.entry(peer).or_insert((now, 0));
        }
        self.due = now;
        self.count_rounds(out);
    }

    /// The other voters that responded within the last election timeout. Empty on a non-leader.
    pub fn heard(&self, now: u64) -> Vec<NodeId> {
        let Role::Leader(leader) = &self.role else {
            return Vec::new();
        };
        let recent = |(_, peer): &(&NodeId, &(u64, u64))| {
            peer.1 > 0 && now.saturating_sub(peer.0) <= self.timing.election
        };
        let heard = leader.peers.iter().filter(recent);
        heard.map(|(id, _)| *id).collect()
    }
}
