//! Moves a group's leadership to where it is wanted (protocol.md, rule 6). This only decides who
//! campaigns and when. Any choice is safe, because openraft holds the elections.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use openraft::raft::VoteRequest;

use super::GroupError;
use super::message::{LogEnd, LogMessage};
use super::raft::Ballot;
use super::replica::Replica;
use super::types::{Entry, LogId, Members, Payload};
use crate::env::raft_runtime::Instant;
use crate::env::task::{spawn, within};
use crate::error::Error;
use crate::group::raft::NOBODY;
use crate::ids::MemberId;

/// A takeover fails after this many times its patience.
const ATTEMPTS: u32 = 7;

/// Round trips that it takes to have another member elected, and to get its entries.
const TRIPS_TO_CATCH_UP: u32 = 4;

pub struct Takeover {
    replica: Rc<Replica>,
    /// The members that openraft was started with, for want of any in the log.
    assumed: RefCell<Option<Members>>,
    is_restarting: Cell<bool>,
    /// The latest term in which this node has asked another member to campaign.
    invited_in: Cell<u64>,
}

impl Takeover {
    pub(super) fn new(replica: &Rc<Replica>) -> Self {
        Self {
            replica: replica.clone(),
            assumed: RefCell::default(),
            is_restarting: Cell::new(false),
            invited_in: Cell::new(0),
        }
    }

    /// Makes this node the leader of a group above 0, and returns the term. It leads group 0 in the
    /// term `reign`, with `members`. If another member has more entries, that one is elected first,
    /// and has `patience` to send them.
    ///
    /// # Errors
    /// The entries did not come, or no election succeeded.
    pub async fn win(
        self: &Rc<Self>,
        reign: u64,
        members: &Arc<Members>,
        patience: Duration,
    ) -> Result<u64, GroupError> {
        let (replica, began) = (&self.replica, Instant::current());
        let (timeout, is_sole) = (
            replica.timing.election(),
            members.is_sole_voter(replica.member),
        );
        // What the slowest survey says of the members' distance and disks.
        let mut allowance = Duration::ZERO;
        // `silent` was asked for its entries, and sent none.
        let (mut wait, mut silent) = (timeout, None);
        loop {
            if let Some(term) = self.replica.led_term() {
                if term > self.invited_in.get() {
                    return Ok(term);
                }
                // That request may still arrive. Its receiver would win with this node's entries,
                // and show their commit before this node has settled them.
                self.resign(term);
                let has_left = || (replica.led_term() != Some(term)).then_some(());
                within(timeout, replica.log.changed().until(has_left)).await;
            }
            let limit = ATTEMPTS * patience + allowance;
            let left = || match is_sole {
                true => ATTEMPTS * patience,
                false => limit.saturating_sub(began.elapsed()),
            };
            let survey = within(
                left(),
                self.survey(members, silent, (timeout + allowance) / 4),
            );
            let Some((best, end, took)) = survey.await.filter(|_| !left().is_zero()) else {
                return Err(GroupError::NotLeading(replica.id));
            };
            allowance = allowance.max(TRIPS_TO_CATCH_UP * took);
            if best == replica.member {
                let election = self.run_for_leader(reign, members, wait);
                within(left() + allowance, election).await;
                wait = limit.min(2 * wait);
            } else if began.elapsed() < patience + allowance {
                // This leaves time for another survey, in case that member's disk or link hangs.
                let share = (patience + allowance).saturating_sub(timeout / 4);
                let followed = within(share, self.follow_best(reign, members, best, end)).await;
                silent = followed.is_none().then_some(best);
            } else {
                return Err(GroupError::Behind(replica.id, best));
            }
        }
    }

    pub(super) fn log_end(&self) -> LogEnd {
        let is_voter = |members: &Members| {
            let mut sets = members.voters.iter();
            sets.any(|voters| voters.contains(&self.replica.member))
        };
        let membership = self.replica.membership();
        LogEnd {
            last: self.replica.log.last(),
            term: self.replica.ballot().leader_id.term,
            is_whole: self.replica.owner.is_whole(),
            may_campaign: membership
                .is_none_or(|it| is_voter(&it.logged) || is_voter(&it.committed)),
        }
    }

