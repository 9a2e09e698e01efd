//! Membership changes, run by the leader (protocol.md, rule 11). Errors and their precedence
//! follow etcd (`etcdserver/server.go`, `membership/cluster.go`).
//!
//! A member cannot catch up without a quorum of the others (rule 12), so no change may make the
//! quorum depend on a member that has yet to catch up. A new voter therefore stays pending until it
//! has, and every voter change needs a response from a quorum of the new voters.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use futures::lock::Mutex;

use crate::env::signal::Signal;
use crate::env::task::{sleep, within};
use crate::error::Error;
use crate::group::types::{Members, Payload, Peer, majority};
use crate::ids::MemberId;
use crate::node::cluster::membership::Roster;
use crate::node::cluster::reign::term::Term;
use crate::node::cluster::reign::transfer::Transfer;
use crate::request::ChangeMembers;

/// A member must be connected this long to count as healthy, as in etcd.
const STEADY: Duration = Duration::from_secs(5);

/// To be promoted, a learner needs at least [`READY_PARTS`] / `ALL_PARTS` of the leader's entries.
const ALL_PARTS: u64 = 10;
const READY_PARTS: u64 = 9;

pub(crate) struct Reconfiguration {
    term: Rc<Term>,
    roster: Rc<Roster>,
    transfer: Rc<Transfer>,
    /// Held during a change, so that each starts from the previous one's result.
    turn: Mutex<()>,
    /// The version of the membership that all groups have.
    completed: Cell<Option<u64>>,
    on_completed: Signal,
    /// The attributes that each peer last published.
    published: RefCell<BTreeMap<MemberId, Peer>>,
}

impl Reconfiguration {
    pub(super) fn new(term: &Rc<Term>, roster: &Rc<Roster>, transfer: &Rc<Transfer>) -> Self {
        Self {
            term: term.clone(),
            roster: roster.clone(),
            transfer: transfer.clone(),
            turn: Mutex::default(),
            completed: Cell::new(None),
            on_completed: Signal::default(),
            published: RefCell::default(),
        }
    }

    /// Handles attributes published by a peer. The latest report wins even if an earlier one is
    /// still being committed: the peer may have restarted with another release.
    pub fn on_published(self: &Rc<Self>, member: MemberId, peer: &Peer) {
        self.published.borrow_mut().insert(member, peer.clone());
        if self.term.known_members().peers.get(&member) == Some(peer) {
            return;
        }
        let this = self.clone();
        self.term.spawn(async move {
            let said = || this.published.borrow().get(&member).cloned();
            while let Some(peer) = said() {
                // The peer retries on failure.
                let _ = this
                    .change(ChangeMembers::Describe(member, peer.clone()))
                    .await;
                if said().as_ref() == Some(&peer) {
                    return;
                }
            }
        });
    }

    pub async fn change(&self, change: ChangeMembers) -> Result<Members, Error> {
        let made = self.make_change(&change).await;
        if matches!(change, ChangeMembers::Promote(_)) {
            self.term.context.counts.promotion(made.as_ref().err());
        }
        made.map(|()| self.term.known_members())
    }

    /// Logs the change in group 0, and waits until [`Self::complete_changes`] has done the rest.
    async fn make_change(&self, change: &ChangeMembers) -> Result<(), Error> {
        let term = &self.term;
        let _only = term.during(self.turn.lock()).await?;
        let Some(members) = term.during(self.decide(change)).await?? else {
            return Ok(());
        };
        let made = term.during(async {
            self.log_members(members).await?;
            self.wait_complete().await;
            Ok(())
        });
        made.await.unwrap_or(Err(Error::LeaderChanged))
    }

    /// Returns the membership to log, if any: a joint configuration if the voters change.
    async fn decide(&self, change: &ChangeMembers) -> Result<Option<Members>, Error> {
        let term = &self.term;
        term.check_open()?;
        let prior = within(term.context.timing.request(), self.wait_complete()).await;
        prior.ok_or(Error::Unhealthy)?;
        let before = term.membership().committed;
        self.check_ready(&before, change).await?;
        let mut after = changed(&before, change, term.limits.learners_max)?;
        if after == *before {
            return Ok(None);
        }
        after.version += 1;
        if after.lineage == 0 {
            after.lineage = term.context.entropy.next_u64().max(1);
        }
        let voters = after.last_voters();
        if voters == before.last_voters() {
            return Ok(Some(after));
        }
        let is_ready =
            |answered: &BTreeSet<MemberId>| after.has_majority(|id| answered.contains(&id));
        if !term.probe_members(is_ready).await {
            return Err(match change {
                ChangeMembers::Promote(_) => Error::LearnerNotReady,
                _ => Error::Unhealthy,
            });
        }
        if !voters.contains(&term.about.member) {
            // The leader does not remove itself; its successor does.
            return self.transfer.to(None).await.and(Err(Error::NoLeader));
        }
        let mut joint = Members {
            version: after.version,
            voters: vec![before.last_voters(), voters],
            pending_voters: after.pending_voters,
            lineage: after.lineage,
            ..Members::clone(&before)
        };
        joint.peers.extend(after.peers);
        Ok(Some(joint))
    }

