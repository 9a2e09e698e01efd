//! What a leader knows of the other replicas of its group: who answers, how fast, and with which
//! entries.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;

use super::Delivery;
use super::replica::Replica;
use super::types::LogId;
use crate::env::raft_runtime::Instant;
use crate::ids::MemberId;

pub struct Followers<'a> {
    pub(super) replica: &'a Replica,
}

impl Followers<'_> {
    /// The latest time at which a quorum has confirmed this node's leadership.
    pub fn confirmed_at(&self) -> Option<Instant> {
        let metrics = self.replica.raft().data_metrics();
        let at = metrics.borrow_watched().last_quorum_acked;
        at.map(|at| at.into_inner())
    }

    /// The members that have all their data and have answered a heartbeat sent at `since` or later.
    pub fn answered_since(&self, since: Instant) -> BTreeSet<MemberId> {
        let answered = self.replica.network.answered.borrow();
        let recent = answered.iter().filter(|(_, sent_at)| **sent_at >= since);
        recent.map(|(member, _)| *member).collect()
    }

    /// The round trip to the nearest quorum of those members, if they make one.
    pub fn distance(&self, since: Instant) -> Option<Duration> {
        let (replica, owner) = (&self.replica, &self.replica.network.owner);
        let answering = self.answered_since(since).into_iter();
        let others = answering.filter_map(|id| Some((id, owner.round_trip(id)?)));
        let all: BTreeMap<MemberId, Duration> =
            others.chain([(replica.member, Duration::ZERO)]).collect();
        let members = self.replica.membership()?.logged;
        let has_quorum = |most: &&Duration| {
            members.has_majority(|id| all.get(&id).is_some_and(|it| it <= *most))
        };
        all.values().filter(has_quorum).min().copied()
    }

    /// The last entry that each other member has acknowledged. Empty unless this node leads.
    pub fn matched(&self) -> BTreeMap<MemberId, Option<LogId>> {
        let metrics = self.replica.raft().data_metrics();
        let (metrics, withheld) = (
            metrics.borrow_watched(),
            self.replica.network.withheld.borrow(),
        );
        let mut matched = BTreeMap::new();
        for (id, at) in metrics.replication.iter().flatten() {
            let later = withheld.get(id).copied().flatten();
            matched.insert(*id, at.and_then(|at| later.max(Some(at.into()))));
        }
        matched.remove(&self.replica.member);
        matched
    }

    /// On a leader, the number of entries that each member has. Otherwise only the number that
    /// this one has applied.
    pub fn progress(&self) -> BTreeMap<MemberId, u64> {
        let own = match self.replica.led_term() {
            Some(_) => LogId::len(self.replica.log.last()),
            None => self.replica.log.applied_len(),
        };
        let others = self.matched().into_iter();
        let others = others.map(|(member, last)| (member, LogId::len(last)));
        others.chain([(self.replica.member, own)]).collect()
    }

    /// Each other member's lag in entries, omitting members that have not responded in this term.
    /// Empty unless this node leads.
    pub fn lacking(&self) -> Vec<(MemberId, u64)> {
        let len = LogId::len(self.replica.log.last());
        let lag = |(member, last): (MemberId, Option<LogId>)| {
            Some((member, len.saturating_sub(last?.index + 1)))
        };
        self.matched().into_iter().filter_map(lag).collect()
    }

    pub fn delivery(&self) -> Delivery {
        let (committed, entries) = (self.replica.committed_len(), self.replica.log.entries());
        let waits = self.replica.led_term().is_some() && committed < entries.durable_len();
        let matched = waits.then(|| self.matched().into_values().map(LogId::len).sum());
        Delivery {
            progress: committed + matched.unwrap_or(0),
            waiting_bytes: waits.then(|| entries.sizes_from(committed).max()).flatten(),
        }
    }
}
