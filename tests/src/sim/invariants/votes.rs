//! A member keeps its vote in each group, also through restarts: it votes for one candidate in a
//! term, and then supports no leader of an earlier term. One that has lost its disk votes only once
//! it has the entries that were committed by then.

use std::collections::BTreeMap;

use engine::group::message::{LogMessage, VoteKind};
use engine::ids::{MemberId, ShardId};
use engine::node::cores::message::PeerMessage;

#[derive(Default)]
pub struct Votes {
    /// The term and the candidate of the latest vote that each member has sent in each group.
    latest: BTreeMap<(MemberId, ShardId), (u64, MemberId)>,
    /// The index that was committed in each group when a member lost its disk.
    owed: BTreeMap<(MemberId, ShardId), u64>,
}

impl Votes {
    /// Checks a message that `member` sends, whether or not it arrives.
    pub fn sent(
        &mut self,
        member: MemberId,
        to: MemberId,
        message: &PeerMessage,
    ) -> Result<(), String> {
        let PeerMessage::Log(
            shard,
            LogMessage::Voted {
                kind: VoteKind::Election | VoteKind::Transfer(_),
                is_granted: true,
                ballot,
                last,
                ..
            },
        ) = message
        else {
            return Ok(());
        };
        let term = ballot.leader_id.term;
        let owed = self.owed.get(&(member, *shard)).copied().unwrap_or(0);
        if last.map_or(0, |it| it.index) < owed {
            return Err(format!(
                "node {member} lost its disk, and voted in log {shard} without entry {owed}"
            ));
        }
        let vote = self.latest.entry((member, *shard)).or_insert((term, to));
        if vote.0 == term && vote.1 != to {
            let other = vote.1;
            return Err(format!(
                "node {member} voted for {other} and {to} in term {term} of log {shard}"
            ));
        }
        *vote = (term, to).max(*vote);
        Ok(())
    }

    /// Checks the term that `member` is in.
    pub fn observe(&self, member: MemberId, shard: ShardId, term: u64) -> Result<(), String> {
        match self.latest.get(&(member, shard)) {
            Some((voted, _)) if term < *voted => Err(format!(
                "node {member} voted in term {voted} of log {shard} and is back in term {term}"
            )),
            _ => Ok(()),
        }
    }

    /// Releases a member that lost its disk. Rule 12 keeps its earlier votes from doing harm.
    /// `committed` has indexes that members know to be committed.
    pub fn forget(&mut self, member: MemberId, committed: impl Iterator<Item = (ShardId, u64)>) {
        self.latest.retain(|(voter, _), _| *voter != member);
        for (shard, index) in committed {
            let owed = self.owed.entry((member, shard)).or_default();
            *owed = index.max(*owed);
        }
    }
}

#[cfg(test)]
mod tests {
    use engine::group::raft::Ballot;

    use super::*;
    use crate::sim::invariants::examples::assert_violation;

    #[test]
    fn double_vote_early_vote_and_term_regression_are_detected() {
        let vote = |shard| {
            let voted = LogMessage::Voted {
                token: 0,
                kind: VoteKind::Election,
                is_granted: true,
                ballot: Ballot::new(5, MemberId(12)),
                last: None,
            };
            PeerMessage::Log(ShardId(shard), voted)
        };
        let mut votes = Votes::default();
        votes.sent(MemberId(11), MemberId(12), &vote(0)).unwrap();
        votes.sent(MemberId(11), MemberId(12), &vote(0)).unwrap();
        votes.sent(MemberId(11), MemberId(13), &vote(1)).unwrap();
        votes.observe(MemberId(11), ShardId(0), 5).unwrap();
        assert_violation(votes.observe(MemberId(11), ShardId(0), 4), "back in term 4");
        assert_violation(
            votes.sent(MemberId(11), MemberId(13), &vote(0)),
            "for 12 and 13",
        );
        votes.forget(MemberId(11), [(ShardId(0), 3)].into_iter());
        assert_violation(
            votes.sent(MemberId(11), MemberId(13), &vote(0)),
            "without entry 3",
        );
    }
}