    /// Appends the membership to group 0's log and waits for it to commit.
    async fn log_members(&self, members: Members) -> Result<(), Error> {
        let (term, logged) = (&self.term, self.term.membership().logged);
        assert!(members.version >= logged.version, "no change is undone");
        let written = term
            .group
            .proposals()
            .write(term.number, Payload::Members(Arc::new(members)));
        written.await.map(drop).map_err(|_| Error::LeaderChanged)
    }

    /// Waits until every group and core has the newest membership, and that is not a joint one.
    async fn wait_complete(&self) {
        let newest = || Some(self.term.membership().logged.version);
        let is_complete = || (self.completed.get() == newest()).then_some(());
        self.on_completed.until(is_complete).await;
    }

    /// Task that carries each membership that commits in group 0 to the other groups, whichever
    /// leader logged it. Group 0 leaves a joint configuration last, so its winner has a quorum in
    /// every group, however far the change has come.
    pub(super) async fn complete_changes(self: Rc<Self>) {
        let is_due = || {
            let members = self.term.membership().committed;
            (self.completed.get() != Some(members.version)).then_some(members)
        };
        loop {
            let members = self.term.group.log().changed().until(is_due).await;
            if self.complete(&members).await.is_err() {
                sleep(self.term.context.timing.heartbeat()).await;
            }
        }
    }

    async fn complete(&self, members: &Members) -> Result<(), Error> {
        let (term, shards) = (&self.term, &self.term.shards);
        let goal = Arc::new(members.clone().completed().with_updated_level());
        if !goal.is_full_voter(term.about.member) {
            return self.transfer.to(None).await.and(Err(Error::NoLeader));
        }
        // Every core must leave single-member mode before another member can be part of a quorum.
        self.roster.wait_for_cores(&goal).await;
        let set = |id| {
            let (shard, reign, goal) = (shards.at(id), term.number, goal.clone());
            shard.call(async move |shard| shard.proposer.set_group_members(reign, &goal).await)
        };
        try_join_all(shards.ids().skip(1).map(set)).await?;
        if members.is_joint() {
            return self.log_members(Members::clone(&goal)).await;
        }
        self.completed.set(Some(members.version));
        self.on_completed.notify();
        Ok(())
    }

    /// Checks that the cluster is healthy enough for `change`. Runs before the change itself is
    /// validated.
    async fn check_ready(&self, before: &Members, change: &ChangeMembers) -> Result<(), Error> {
        if let ChangeMembers::Promote(member) = change {
            // Replication progress is irrelevant for a member that already votes.
            if before.listed_voters().contains(member) {
                return Err(Error::NotLearner);
            }
            self.check_learner(*member).await?;
        }
        if !self.term.limits.strict_reconfig {
            return Ok(());
        }
        let (peers, voters) = (&self.term.context.peers, before.last_voters());
        let mut heard: Vec<MemberId> = (&self.term.responsive_members() & &voters)
            .into_iter()
            .collect();
        // Treat a disconnected member as inactive so that it can be removed right after it exits.
        heard.retain(|id| !peers.connected_for(*id).is_zero());
        let steady = heard
            .iter()
            .filter(|id| peers.connected_for(**id) >= STEADY);
        let connected = 1 + steady.count();
        check_health(before, self.term.about.member, &heard, connected, change)
    }

    async fn check_learner(&self, member: MemberId) -> Result<(), Error> {
        let (mut has, mut all) = (None, 0);
        for progress in self.term.shards.progress_by_log().await? {
            all += progress.get(&self.term.about.member).copied().unwrap_or(0);
            if let Some(len) = progress.get(&member) {
                *has.get_or_insert(0) += len;
            }
        }
        match has {
            None => Err(Error::MemberNotFound),
            Some(has) if has * ALL_PARTS < all * READY_PARTS => Err(Error::LearnerNotReady),
            Some(_) => Ok(()),
        }
    }
}

