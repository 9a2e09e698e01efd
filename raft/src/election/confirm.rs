//! Leadership confirmation for linearizable reads.

use super::{Election, Role};
use crate::message::Action;
use crate::{NodeId, quorum};

impl Election {
    /// Starts a heartbeat round and returns its number, or `None` if this node is not the leader.
    /// Once a quorum responds, [`Action::Confirmed`] reports this round or a later one.
    pub fn confirm(&mut self, out: &mut Vec<Action>) -> Option<u64> {
        let Role::Leader(leader) = &mut self.role else {
            return None;
        };
        leader.round += 1;
        let round = leader.round;
        self.send_heartbeat(round, out);
        self.count_rounds(out);
        Some(round)
    }

    /// Whether this node leads and `member`, a voter or a learner, has responded to `round` or a
    /// later one.
    pub fn has_confirmed(&self, member: NodeId, round: u64) -> bool {
        let Role::Leader(leader) = &self.role else {
            return false;
        };
        let of_voter = leader.peers.get(&member).map(|peer| &peer.1);
        member == self.me || of_voter.or(leader.learners.get(&member)) >= Some(&round)
    }

    pub(super) fn on_heard(
        &mut self,
        now: u64,
        from: NodeId,
        term: u64,
        round: u64,
        out: &mut Vec<Action>,
    ) {
        let leader = match &mut self.role {
            Role::Leader(leader) if term == self.term => leader,
            _ => return,
        };
        if self.members.has_voter(from) {
            let last = leader.peers.get(&from).map_or(0, |peer| peer.1);
            leader.peers.insert(from, (now, round.max(last)));
            self.count_rounds(out);
        } else if self.members.learners.contains(&from) {
            let last = leader.learners.entry(from).or_default();
            *last = round.max(*last);
        }
    }

    pub(super) fn count_rounds(&mut self, out: &mut Vec<Action>) {
        let needed = quorum(self.members.voters.len()) - 1;
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        let mut rounds: Vec<u64> = leader.peers.values().map(|peer| peer.1).collect();
        rounds.sort_unstable_by(|a, b| b.cmp(a));
        let reached = match needed.checked_sub(1) {
            Some(last) => rounds[last],
            None => leader.round,
        };
        if reached > leader.confirmed {
            leader.confirmed = reached;
            out.push(Action::Confirmed(reached));
        }
    }
}
