//! An early pre-vote in group 0, among members whose connections to the leader have ended and
//! cannot be opened again (protocol.md, "Timers").
//!
//! openraft's pre-vote waits for the leader's lease, which can only be ended for the rest of the
//! term. A pre-vote changes no state, so nothing here affects safety.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::pin::pin;
use std::rc::Rc;

use futures::future::select;

use super::message::{LogMessage, VoteKind};
use super::replica::Replica;
use super::types::LogId;
use crate::env::task::within;
use crate::ids::MemberId;

pub struct Vacancy {
    replica: Rc<Replica>,
    /// The members that were found unreachable since the last word from a leader.
    unreachable: RefCell<BTreeSet<MemberId>>,
    stance: Cell<Stance>,
    stood_for: Cell<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stance {
    Undecided,
    Candidate,
    /// It has granted a pre-vote, and so does not ask for any.
    Supporter,
}

impl Vacancy {
    pub(super) fn new(replica: &Rc<Replica>) -> Self {
        Self {
            replica: replica.clone(),
            unreachable: RefCell::default(),
            stance: Cell::new(Stance::Undecided),
            stood_for: Cell::new(0),
        }
    }

    /// Returns whether `member` is the leader, and this is news.
    pub fn note_unreachable(&self, member: MemberId) -> bool {
        let was_open = self.is_open();
        self.unreachable.borrow_mut().insert(member);
        let has_opened = !was_open && self.is_open();
        if has_opened {
            self.stance.set(Stance::Undecided);
            self.replica.log.changed().notify();
        }
        has_opened
    }

    /// Call it when the process that was found unreachable has connected again. The next heartbeat
    /// may come too late to keep this member from supporting one that loses the leader meanwhile.
    pub fn note_reachable(&self, member: MemberId) {
        if self.is_open() && self.replica.ballot().leader_id.member == member {
            self.close();
            self.replica.log.changed().notify();
        }
    }

    /// The last term for which this node has stood early, or 0.
    pub fn stood_for(&self) -> u64 {
        self.stood_for.get()
    }

    /// Call it at each word from a leader.
    pub(super) fn close(&self) {
        self.unreachable.borrow_mut().clear();
    }

    fn is_open(&self) -> bool {
        let ballot = self.replica.ballot();
        ballot.committed && self.unreachable.borrow().contains(&ballot.leader_id.member)
    }

    /// Whether `candidate` need not wait for the leader's lease. One that was unreachable too shows
    /// that the fault lay in between, as when a proxy restarts, so the leader may be back soon.
    pub(super) fn admits(&self, candidate: MemberId) -> bool {
        self.is_leader(candidate)
            || self.is_open() && !self.unreachable.borrow().contains(&candidate)
    }

    /// Whether `candidate` is this member's leader in group 0. It has then left its term, and its
    /// lease protects nobody.
    fn is_leader(&self, candidate: MemberId) -> bool {
        let ballot = self.replica.ballot();
        self.replica.id.0 == 0 && ballot.committed && ballot.leader_id.member == candidate
    }

    /// Decides on a pre-vote that openraft has refused. Of two candidates, the one with the shorter
    /// log or else the higher ID gives way, so they do not split the vote.
    pub(super) async fn grants(&self, candidate: MemberId, term: u64, last: Option<LogId>) -> bool {
        let replica = &self.replica;
        if self.is_leader(candidate) {
            return term > replica.ballot().leader_id.term && last >= replica.log.last();
        }
        let is_next = || replica.ballot().leader_id.term + 1 == term;
        if is_next() && replica.ballot().committed {
            // The candidate may merely have noticed first.
            let opened = replica.log.changed().until(|| self.is_open().then_some(()));
            within(replica.timing.heartbeat(), opened).await;
        }
        let own = replica.log.last();
        let is_better = match self.stance.get() {
            Stance::Candidate => (last, Reverse(candidate)) > (own, Reverse(replica.member)),
            Stance::Undecided | Stance::Supporter => last >= own,
        };
        let is_granted = is_next() && self.admits(candidate) && is_better;
        if is_granted {
            self.stance.set(Stance::Supporter);
        }
        is_granted
    }

    /// Asks for pre-votes for an election timeout, and campaigns if a majority grants them.
    pub async fn stand(self: Rc<Self>) {
        let replica = &self.replica;
        let Some(members) = replica.membership().map(|it| it.logged) else {
            return;
        };
        let mut others = BTreeSet::from_iter(members.voters.iter().flatten().copied());
        if !others.remove(&replica.member) || self.stance.get() != Stance::Undecided {
            return;
        }
        self.stance.set(Stance::Candidate);
        let ballot = replica.ballot();
        let stands = || {
            self.is_open() && self.stance.get() == Stance::Candidate && replica.ballot() == ballot
        };
        let ask = |token| {
            for voter in others.iter().filter(|_| stands()) {
                let request = LogMessage::AskVote {
                    token,
                    kind: VoteKind::PreVote,
                    term: ballot.leader_id.term + 1,
                    last: replica.log.last(),
                };
                replica.owner.send(*voter, request);
            }
        };
        let mut supporters = BTreeSet::from([replica.member]);
        let count = |voter, answer| {
            if let LogMessage::Voted {
                is_granted: true, ..
            } = answer
            {
                supporters.insert(voter);
            }
            members
                .has_majority(|id| supporters.contains(&id))
                .then_some(())
        };
        let has_majority = pin!(replica.network.calls.begin().repeat(ask, count));
        let has_withdrawn = pin!(replica.log.changed().until(|| (!stands()).then_some(())));
        let decided = within(
            replica.timing.election(),
            select(has_withdrawn, has_majority),
        );
        if decided.await.is_some() && stands() {
            self.stood_for.set(ballot.leader_id.term + 1);
            // This fails only if openraft has stopped.
            let _ = replica.raft().trigger().elect(false).await;
        }
    }
}