/// Rejects a change that would leave less than a quorum started and connected. `heard` lists the
/// voters responding to the leader `own`; `connected` counts the stably connected ones, including
/// the leader.
fn check_health(
    members: &Members,
    own: MemberId,
    heard: &[MemberId],
    connected: usize,
    change: &ChangeMembers,
) -> Result<(), Error> {
    let voters = members.listed_voters();
    let is_started = |id: &&MemberId| members.peers.get(id).is_some_and(|it| !it.name.is_empty());
    let started = |but: Option<MemberId>| {
        let others = voters.iter().filter(|id| Some(**id) != but);
        (others.clone().count(), others.filter(is_started).count())
    };
    match change {
        ChangeMembers::Add { is_learner, .. } => {
            let (count, started) = started(None);
            let is_second = (count, started) == (1, 1);
            if !is_learner && !is_second && started < majority(count + 1) {
                return Err(Error::NotEnoughStarted);
            }
            match count > 1 && connected < majority(count + 1) {
                true => Err(Error::Unhealthy),
                false => Ok(()),
            }
        }
        ChangeMembers::Remove(member) if members.is_learner(*member) => Ok(()),
        ChangeMembers::Remove(member) => {
            let (count, started) = started(Some(*member));
            if started < majority(count) {
                return Err(Error::NotEnoughStarted);
            }
            let is_active = *member == own || heard.contains(member);
            match is_active && connected - 1 < 1 + voters.len().saturating_sub(1) / 2 {
                true => Err(Error::Unhealthy),
                false => Ok(()),
            }
        }
        ChangeMembers::Promote(_) => {
            let (count, started) = started(None);
            match started + 1 < majority(count + 1) {
                true => Err(Error::NotEnoughStarted),
                false => Ok(()),
            }
        }
        ChangeMembers::Move { .. } | ChangeMembers::Describe(..) | ChangeMembers::Downgrade(_) => {
            Ok(())
        }
    }
}

/// Whether a member other than `but` uses one of `urls` as a peer URL.
fn is_taken(members: &Members, urls: &[String], but: Option<MemberId>) -> bool {
    let others = members.peers.iter().filter(|(id, _)| Some(**id) != but);
    let mut taken = others.flat_map(|(_, peer)| &peer.peer_urls);
    taken.any(|url| urls.contains(url))
}

/// Checks that neither the ID nor a URL of a member to add is known.
fn check_is_new(members: &Members, member: MemberId, peer_urls: &[String]) -> Result<(), Error> {
    if members.removed.contains(&member) {
        return Err(Error::MemberNotFound);
    }
    if members.peers.contains_key(&member) {
        return Err(Error::MemberExists);
    }
    match is_taken(members, peer_urls, None) {
        true => Err(Error::PeerUrlExists),
        false => Ok(()),
    }
}

/// Returns the membership after `change`, with a single voter set.
fn changed(
    before: &Members,
    change: &ChangeMembers,
    learners_max: usize,
) -> Result<Members, Error> {
    let mut after = before.clone();
    let mut voters = before.last_voters();
    match change {
        ChangeMembers::Add {
            member,
            peer_urls,
            is_learner,
        } => {
            check_is_new(before, *member, peer_urls)?;
            let learners = before.peers.len() - before.listed_voters().len();
            if *is_learner && learners >= learners_max {
                return Err(Error::TooManyLearners);
            }
            if !is_learner {
                after.pending_voters.insert(*member);
            }
            let peer = Peer {
                peer_urls: peer_urls.clone(),
                ..Peer::default()
            };
            after.peers.insert(*member, peer);
        }
        ChangeMembers::Remove(member) => {
            after.peers.remove(member).ok_or(Error::MemberNotFound)?;
            voters.remove(member);
            after.pending_voters.remove(member);
            after.removed.insert(*member);
        }
        ChangeMembers::Promote(member) => {
            before.peers.get(member).ok_or(Error::MemberNotFound)?;
            if !before.is_learner(*member) {
                return Err(Error::NotLearner);
            }
            voters.insert(*member);
        }
        ChangeMembers::Move { member, peer_urls } => {
            let peer = after.peers.get_mut(member).ok_or(Error::MemberNotFound)?;
            if is_taken(before, peer_urls, Some(*member)) {
                return Err(Error::PeerUrlExists);
            }
            peer.peer_urls.clone_from(peer_urls);
        }
        ChangeMembers::Describe(member, described) => {
            before.check_level(described.level)?;
            let peer = after.peers.get_mut(member).ok_or(Error::MemberNotFound)?;
            *peer = Peer {
                peer_urls: std::mem::take(&mut peer.peer_urls),
                ..described.clone()
            };
            voters.extend(after.pending_voters.take(member));
        }
        ChangeMembers::Downgrade(level) => {
            before.check_downgrade(*level)?;
            after.downgrade = *level;
        }
    }
    after.voters = vec![voters];
    Ok(after.with_updated_level())
}

#[cfg(test)]
mod tests;
