//! Membership changes, run by the leader's core 0 (docs/design.md, rule 11). A voter change takes
//! two steps: a quorum of the old voters commits the decision, then a second entry puts it in force
//! as soon as it is appended. The next change waits until every log has an entry replicated to a
//! quorum of the new voters. Errors and their precedence follow etcd (`etcdserver/server.go`,
//! `membership/cluster.go`).
//!
//! A member cannot catch up without a quorum of the others (rule 12), so no change may make the
//! quorum depend on a member that has yet to catch up. A new voter therefore stays pending until it
//! has, and every voter change needs a response from a quorum of the new voters.

use std::collections::BTreeSet;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, select};
use raft::quorum;

use crate::env::Env;
use crate::error::Error;
use crate::group::GroupError;
use crate::group::types::{Members, Payload, Peer};
use crate::node::core::Core;
use crate::node::message::{
    ChangeMembers, ReadProgress, SetGroupMembers, UpdateMembers, WriteBarrier,
};
use crate::node::startup::markers;

/// A member must be connected this long to count as healthy, as in etcd.
const STEADY: Duration = Duration::from_secs(5);

/// How long a change waits for the previous one to reach every log. Matches etcd's request timeout.
const PRIOR_CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// How often a change checks which voters have responded.
const RESPONSE_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// To be promoted, a learner needs at least [`READY_PARTS`] / `ALL_PARTS` of the leader's entries.
const ALL_PARTS: u64 = 10;
const READY_PARTS: u64 = 9;

impl<E: Env> Core<E> {
    pub(super) async fn do_change_members(
        self: &Rc<Self>,
        change: ChangeMembers,
    ) -> Result<Box<Members>, Error> {
        let leadership = self.leadership()?;
        // Serialize changes so that each starts from the previous one's result.
        let _only = leadership.changes_members.lock().await;
        let is_promotion = matches!(change, ChangeMembers::Promote(_));
        let made = self.make_change(change).await;
        leadership.adding.borrow_mut().clear();
        if is_promotion {
            self.context.counts.promotion(made.as_ref().err());
        }
        made
    }

    async fn make_change(self: &Rc<Self>, change: ChangeMembers) -> Result<Box<Members>, Error> {
        if !self.context.order.is_open() {
            return Err(Error::NoLeader);
        }
        let before = self.context.latest_members();
        if before.voters.len() > 1 {
            // A change built on a decision would log its voters without activating them.
            return Err(Error::Unhealthy);
        }
        self.check_ready(&before, &change).await?;
        let mut after = changed(&before, &change, self.limits.learners_max)?;
        if after == *before {
            return Ok(Box::new(self.known_members()));
        }
        if after.lineage == 0 {
            after.lineage = self.context.entropy.next_u64().max(1);
        }
        let voters = after.last_voters();
        if voters != before.last_voters() && !self.has_quorum_of(&voters).await? {
            return Err(match change {
                ChangeMembers::Promote(_) => Error::LearnerNotReady,
                _ => Error::Unhealthy,
            });
        }
        let own = self.about().member;
        if after.removed.contains(&own) {
            // The leader does not remove itself; its successor does.
            self.do_transfer(0).await?;
            return Err(Error::NoLeader);
        }
        if after.peers.len() > before.peers.len() {
            // Every core must leave single-member mode before another member can be part of a
            // quorum.
            let met = Arc::new(after.clone());
            self.leadership()?.adding.replace(after.peers.clone());
            self.ask_cores(|| UpdateMembers(met.clone())).await?;
        }
        if voters == before.last_voters() {
            let is_one_more = after.peers.len() != before.peers.len();
            self.log_members(after).await?;
            if is_one_more {
                self.take_part();
            }
        } else {
            self.wait_taken_over().await?;
            let mut decided = Members {
                voters: vec![before.last_voters(), voters],
                pending_voters: after.pending_voters,
                lineage: after.lineage,
                ..Members::clone(&before)
            };
            decided.peers.extend(after.peers);
            self.log_members(decided.clone()).await?;
            self.enforce(decided)?;
        }
        Ok(Box::new(self.known_members()))
    }

    /// Appends the membership to group 0's log and waits for it to commit.
    async fn log_members(&self, members: Members) -> Result<(), Error> {
        let group = self.group_0().ok_or(Error::NoLeader)?;
        let written = Box::pin(group.write(Payload::Members(members)));
        let written = self.context.committed::<E, _, _>(written).await?;
        written.map_err(|error| match error {
            GroupError::NotLeading(_) => Error::LeaderChanged,
            GroupError::Log(..) => Error::Storage(error.to_string()),
        })
    }

    /// Puts the decided voter set in force.
    fn enforce(self: &Rc<Self>, decided: Members) -> Result<(), Error> {
        let group = self.group_0().ok_or(Error::NoLeader)?;
        let noted = group.append_members(decided.enforced().with_updated_level());
        noted.map_err(|error| Error::Storage(error.to_string()))?;
        self.take_part();
        Ok(())
    }

    /// At startup, puts in force a logged decision that leaves this node as the only voter of two.
    /// The other may have exited on hearing of an activation that a crash then took from this log.
    /// The decision cannot be undone, because every quorum of two includes this node.
    pub(super) fn finish_removal_of_other_voter(&self) {
        let members = self.context.latest_members();
        if members.voters.len() > 1 && members.last_voters() == [self.about().member].into() {
            let enforced = Members::clone(&members).enforced();
            self.context.learn_members(&enforced);
        }
    }

