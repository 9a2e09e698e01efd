//! The right to act as the leader in one term of group 0. Every part of a reign waits, spawns and
//! proposes through it, so none of them can act after the step-down.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::rc::Rc;
use std::time::Duration;

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::try_join;

use crate::env::raft_runtime::Instant;
use crate::env::signal::Signal;
use crate::env::task::{sleep, spawn, within};
use crate::error::Error;
use crate::format::effects::Meta;
use crate::ids::{Epoch, LeaseId, MemberId};
use crate::node::cluster::local_member::LocalMember;
use crate::node::cluster::reign::proposals::Proposal;
use crate::node::cluster::reign::scope::Scope;
use crate::node::shard::admission::admit_log;
use crate::request::origin::Origin;

/// How often the leader checks which members have answered a heartbeat that it waits for.
const RESPONSE_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Why a leader gives way, and to whom.
pub(crate) struct Resignation {
    pub to: Option<MemberId>,
    pub why: String,
}

pub(crate) struct Term {
    pub number: u64,
    local: Rc<LocalMember>,
    scope: Scope,
    /// The takeover has ended. The order is open since, except during a transfer.
    has_opened: Cell<bool>,
    /// The member that has been asked to take over.
    asked: Cell<Option<MemberId>>,
    resignation: Cell<Option<Resignation>>,
    resigned: Signal,
    last_proposal: RefCell<Option<Proposal>>,
}

impl Deref for Term {
    type Target = LocalMember;

    fn deref(&self) -> &LocalMember {
        &self.local
    }
}

impl Term {
    pub(super) fn new(local: &Rc<LocalMember>, number: u64) -> Self {
        Self {
            number,
            local: local.clone(),
            scope: Scope::default(),
            has_opened: Cell::new(false),
            asked: Cell::new(None),
            resignation: Cell::new(None),
            resigned: Signal::default(),
            last_proposal: RefCell::default(),
        }
    }

    /// Stops assigning revisions for good, and cancels all work of this term.
    pub fn end(&self) {
        self.context.order.end();
        self.scope.end();
    }

    pub fn has_ended(&self) -> bool {
        self.scope.has_ended()
    }

    /// The error for work that the end of the term has kept from doing anything.
    pub(super) fn ended(&self) -> Error {
        self.context.stopped().unwrap_or(Error::NoLeader)
    }

    /// Runs `work` until the term ends.
    pub async fn during<T>(&self, work: impl Future<Output = T>) -> Result<T, Error> {
        self.scope.during(work).await.ok_or_else(|| self.ended())
    }

    /// Spawns a task that ends with the term.
    pub fn spawn(self: &Rc<Self>, task: impl Future<Output = ()> + 'static) {
        let term = self.clone();
        spawn(async move { term.scope.during(task).map(drop).await });
    }

    /// Begins to assign revisions, or resumes after a failed transfer.
    pub(super) fn open(&self) {
        let order = &self.context.order;
        assert!(!self.has_ended(), "only a leader assigns revisions");
        assert_eq!(
            order.epoch(),
            Epoch::of_term(self.number),
            "in its own epoch"
        );
        if self.context.stopped().is_none() {
            self.has_opened.set(true);
            self.asked.set(None);
            order.open();
            self.notify_leader_change();
        }
    }

    pub(super) fn has_opened(&self) -> bool {
        self.has_opened.get()
    }

    /// # Errors
    /// The takeover is still running, or the term has ended.
    pub fn check_serving(&self) -> Result<(), Error> {
        match self.has_opened() && !self.has_ended() {
            true => Ok(()),
            false => Err(self.ended()),
        }
    }

    /// # Errors
    /// No revisions are being assigned in this term.
    pub fn check_open(&self) -> Result<(), Error> {
        match !self.has_ended() && self.context.order.is_open() {
            true => Ok(()),
            false => Err(self.ended()),
        }
    }

    pub async fn wait_open(&self) {
        let is_open = || self.check_open().ok();
        self.context.leader_changed.until(is_open).await;
    }

    /// Appends a change without a revision to group 0's next batch.
    pub(super) fn propose(&self, meta: Meta, origin: Option<Origin>) -> Result<Proposal, Error> {
        self.check_open()?;
        self.context.check_origin(origin)?;
        // Alarms skip admission and use reserved log space, because writes wait on the NOSPACE
        // alarm.
        if !matches!(meta, Meta::Alarm { .. }) {
            admit_log(&self.shard)?;
        }
        Ok(self.propose_after(self.context.order.settled(), meta, origin))
    }

    /// Proposes an admitted change that takes effect with `revision`.
    pub(super) fn propose_after(
        &self,
        revision: i64,
        meta: Meta,
        origin: Option<Origin>,
    ) -> Proposal {
        assert!(!self.has_ended(), "only a leader proposes");
        let (done, applied) = oneshot::channel();
        let id = origin.map(|origin| origin.id);
        self.shard.writer.propose_meta(revision, meta, id, done);
        let proposal = applied.shared();
        self.last_proposal.replace(Some(proposal.clone()));
        proposal
    }

    /// Waits until `proposal` is applied. That may be after the term, since a successor can commit
    /// it, but then the wait is bounded.
    ///
    /// # Errors
    /// [`Error::NoLeader`] if it is void. After any other it may or may not commit.
    pub(super) async fn outcome(&self, proposal: Proposal) -> Result<(), Error> {
        let applied = match self.during(proposal.clone()).await {
            Ok(applied) => applied,
            Err(_) => {
                self.context.check_running()?;
                let applied = within(self.context.timing.request(), proposal).await;
                applied.ok_or(Error::Timeout)?
            }
        };
        applied.map_err(|_| self.ended())
    }

