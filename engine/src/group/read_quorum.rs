//! Counts the members that confirm a leader's term for one batch of reads (protocol.md, rule 9).
//! openraft's own round would cost several turns of its main task, a task for each member, and
//! timers.

use std::cell::RefCell;
use std::pin::pin;

use futures::future::{LocalBoxFuture, select};
use smallvec::SmallVec;

use super::message::{Head, LogMessage, Outcome};
use super::replica::Replica;
use crate::group::Followers;
use crate::ids::MemberId;

/// The members that have known no term after the leader's, at some time since the reads arrived.
pub struct ReadQuorum<'a> {
    replica: &'a Replica,
    term: u64,
    heard: RefCell<SmallVec<MemberId, 8>>,
}

impl<'a> ReadQuorum<'a> {
    /// Begins with this node, which has been elected in `term`.
    pub fn new(replica: &'a Replica, term: u64) -> Self {
        assert!(term <= replica.ballot().leader_id.term, "votes only rise");
        let heard = RefCell::new(SmallVec::from([replica.member]));
        Self {
            replica,
            term,
            heard,
        }
    }

    /// Whether this node and `asker`, which followed it in `term`, are a quorum by themselves.
    pub fn is_made_by(self, asker: MemberId, term: u64) -> bool {
        self.count(asker, term);
        self.leads() && self.has_majority()
    }

    /// Sends heartbeats until a quorum has answered. `false` if the term ends first.
    pub fn gather(self) -> LocalBoxFuture<'a, bool> {
        Box::pin(async move {
            let replica = &self.replica;
            // A change of voters may make a quorum of those that have answered.
            let is_decided = || (!self.leads() || self.has_majority()).then_some(());
            let accept = |from, answer| self.on_answer(from, &answer).and_then(|()| is_decided());
            let answered = (replica.network.calls.begin()).repeat(|token| self.ask(token), accept);
            // The first is polled first, so only the leader of the term sends anything.
            select(
                pin!(replica.log.changed().until(is_decided)),
                pin!(answered),
            )
            .await;
            assert!(is_decided().is_some(), "a minority confirms nothing");
            self.leads()
        })
    }

    fn ask(&self, token: u64) {
        assert!(self.leads(), "only a leader sends heartbeats");
        let (replica, term) = (&self.replica, self.term);
        // A follower's read may wait for this commit.
        let committed = replica.log.decided().min(replica.log.applied());
        let members = Followers { replica }.matched().into_iter();
        for (member, after) in members.filter(|it| !self.is_heard(it.0)) {
            let head = Head {
                term,
                after,
                committed,
            };
            (replica.owner).send(member, LogMessage::Heartbeat { token, head });
        }
    }

    fn on_answer(&self, from: MemberId, answer: &LogMessage) -> Option<()> {
        let LogMessage::Heard { term, outcome, .. } = *answer else {
            return None;
        };
        if outcome != Outcome::Accepted {
            // openraft has to learn of the later vote, or of the lost entries.
            self.replica.send_heartbeats();
        }
        answer.confirms_leader().then(|| self.count(from, term))
    }

    fn count(&self, member: MemberId, term: u64) {
        if term == self.term && !self.is_heard(member) {
            self.heard.borrow_mut().push(member);
        }
    }

    fn is_heard(&self, member: MemberId) -> bool {
        self.heard.borrow().contains(&member)
    }

    fn leads(&self) -> bool {
        self.replica.led_term() == Some(self.term)
    }

    /// Goes by the newest voters in the log, as openraft does.
    fn has_majority(&self) -> bool {
        let entries = self.replica.log.entries();
        entries.members_at(u64::MAX).is_some_and(|members| {
            assert!(!members.voters.is_empty(), "a log with a leader has voters");
            members.has_majority(|member| self.is_heard(member))
        })
    }
}
