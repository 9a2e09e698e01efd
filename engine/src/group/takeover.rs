//! Moves a group's leadership to where it is wanted (protocol.md, rule 6). This only decides who
//! campaigns and when. Any choice is safe, because openraft holds the elections.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use openraft::raft::VoteRequest;

use super::message::{LogEnd, LogMessage};
use super::raft::Ballot;
use super::types::{Entry, LogId, Members, Payload};
use super::{Group, GroupError};
use crate::env::raft_runtime::{Instant, spawn, within};
use crate::error::Error;

/// Election timeouts after which a takeover fails, and after which a leader whose entries do not
/// commit gives up: if no quorum answers its heartbeats, and otherwise.
const TAKEOVER_TIMEOUTS: u32 = 3;
const UNREACHABLE_TIMEOUTS: u32 = 2;
const STUCK_TIMEOUTS: u32 = 30;

#[derive(Default)]
pub(super) struct Takeover {
    /// The members that openraft was started with, for want of any in the log.
    assumed: RefCell<Option<Members>>,
    is_restarting: Cell<bool>,
    /// While entries wait for their commit: how many are committed, and for how many ticks.
    stall: Cell<(u64, u32)>,
}

impl Group {
    /// Makes this node the leader of a group above 0, and returns the term. It leads group 0 in the
    /// term `reign`, with `members`. If another member has more entries, that one is elected first,
    /// and has `patience` to send them.
    ///
    /// # Errors
    /// The entries did not come, or no election succeeded.
    pub async fn win(
        &self,
        reign: u64,
        members: &Arc<Members>,
        patience: Duration,
    ) -> Result<u64, GroupError> {
        let (state, began) = (&self.0, Instant::current());
        let limit = match members.is_sole_voter(state.member) {
            true => Duration::MAX,
            false => patience + TAKEOVER_TIMEOUTS * state.timing.election(),
        };
        // Doubled for each attempt, so that a slow disk gets through one in the end.
        let mut wait = state.timing.election() / 4;
        loop {
            if let Some(term) = self.led_term() {
                return Ok(term);
            }
            if began.elapsed() > limit {
                return Err(GroupError::NotLeading(state.id));
            }
            let survey = self.find_best_log(members);
            let Some((best, end)) = within(state.timing.election(), survey).await else {
                continue;
            };
            let done = if best == state.member {
                within(wait, self.run_for_leader(reign, members)).await
            } else if began.elapsed() < patience {
                let left = patience.saturating_sub(began.elapsed());
                within(wait.min(left), self.follow_best(reign, members, best, end)).await
            } else {
                return Err(GroupError::Behind(state.id, best));
            };
            if done.is_none() {
                wait = state.timing.election().min(2 * wait);
            }
        }
    }

    pub(super) fn log_end(&self) -> LogEnd {
        let is_voter = |members: &Members| {
            let mut sets = members.voters.iter();
            sets.any(|voters| voters.contains(&self.0.member))
        };
        let membership = self.membership();
        LogEnd {
            last: self.0.log.last(),
            term: self.ballot().leader_id.term,
            is_whole: self.0.owner.is_whole(),
            may_campaign: membership
                .is_none_or(|it| is_voter(&it.logged) || is_voter(&it.committed)),
        }
    }

    /// The member with the greatest log in the first majority to answer, which that majority would
    /// elect. This node wins a tie.
    async fn find_best_log(&self, members: &Members) -> (u64, LogEnd) {
        let (state, own) = (&self.0, self.0.member);
        if members.is_sole_voter(own) {
            return (own, self.log_end());
        }
        let ends = RefCell::new(BTreeMap::new());
        let ask = |token| {
            let others = members.peers.keys().filter(|id| **id != own);
            for other in others.filter(|id| !ends.borrow().contains_key(*id)) {
                state.owner.send(*other, LogMessage::AskEnd { token });
            }
        };
        let choose = |from, answer| {
            let LogMessage::End { end, .. } = answer else {
                return None;
            };
            let mut ends = ends.borrow_mut();
            ends.extend([(from, end), (own, self.log_end())]);
            let is_voter = |id: &u64| members.voters.iter().any(|voters| voters.contains(id));
            let able =
                |(id, end): &(&u64, &LogEnd)| is_voter(id) && end.is_whole && end.may_campaign;
            let best = ends.iter().filter(able);
            let (best, end) = best.max_by_key(|(id, end)| (end.last, **id == own))?;
            // A member that is being added may still be a learner here, and then has no say.
            let agrees = |it: &LogEnd| it.is_whole && (it.last <= end.last || !it.may_campaign);
            let would_vote = |id| ends.get(&id).is_some_and(agrees);
            members.has_majority(would_vote).then_some((*best, *end))
        };
        state.network.calls.begin().repeat(ask, choose).await
    }

    /// Campaigns, and waits until that term has a leader or this node has voted for another.
    async fn run_for_leader(&self, reign: u64, members: &Arc<Members>) {
        let before = self.ballot().leader_id.term;
        self.campaign(reign, before, members.clone());
        let is_over = || {
            let Ballot {
                leader_id: vote,
                committed,
            } = self.ballot();
            let is_decided = vote.term > before && (committed || vote.member != self.0.member);
            (is_decided || self.led_term().is_some()).then_some(())
        };
        self.0.log.changed().until(is_over).await;
    }