    /// Proposes a change without a revision and waits until it is applied. The caller may have made
    /// other changes, so the error for a void one does not say that nothing was done.
    pub(super) async fn log(&self, meta: Meta) -> Result<(), Error> {
        match self.outcome(self.propose(meta, None)?).await {
            Err(Error::NoLeader) => Err(Error::LeaderChanged),
            outcome => outcome,
        }
    }

    /// Waits for a proposal that another request's answer depends on.
    ///
    /// # Errors
    /// The term ended first, and the next leader has to answer.
    pub(super) async fn wait_for(&self, proposal: Option<Proposal>) -> Result<(), Error> {
        match proposal {
            Some(proposal) => self.during(proposal).await?.map_err(|_| self.ended()),
            None => Ok(()),
        }
    }

    /// Waits until all proposals so far are committed, which they are in order. Returns a revision
    /// by which they are applied: a revoke waits for its own, and later proposals pass it.
    pub async fn wait_for_proposals(&self) -> Result<i64, Error> {
        let (last, revision) = (
            self.last_proposal.borrow().clone(),
            self.context.order.last(),
        );
        self.wait_for(last).await.map(|()| revision)
    }

    /// Waits until an answer that changes nothing may rest on all that is proposed so far.
    ///
    /// # Errors
    /// The term ended first, and the next leader has to answer.
    pub(super) async fn confirm_proposed(&self) -> Result<(), Error> {
        let (settled, epoch) = (self.context.order.settled(), Epoch::of_term(self.number));
        let confirmed = self.shards.confirmation.confirm_state(settled, epoch);
        self.during(try_join(confirmed, self.wait_for_proposals()))
            .await?
            .map(drop)
    }

    /// Makes the leases in the table the only ones that puts may use. No put may run meanwhile.
    pub(super) async fn publish_leases(&self) -> Result<(), Error> {
        let attached = self.shards.attached_leases().await?;
        let holders = &self.context.writes.leases;
        holders.clear();
        for id in self.lease_ids() {
            holders.grant(LeaseId(id));
        }
        for (shard, ids) in self.shards.ids().zip(attached) {
            for id in ids {
                holders.add(LeaseId(id), shard);
            }
        }
        Ok(())
    }

    /// Asks for the step-down, in favor of `to` or else of the best member.
    pub(super) fn give_up(&self, to: Option<MemberId>, why: String) {
        let to = to.or_else(|| self.successor());
        self.resignation.set(Some(Resignation { to, why }));
        self.resigned.notify();
    }

    /// Resolves after [`Term::give_up`].
    pub async fn resignation(&self) -> Option<Resignation> {
        Some(self.resigned.until(|| self.resignation.take()).await)
    }

    pub fn asked(&self) -> Option<MemberId> {
        self.asked.get()
    }

    /// Asks `to` to campaign: once it has the whole log or, if `is_urgent`, at once.
    pub(super) fn hand_over(&self, to: MemberId, is_urgent: bool) {
        self.asked.set(Some(to));
        self.group.takeover.hand_over(to, is_urgent);
    }

    /// Asks `to` to campaign, until group 0 has left this term.
    pub async fn ask_to_lead(&self, to: MemberId) {
        let is_over = || (self.group.led_term() != Some(self.number)).then_some(());
        while is_over().is_none() {
            self.hand_over(to, false);
            let over = self.group.log().changed().until(is_over);
            within(self.context.timing.heartbeat(), over).await;
        }
    }

    /// The best member to lead next, judged by group 0 alone.
    pub fn successor(&self) -> Option<MemberId> {
        self.successor_by(&self.group.followers().progress())
    }

    /// The voter that `has` the most entries, preferring reachable voters.
    pub(super) fn successor_by(&self, has: &BTreeMap<MemberId, u64>) -> Option<MemberId> {
        let (members, responsive) = (self.membership().logged, self.responsive_members());
        let is_there = |member: &MemberId| {
            responsive.contains(member) && !self.context.peers.connected_for(*member).is_zero()
        };
        let voters = members.last_voters();
        let others = has.iter().filter(|(member, _)| voters.contains(member));
        let others = others.filter(|(member, _)| **member != self.about.member);
        let next =
            others.max_by_key(|(id, len)| (is_there(id), members.is_full_voter(**id), **len));
        next.map(|(member, _)| *member)
    }

    /// Whether the other responsive voters form a quorum without this member.
    pub fn has_quorum_of_others(&self) -> bool {
        let (responsive, members) = (self.responsive_members(), self.membership().logged);
        members.has_majority(|member| responsive.contains(&member))
    }

    /// Sends a heartbeat, and returns whether those that answer it within an election timeout, with
    /// this member, are `enough`. Only members that have caught up count; an earlier answer may
    /// predate the loss of a disk.
    pub(super) async fn probe_members(&self, enough: impl Fn(&BTreeSet<MemberId>) -> bool) -> bool {
        let began = Instant::current();
        self.group.send_heartbeats();
        loop {
            let mut answered = self.group.followers().answered_since(began);
            answered.insert(self.about.member);
            if enough(&answered) || began.elapsed() > self.context.timing.election() {
                return enough(&answered);
            }
            sleep(RESPONSE_POLL_INTERVAL).await;
        }
    }
}
