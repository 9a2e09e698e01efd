//! The leader's side of a member's joining with a new data directory (protocol.md, rule 12).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use crate::group::types::LogId;
use crate::ids::MemberId;
use crate::node::cluster::reign::term::Term;
use crate::node::cores::message::PeerMessage;

/// A member's process, and its barriers once they have committed.
type Admission = (u64, Option<Vec<LogId>>);

pub(crate) struct Admissions {
    term: Rc<Term>,
    /// The last process of each member that has asked.
    asked: RefCell<BTreeMap<MemberId, Admission>>,
}

impl Admissions {
    pub(super) fn new(term: &Rc<Term>) -> Self {
        let (term, asked) = (term.clone(), RefCell::default());
        Self { term, asked }
    }

    /// Commits a barrier in every log for the process `run` of `member`, which answers nothing
    /// meanwhile. No candidate that it voted for before losing its disk can win after that.
    pub fn admit(self: &Rc<Self>, member: MemberId, run: u64) {
        if self
            .asked
            .borrow()
            .get(&member)
            .is_some_and(|it| it.0 == run)
        {
            return self.answer(member);
        }
        self.asked.borrow_mut().insert(member, (run, None));
        let this = self.clone();
        self.term.spawn(async move {
            let shards = this.term.shards.every();
            let written = shards.call(async |shard| shard.proposer.write_barrier().await);
            match written.await {
                Ok(barriers) => this
                    .asked
                    .borrow_mut()
                    .insert(member, (run, Some(barriers))),
                Err(_) => this.asked.borrow_mut().remove(&member),
            };
            this.answer(member);
        });
    }

    fn answer(&self, member: MemberId) {
        if let Some((run, Some(barriers))) = self.asked.borrow().get(&member).cloned() {
            let admission = PeerMessage::Admission { run, barriers };
            self.term.context.peers.send(member, admission);
        }
    }
}