    /// Finds the best log, for `wait` without that of `silent`, and says how long the answers took.
    async fn survey(
        &self,
        members: &Members,
        silent: Option<MemberId>,
        wait: Duration,
    ) -> (MemberId, LogEnd, Duration) {
        if silent.is_some()
            && let Some((best, end)) = within(wait, self.find_best_log(members, silent)).await
        {
            return (best, end, Duration::ZERO);
        }
        let asked = Instant::current();
        let (best, end) = self.find_best_log(members, None).await;
        (best, end, asked.elapsed())
    }

    /// The member with the greatest log in the first majority to answer, which that majority would
    /// elect. This node wins a tie, and `but` is not asked.
    async fn find_best_log(&self, members: &Members, but: Option<MemberId>) -> (MemberId, LogEnd) {
        let (replica, own) = (&self.replica, self.replica.member);
        if members.is_sole_voter(own) {
            return (own, self.log_end());
        }
        let ends = RefCell::new(BTreeMap::new());
        let ask = |token| {
            let others = members
                .peers
                .keys()
                .filter(|id| **id != own && Some(**id) != but);
            for other in others.filter(|id| !ends.borrow().contains_key(*id)) {
                replica.owner.send(*other, LogMessage::AskEnd { token });
            }
        };
        let choose = |from, answer| {
            let LogMessage::End { end, .. } = answer else {
                return None;
            };
            let mut ends = ends.borrow_mut();
            ends.extend([(from, end), (own, self.log_end())]);
            let is_voter = |id: &MemberId| members.voters.iter().any(|voters| voters.contains(id));
            let able =
                |(id, end): &(&MemberId, &LogEnd)| is_voter(id) && end.is_whole && end.may_campaign;
            let best = ends.iter().filter(able);
            let (best, end) = best.max_by_key(|(id, end)| (end.last, **id == own))?;
            // A member that is being added may still be a learner here, and then has no say.
            let agrees = |it: &LogEnd| it.is_whole && (it.last <= end.last || !it.may_campaign);
            let would_vote = |id| ends.get(&id).is_some_and(agrees);
            members.has_majority(would_vote).then_some((*best, *end))
        };
        replica.network.calls.begin().repeat(ask, choose).await
    }

    /// Campaigns, and waits until that term has a leader or this node has voted for another. The
    /// voters have `wait` from when they are asked. Once one has refused, as it does if a deposed
    /// leader has just sent it another entry, the others get little more time than it took.
    async fn run_for_leader(self: &Rc<Self>, reign: u64, members: &Arc<Members>, wait: Duration) {
        let (replica, changed) = (&self.replica, self.replica.log.changed());
        replica.log.wait_voted().await;
        let before = self.replica.ballot().leader_id.term;
        self.campaign(reign, before, members.clone());
        let has_begun =
            || self.replica.ballot().leader_id.term > before || self.replica.led_term().is_some();
        if within(wait, changed.until(|| has_begun().then_some(())))
            .await
            .is_none()
        {
            return;
        }
        replica.log.wait_voted().await;
        let is_over = || {
            let ballot = self.replica.ballot();
            (ballot.committed || ballot.leader_id.member != replica.member).then_some(())
        };
        let asked = Instant::current();
        let is_refused = || (replica.network.refused_in.get() > before).then_some(());
        if within(wait, changed.until(|| is_over().or_else(is_refused)))
            .await
            .is_some()
        {
            // Unlike a refusal, a vote waits for the disk.
            let more = wait / 40 + asked.elapsed() + 2 * replica.vote_time();
            within(more.min(wait / 4), changed.until(is_over)).await;
        }
    }

