//! Membership changes, run by the leader (protocol.md, rule 11). Errors and their precedence
//! follow etcd (`etcdserver/server.go`, `membership/cluster.go`).
//!
//! A member cannot catch up without a quorum of the others (rule 12), so no change may make the
//! quorum depend on a member that has yet to catch up. A new voter therefore stays pending until it
//! has, and every voter change needs a response from a quorum of the new voters.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;

use crate::env::Env;
use crate::env::raft_runtime::within;
use crate::error::Error;
use crate::group::types::{Members, Payload, Peer, majority};
use crate::node::coordinator::Coordinator;
use crate::node::message::{ChangeMembers, ReadProgress, SetGroupMembers};

/// A member must be connected this long to count as healthy, as in etcd.
const STEADY: Duration = Duration::from_secs(5);

/// How long a change waits for the previous one to reach every log. Matches etcd's request timeout.
const PRIOR_CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// To be promoted, a learner needs at least [`READY_PARTS`] / `ALL_PARTS` of the leader's entries.
const ALL_PARTS: u64 = 10;
const READY_PARTS: u64 = 9;

impl<E: Env> Coordinator<E> {
    pub(super) async fn do_change_members(
        self: &Rc<Self>,
        change: ChangeMembers,
    ) -> Result<Box<Members>, Error> {
        // Serialize changes so that each starts from the previous one's result.
        let _only = self.roster.changes.lock().await;
        let is_promotion = matches!(change, ChangeMembers::Promote(_));
        let made = self.make_change(change).await;
        if is_promotion {
            self.context.counts.promotion(made.as_ref().err());
        }
        made.map(|()| Box::new(self.known_members()))
    }

    /// Logs the change in group 0, as a joint configuration if the voters change, and waits until
    /// [`Coordinator::complete_changes`] has done the rest.
    async fn make_change(self: &Rc<Self>, change: ChangeMembers) -> Result<(), Error> {
        let term = self.own_term().filter(|_| self.context.order.is_open());
        let term = term.ok_or(Error::NoLeader)?;
        let prior = within(PRIOR_CHANGE_TIMEOUT, self.wait_complete(term)).await;
        prior
            .ok_or(Error::Unhealthy)?
            .map_err(|_| Error::NoLeader)?;
        let before = self.membership().committed;
        self.check_ready(&before, &change).await?;
        let mut after = changed(&before, &change, self.limits.learners_max)?;
        if after == *before {
            return Ok(());
        }
        after.version += 1;
        if after.lineage == 0 {
            after.lineage = self.context.entropy.next_u64().max(1);
        }
        let voters = after.last_voters();
        if voters != before.last_voters() {
            let is_ready =
                |answered: &BTreeSet<u64>| after.has_majority(|id| answered.contains(&id));
            if !self.probe_members(term, is_ready).await? {
                return Err(match change {
                    ChangeMembers::Promote(_) => Error::LearnerNotReady,
                    _ => Error::Unhealthy,
                });
            }
            if !voters.contains(&self.about.member) {
                // The leader does not remove itself; its successor does.
                self.do_transfer(0).await?;
                return Err(Error::NoLeader);
            }
            let mut joint = Members {
                version: after.version,
                voters: vec![before.last_voters(), voters],
                pending_voters: after.pending_voters,
                lineage: after.lineage,
                ..Members::clone(&before)
            };
            joint.peers.extend(after.peers);
            after = joint;
        }
        self.log_members(term, after).await?;
        self.wait_complete(term).await
    }

    /// Appends the membership to group 0's log and waits for it to commit.
    async fn log_members(&self, term: u64, members: Members) -> Result<(), Error> {
        let written = self.group.write(term, Payload::Members(Arc::new(members)));
        let written = self.while_leading(term, written).await?;
        written.map(drop).map_err(|_| Error::LeaderChanged)
    }

    /// Waits until every group and core has the newest membership, and that is not a joint one.
    async fn wait_complete(&self, term: u64) -> Result<(), Error> {
        let is_complete = || {
            let newest = Some((term, self.membership().logged.version));
            (self.roster.completed.get() == newest).then_some(())
        };
        self.while_leading(term, self.roster.changed.until(is_complete))
            .await
    }