    /// Switches all groups led by this node to the newest membership. A background barrier records
    /// when every log has an entry replicated to a quorum of the new voters.
    fn take_part(self: &Rc<Self>) {
        let members = self.context.newest_members.borrow().raft_members();
        let version = members.version;
        let names = |ids: &[u64]| ids.iter().map(|id| format!("{id:x}")).collect::<Vec<_>>();
        let (voters, learners) = (names(&members.voters), names(&members.learners));
        tracing::info!(version, ?voters, ?learners, "the members have changed");
        let members = Arc::new(members);
        self.elect(|_, _, _| ());
        for shard in self.all_shards() {
            self.tell(shard, SetGroupMembers(members.clone()));
        }
        let core = self.clone();
        E::spawn(async move {
            if core.ask_all(|| WriteBarrier).await.is_ok() {
                core.taken_over(version);
            }
        });
    }

    /// Records that every log has an entry replicated to a quorum of the voters of `version`.
    pub(super) fn taken_over(&self, version: u64) {
        if let Ok(leadership) = self.leadership() {
            // The barriers of two versions may be reported in either order.
            leadership
                .taken_over
                .update(|known| known.max(Some(version)));
            leadership.changed.notify();
        }
    }

    async fn wait_taken_over(&self) -> Result<(), Error> {
        let leadership = self.leadership()?;
        let version = self.context.newest_members.borrow().version;
        let look = || {
            let is_over = leadership.taken_over.get() == Some(version);
            (is_over || !self.context.order.is_open()).then_some(())
        };
        let waited = pin!(leadership.changed.until(look));
        match select(waited, pin!(E::sleep(PRIOR_CHANGE_TIMEOUT))).await {
            Either::Left(_) if self.context.order.is_open() => Ok(()),
            Either::Left(_) => Err(Error::NoLeader),
            Either::Right(_) => Err(Error::Unhealthy),
        }
    }

    /// Completes any membership change that the previous leader decided. Called on a new leader
    /// once it has applied its logs, so every log has an entry from its term on a quorum of the
    /// voters.
    pub(super) fn take_over_members(self: &Rc<Self>) -> Result<(), Error> {
        let Some(group) = self.group_0() else {
            return Ok(());
        };
        let members = group.members();
        self.context.learn_members(&members);
        if group.raft_members() == members.raft_members() {
            self.taken_over(members.version);
        } else {
            // A learner came or went by an entry that this node had not applied when elected.
            self.take_part();
        }
        if members.voters.len() > 1 {
            return self.enforce(members);
        }
        if self.about().is_reduced {
            // The reduced membership exists only in this process's memory so far.
            let noted = group.append_members(members);
            noted.map_err(|error| Error::Storage(error.to_string()))?;
            let core = self.clone();
            E::spawn(async move {
                if core.ask_all(|| WriteBarrier).await.is_ok()
                    && let Err(error) = markers::unmark_forced(&core.disk).await
                {
                    core.context.stop(&Error::Storage(error.to_string()));
                }
            });
        }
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
        let heard = self.elect(|election, now, _| election.heard(now));
        let peers = &self.context.peers;
        let mut heard = heard.unwrap_or_default();
        // Treat a disconnected member as inactive so that it can be removed right after it exits.
        heard.retain(|id| !peers.connected_for(*id).is_zero());
        let steady = heard
            .iter()
            .filter(|id| peers.connected_for(**id) >= STEADY);
        let connected = 1 + steady.count();
        check_health(before, self.about().member, &heard, connected, change)
    }

    /// Whether a quorum of `voters` responds to a new heartbeat within an election timeout. Only
    /// members that have caught up do; an earlier response may predate the loss of a disk.
    pub(super) async fn has_quorum_of(
        self: &Rc<Self>,
        voters: &BTreeSet<u64>,
    ) -> Result<bool, Error> {
        let term = self.own_term();
        let round = self.elect(|election, _, out| election.confirm(out));
        let round = round.flatten().ok_or(Error::NoLeader)?;
        let deadline = self.now_ms() + self.context.timing.election_ms;
        while self.own_term() == term {
            let election = &self.leadership()?.election;
            let is_ready = |id: &&u64| election.borrow().has_confirmed(**id, round);
            if voters.iter().filter(is_ready).count() >= quorum(voters.len()) {
                return Ok(true);
            }
            if self.now_ms() > deadline {
                return Ok(false);
            }
            E::sleep(RESPONSE_POLL_INTERVAL).await;
        }
        Err(Error::NoLeader)
    }

    async fn check_learner(&self, member: u64) -> Result<(), Error> {
        let (mut has, mut all) = (None, 0);
        for progress in self.ask_all(|| ReadProgress).await? {
            all += progress.get(&self.about().member).copied().unwrap_or(0);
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
            if !is_learner && !is_second && started < quorum(count + 1) {
                return Err(Error::NotEnoughStarted);
            }
            match count > 1 && connected < quorum(count + 1) {
                true => Err(Error::Unhealthy),
                false => Ok(()),
            }
        }
        ChangeMembers::Remove(member) if members.is_learner(*member) => Ok(()),
        ChangeMembers::Remove(member) => {
            let (count, started) = started(*member);
            if started < quorum(count) {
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
            match started + 1 < quorum(count + 1) {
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