    /// Has `best` elected, and waits until this log has reached `end`.
    async fn follow_best(&self, reign: u64, members: &Arc<Members>, best: u64, end: LogEnd) {
        let (state, before) = (&self.0, self.0.log.last());
        let has_caught_up = || {
            let last = state.log.last();
            (last >= end.last && last != before).then_some(())
        };
        loop {
            let campaign = LogMessage::Campaign {
                reign,
                term: end.term,
                members: members.clone(),
            };
            state.owner.send(best, campaign);
            let caught_up = state.log.advanced().until(has_caught_up);
            if within(state.timing.heartbeat(), caught_up).await.is_some() {
                return;
            }
        }
    }

    /// Campaigns for the leader of group 0 in `reign`, unless this replica has left `term`.
    pub(super) fn campaign(&self, reign: u64, term: u64, members: Arc<Members>) {
        let is_due = self.ballot().leader_id.term == term && self.led_term().is_none();
        if !is_due || self.is_voting() || self.0.takeover.is_restarting.replace(true) {
            return;
        }
        let group = self.clone();
        // A task of its own, because a restart of openraft must not be abandoned halfway.
        spawn(async move {
            match group.adopt_voters(&members).await {
                Ok(()) => {
                    group.0.network.sponsor.set(Some(reign));
                    let _ = group.raft().trigger().elect(false).await;
                    group.0.takeover.is_restarting.set(false);
                }
                Err(error) => group.0.owner.fail(Error::Damaged(error.to_string())),
            }
        });
    }

    /// Restarts openraft with the voters of group 0, if this log names none, as in a new, restored
    /// or upgraded cluster, or if `--force-new-cluster` has overruled them.
    async fn adopt_voters(&self, members: &Members) -> Result<(), GroupError> {
        let (state, wanted) = (&self.0, members.without_attributes());
        let own = self.membership().map(|it| it.logged);
        let is_forced = members.was_forced() && members.is_sole_voter(state.member);
        let is_overruled = own
            .as_ref()
            .is_some_and(|own| is_forced && own.voters != wanted.voters);
        let is_assumed = state.takeover.assumed.borrow().as_ref() == Some(&wanted);
        if !is_overruled && (own.is_some() || is_assumed) {
            return Ok(());
        }
        let _ = self.raft().shutdown().await;
        state.log.forget_leader();
        if is_overruled {
            let id = LogId {
                term: self.ballot().leader_id.term + 1,
                index: LogId::len(state.log.last()),
            };
            let payload = Payload::Members(Arc::new(wanted));
            self.decree(Entry { id, payload });
        } else if self.membership().is_none() {
            state.machine.assume(&wanted);
            state.takeover.assumed.replace(Some(wanted));
        }
        // openraft takes all that it finds for durable.
        if let Some(last) = state.log.last() {
            self.wait_durable(last.index).await;
        }
        self.start_raft().await
    }

    /// Starts a pre-vote, and an election if that succeeds. For group 0.
    pub fn stand_for_election(&self) {
        self.raft().trigger().elect(true).now_or_never();
    }

    /// Asks `to` to campaign once it has the whole log, or, if `is_urgent`, at once. openraft's own
    /// transfer is not used, because a leader cannot resume after one that fails.
    pub fn hand_over(&self, to: u64, is_urgent: bool) {
        let last = self.0.log.last().filter(|_| !is_urgent);
        if let Some(term) = self.led_term() {
            self.0.owner.send(to, LogMessage::TakeOver { term, last });
        }
    }

    /// Ends this node's leadership in `term`. openraft's leaders step down only for a later term,
    /// so this votes for nobody in the next one. Whoever wins that term is followed all the same.
    pub fn resign(&self, term: u64) {
        let (raft, term) = (self.raft(), term + 1);
        let request = VoteRequest {
            vote: Ballot::new(term, 0),
            last_log_id: Some(LogId { term, index: 0 }.into()),
            leadership_transfer: true,
        };
        spawn(async move { drop(raft.vote(request).await) });
    }

    /// Whether this node leads but has long been unable to commit. Call it once a tick.
    pub fn is_stuck(&self) -> bool {
        let (state, committed) = (&self.0, self.0.committed.get());
        let waits = self.led_term().is_some() && committed < LogId::len(state.log.last());
        let ticks = match state.takeover.stall.get() {
            (before, ticks) if waits && before == committed => ticks + 1,
            _ => 0,
        };
        state.takeover.stall.set((committed, ticks));
        if ticks < 2 {
            return false;
        }
        // Their answers tell a slow link or disk from a dead one.
        self.send_heartbeats();
        let (stalled, timeout) = (ticks * state.timing.heartbeat(), state.timing.election());
        let unreachable = self.confirmed_at().map_or(stalled, Instant::elapsed);
        stalled.min(unreachable) > UNREACHABLE_TIMEOUTS * timeout
            || stalled > STUCK_TIMEOUTS * timeout
    }
}
