//! Confirms the leadership for reads with a round of heartbeats (protocol.md, rule 9). openraft's
//! own round would cost several turns of its main task, a task for each member, and timers.

use std::cell::{Cell, RefCell};
use std::pin::pin;

use futures::future::{LocalBoxFuture, select};
use smallvec::SmallVec;

use super::Group;
use super::message::{Head, LogMessage, Outcome};
use crate::env::signal::Signal;

/// One round runs at a time, for all who have asked before it began.
#[derive(Default)]
pub(super) struct Rounds {
    begun: Cell<u64>,
    /// The last one that a quorum has answered.
    confirmed: Cell<u64>,
    is_running: Cell<bool>,
    ended: Signal,
}

/// Ends a round, also if its caller gives up.
struct Running<'a>(&'a Rounds);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.is_running.set(false);
        self.0.ended.notify();
    }
}

impl Group {
    /// Whether a quorum confirms, after the call, that this node leads in `term`.
    pub fn confirm(&self, term: u64) -> LocalBoxFuture<'_, bool> {
        Box::pin(async move {
            let leads = || self.led_term() == Some(term);
            let deposed = self.0.log.changed().until(|| (!leads()).then_some(()));
            // The first is polled first, so only the leader of `term` sends anything.
            select(pin!(deposed), pin!(self.join_round(term))).await;
            leads()
        })
    }

    async fn join_round(&self, term: u64) {
        let rounds = &self.0.rounds;
        let stale = rounds.begun.get();
        let is_confirmed = || rounds.confirmed.get() > stale;
        let may_go_on = || (is_confirmed() || !rounds.is_running.get()).then_some(());
        rounds.ended.until(may_go_on).await;
        if !is_confirmed() {
            let _running = Running(rounds);
            rounds.is_running.set(true);
            rounds.begun.update(|begun| begun + 1);
            self.run_round(term).await;
            rounds.confirmed.set(rounds.begun.get());
        }
    }

    /// Ends once a quorum has answered that it knows no later term.
    async fn run_round(&self, term: u64) {
        let state = &self.0;
        let heard = RefCell::new(SmallVec::<[u64; 8]>::from_slice(&[state.member]));
        let is_heard = |member| heard.borrow().contains(&member);
        let has_quorum = || {
            let entries = state.log.entries();
            (entries.members_at(u64::MAX)).is_some_and(|it| it.has_majority(is_heard))
        };
        let send = |token| {
            // A follower's read may wait for this commit.
            let committed = state.log.decided().min(state.log.applied());
            for (member, after) in self.matched().into_iter().filter(|it| !is_heard(it.0)) {
                let head = Head {
                    term,
                    after,
                    committed,
                };
                (state.owner).send(member, LogMessage::Heartbeat { token, head });
            }
        };
        let count = |from, answer| {
            let LogMessage::Heard { outcome, .. } = answer else {
                return None;
            };
            if outcome != Outcome::Accepted {
                // openraft has to learn of the later vote, or of the lost entries.
                self.send_heartbeats();
            }
            if !matches!(outcome, Outcome::Refused(_)) {
                heard.borrow_mut().push(from);
            }
            has_quorum().then_some(())
        };
        if !has_quorum() {
            let answered = state.network.calls.begin().repeat(send, count);
            // A change of voters may make a quorum of those that have answered.
            let suffice = state.log.changed().until(|| has_quorum().then_some(()));
            select(pin!(answered), pin!(suffice)).await;
        }
    }
}