    /// Task of the leader of `term` that carries each membership that commits in group 0 to the
    /// other groups, whichever leader logged it. Group 0 leaves a joint configuration last, so its
    /// winner has a quorum in every group, however far the change has come.
    pub(super) async fn complete_changes(self: Rc<Self>, term: u64) {
        let is_due = || {
            let members = self.membership().committed;
            (self.roster.completed.get() != Some((term, members.version))).then_some(members)
        };
        let completing = async {
            loop {
                let members = self.group.log().changed().until(is_due).await;
                if self.complete(term, &members).await.is_err() {
                    E::sleep(self.context.timing.heartbeat()).await;
                }
            }
        };
        let _ = self.while_leading::<()>(term, completing).await;
    }

    async fn complete(self: &Rc<Self>, term: u64, members: &Members) -> Result<(), Error> {
        let goal = Arc::new(members.clone().completed().with_updated_level());
        if !goal.is_full_voter(self.about.member) {
            return self.do_transfer(0).await.and(Err(Error::NoLeader));
        }
        // Every core must leave single-member mode before another member can be part of a quorum.
        self.wait_for_cores(&goal).await;
        let set = SetGroupMembers {
            reign: term,
            members: goal.clone(),
        };
        let others = self.shards.all().skip(1);
        try_join_all(others.map(|shard| self.shards.ask(shard, set.clone()))).await?;
        if members.is_joint() {
            return self.log_members(term, Members::clone(&goal)).await;
        }
        self.roster.completed.set(Some((term, members.version)));
        self.roster.changed.notify();
        Ok(())
    }

    /// Checks that the cluster is healthy enough for `change`. Runs before the change itself is
    /// validated.
    async fn check_ready(
        self: &Rc<Self>,
        before: &Members,
        change: &ChangeMembers,
    ) -> Result<(), Error> {
        if let ChangeMembers::Promote(member) = change {
            // Replication progress is irrelevant for a member that already votes.
            if before.listed_voters().contains(member) {
                return Err(Error::NotLearner);
            }
            self.check_learner(*member).await?;
        }
        if !self.limits.strict_reconfig {
            return Ok(());
        }
        let (peers, voters) = (&self.context.peers, before.last_voters());
        let mut heard: Vec<u64> = (&self.responsive_members() & &voters).into_iter().collect();
        // Treat a disconnected member as inactive so that it can be removed right after it exits.
        heard.retain(|id| !peers.connected_for(*id).is_zero());
        let steady = heard
            .iter()
            .filter(|id| peers.connected_for(**id) >= STEADY);
        let connected = 1 + steady.count();
        check_health(before, self.about.member, &heard, connected, change)
    }

    async fn check_learner(&self, member: u64) -> Result<(), Error> {
        let (mut has, mut all) = (None, 0);
        for progress in self.shards.ask_all(|| ReadProgress).await? {
            all += progress.get(&self.about.member).copied().unwrap_or(0);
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
    own: u64,
    heard: &[u64],
    connected: usize,
    change: &ChangeMembers,
) -> Result<(), Error> {
    let voters = members.listed_voters();
    let is_started = |id: &&u64| members.peers.get(id).is_some_and(|it| !it.name.is_empty());
    let started = |but: u64| {
        let others = voters.iter().filter(|id| **id != but);
        (others.clone().count(), others.filter(is_started).count())
    };
    match change {
        ChangeMembers::Add { is_learner, .. } => {
            let (count, started) = started(0);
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
            let (count, started) = started(*member);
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
            let (count, started) = started(0);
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
fn is_taken(members: &Members, urls: &[String], but: u64) -> bool {
    let others = members.peers.iter().filter(|(id, _)| **id != but);
    let mut taken = others.flat_map(|(_, peer)| &peer.peer_urls);
    taken.any(|url| urls.contains(url))
}

/// Checks that neither the ID nor a URL of a member to add is known.
fn check_is_new(members: &Members, member: u64, peer_urls: &[String]) -> Result<(), Error> {
    if members.removed.contains(&member) {
        return Err(Error::MemberNotFound);
    }
    if members.peers.contains_key(&member) {
        return Err(Error::MemberExists);
    }
    match is_taken(members, peer_urls, 0) {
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
            if is_taken(before, peer_urls, *member) {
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
