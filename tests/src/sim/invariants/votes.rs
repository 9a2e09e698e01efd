//! A member keeps its vote, also through restarts: it votes for one candidate in a term, and then
//! supports no leader of an earlier term.

use std::collections::BTreeMap;

use engine::group::message::LogMessage;
use engine::node::message::PeerMessage;
use raft::Message;

/// The term and the candidate of the last vote that each member has sent.
#[derive(Default)]
pub struct Votes(BTreeMap<u64, (u64, u64)>);

impl Votes {
    /// Checks a message that `member` sends, whether or not it arrives.
    pub fn sent(&mut self, member: u64, to: u64, message: &PeerMessage) -> Result<(), String> {
        match message {
            PeerMessage::Election(Message::Voted { term, .. }) => {
                self.observe(member, *term)?;
                match self.0.insert(member, (*term, to)) {
                    Some((before, other)) if before == *term && other != to => Err(format!(
                        "node {member} voted for {other} and {to} in term {term}"
                    )),
                    _ => Ok(()),
                }
            }
            PeerMessage::Election(Message::Heard { term, .. })
            | PeerMessage::Log(_, LogMessage::Has { term, .. }) => self.observe(member, *term),
            _ => Ok(()),
        }
    }

    /// Checks the term that `member` is in.
    pub fn observe(&self, member: u64, term: u64) -> Result<(), String> {
        match self.0.get(&member) {
            Some((voted, _)) if term < *voted => Err(format!(
                "node {member} voted in term {voted} and is back in term {term}"
            )),
            _ => Ok(()),
        }
    }

    /// Releases a member that lost its disk. Rule 12 keeps its earlier votes from doing harm.
    pub fn forget(&mut self, member: u64) {
        self.0.remove(&member);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::invariants::examples::assert_violation;

    #[test]
    fn a_second_vote_and_an_earlier_term_are_detected() {
        let ends = Vec::new();
        let vote = PeerMessage::Election(Message::Voted { term: 5, ends });
        let heard = |term| PeerMessage::Election(Message::Heard { term, round: 0 });
        let mut votes = Votes::default();
        votes.sent(11, 12, &vote).unwrap();
        votes.sent(11, 12, &vote).unwrap();
        votes.sent(11, 13, &heard(5)).unwrap();
        assert_violation(votes.sent(11, 13, &heard(4)), "back in term 4");
        assert_violation(votes.sent(11, 13, &vote), "for 12 and 13");
    }
}