    /// Has `best` elected, and waits until this log has reached `end`.
    async fn follow_best(&self, reign: u64, members: &Arc<Members>, best: MemberId, end: LogEnd) {
        let (replica, before) = (&self.replica, self.replica.log.last());
        // `best` loses the terms in which this node has voted already, and must then try again.
        let latest = end.term.max(replica.ballot().leader_id.term);
        self.invited_in.update(|term| term.max(latest));
        let has_caught_up = || {
            let last = replica.log.last();
            (last >= end.last && last != before).then_some(())
        };
        loop {
            for term in BTreeSet::from([end.term, latest]) {
                let campaign = LogMessage::Campaign {
                    reign,
                    term,
                    members: members.clone(),
                };
                replica.owner.send(best, campaign);
            }
            let caught_up = replica.log.advanced().until(has_caught_up);
            if within(replica.timing.heartbeat(), caught_up)
                .await
                .is_some()
            {
                return;
            }
        }
    }

    /// Campaigns for the leader of group 0 in `reign`, unless this replica has left `term`.
    pub(super) fn campaign(self: &Rc<Self>, reign: u64, term: u64, members: Arc<Members>) {
        let is_due =
            self.replica.ballot().leader_id.term == term && self.replica.led_term().is_none();
        if !is_due || self.replica.is_voting() || self.is_restarting.replace(true) {
            return;
        }
        let this = self.clone();
        // A task of its own, because a restart of openraft must not be abandoned halfway.
        spawn(async move {
            match this.adopt_voters(&members).await {
                Ok(()) => {
                    this.replica.network.sponsor.set(Some(reign));
                    let _ = this.replica.raft().trigger().elect(false).await;
                    this.is_restarting.set(false);
                }
                Err(error) => this.replica.owner.fail(Error::Damaged(error.to_string())),
            }
        });
    }

    /// Restarts openraft with the voters of group 0, if this log names none, as in a new, restored
    /// or upgraded cluster, or if `--force-new-cluster` has overruled them.
    async fn adopt_voters(&self, members: &Members) -> Result<(), GroupError> {
        let (replica, wanted) = (&self.replica, members.without_attributes());
        let own = self.replica.membership().map(|it| it.logged);
        let is_forced = members.was_forced() && members.is_sole_voter(replica.member);
        let is_overruled = own
            .as_ref()
            .is_some_and(|own| is_forced && own.voters != wanted.voters);
        let is_assumed = self.assumed.borrow().as_ref() == Some(&wanted);
        if !is_overruled && (own.is_some() || is_assumed) {
            return Ok(());
        }
        self.replica.stop_raft().await;
        replica.log.forget_leader();
        if is_overruled {
            let id = LogId {
                term: self.replica.ballot().leader_id.term + 1,
                index: LogId::len(replica.log.last()),
            };
            let payload = Payload::Members(Arc::new(wanted));
            self.replica.decree(Entry { id, payload });
        } else if self.replica.membership().is_none() {
            replica.machine.assume(&wanted);
            self.assumed.replace(Some(wanted));
        }
        // openraft takes all that it finds for durable.
        if let Some(last) = replica.log.last() {
            self.replica.wait_durable(last.index).await;
        }
        self.replica.start_raft().await
    }

    /// Starts a pre-vote, and an election if that succeeds. For group 0.
    pub fn stand_for_election(&self) {
        self.replica.raft().trigger().elect(true).now_or_never();
    }

    /// Asks `to` to campaign once it has the whole log, or, if `is_urgent`, at once. openraft's own
    /// transfer is not used, because a leader cannot resume after one that fails.
    pub fn hand_over(&self, to: MemberId, is_urgent: bool) {
        let last = self.replica.log.last().filter(|_| !is_urgent);
        if let Some(term) = self.replica.led_term() {
            self.replica
                .owner
                .send(to, LogMessage::TakeOver { term, last });
        }
    }

    /// Ends this node's leadership in `term`. openraft's leaders step down only for a later term,
    /// so this votes for nobody in the next one. Whoever wins that term is followed all the same.
    pub fn resign(&self, term: u64) {
        let leader = Ballot::new_committed(term, self.replica.member);
        let (raft, term) = (self.replica.raft(), term + 1);
        let request = VoteRequest {
            vote: Ballot::new(term, NOBODY),
            last_log_id: Some(LogId { term, index: 0 }.into()),
            leadership_transfer_from: Some(leader),
        };
        spawn(async move { drop(raft.vote(request).await) });
    }
}
