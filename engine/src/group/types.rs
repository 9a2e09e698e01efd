//! Log entries, votes and membership.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::error::Error;
use crate::format::rope::Rope;
use crate::ids::MemberId;
use crate::level;

/// What `--force-new-cluster` adds to the membership's version: more than changes ever reach.
const FORCED_VERSIONS: u64 = 1 << 32;

/// Election timing.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// `--heartbeat-interval`.
    pub heartbeat_ms: u64,
    /// `--election-timeout`.
    pub election_ms: u64,
}

impl Timing {
    pub fn heartbeat(self) -> Duration {
        Duration::from_millis(self.heartbeat_ms)
    }

    pub fn election(self) -> Duration {
        Duration::from_millis(self.election_ms)
    }

    /// After how long a question to another member is repeated.
    pub fn retry(self) -> Duration {
        self.election() / 2
    }

    /// etcd's limit for a request.
    pub fn request(self) -> Duration {
        Duration::from_secs(5) + 2 * self.election()
    }

    /// After how long a core or a shard that does nothing counts as hung.
    pub fn hung(self) -> Duration {
        10 * self.election()
    }

    /// etcd's minimum lease TTL: 1.5 election timeouts, counted in whole heartbeats and rounded up
    /// to seconds.
    pub fn ttl_min_s(self) -> i64 {
        let heartbeats = self.election_ms / self.heartbeat_ms.max(1) * 3 / 2;
        (heartbeats * self.heartbeat_ms).div_ceil(1000) as i64
    }
}

/// Term and index of a log entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogId {
    /// The term of the leader that wrote it.
    pub term: u64,
    /// Position in the log, starting at 0.
    pub index: u64,
}

impl LogId {
    /// The number of entries in a log that ends with `last`.
    pub fn len(last: Option<Self>) -> u64 {
        last.map_or(0, |last| last.index + 1)
    }
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.term, self.index)
    }
}

/// A log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub id: LogId,
    pub payload: Payload,
}

impl Entry {
    /// The size of its batch, if it has one.
    pub fn batch_bytes(&self) -> usize {
        match &self.payload {
            Payload::Batch(batch) => batch.len(),
            Payload::Blank | Payload::Members(_) => 0,
        }
    }

    pub fn members(&self) -> Option<&Arc<Members>> {
        match &self.payload {
            Payload::Members(members) => Some(members),
            Payload::Blank | Payload::Batch(_) => None,
        }
    }
}

/// The contents of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    /// A no-op that marks the start of a leader's term.
    Blank,
    /// An encoded batch of effects ([`crate::format::effects`]).
    Batch(Rope),
    /// A new membership.
    Members(Arc<Members>),
}

/// A vote for `member` in `term`. The voter will not vote for another candidate in that term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vote {
    pub term: u64,
    pub member: MemberId,
}

/// A group's membership, as its log has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    /// The newest one that can no longer be undone. Only this may be told to anyone.
    pub committed: Arc<Members>,
    /// The newest one in the log. openraft uses its voters, although it may yet be truncated.
    pub logged: Arc<Members>,
}

impl Membership {
    /// A forced membership needs nobody's consent, so it counts as committed once it is logged.
    pub fn new(committed: Arc<Members>, logged: Arc<Members>) -> Self {
        let is_forced = logged.version / FORCED_VERSIONS > committed.version / FORCED_VERSIONS;
        let committed = if is_forced { logged.clone() } else { committed };
        Self { committed, logged }
    }

    /// The committed members, with the logged ones and their addresses. The next leader may be
    /// reachable only through those.
    pub fn reachable(&self) -> Members {
        let mut members = Members::clone(&self.committed);
        for (id, logged) in &self.logged.peers {
            let peer = members.peers.entry(*id).or_insert_with(|| logged.clone());
            peer.peer_urls.clone_from(&logged.peer_urls);
        }
        members
    }
}

/// The members of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// Increases with every change.
    pub version: u64,
    /// One voter set, or the old and the new set during a change, when a quorum needs both.
    pub voters: Vec<BTreeSet<MemberId>>,
    /// All members by id. Those that are not voters receive entries but count toward no quorum.
    pub peers: BTreeMap<MemberId, Peer>,
    /// Members that were added as voters and have not caught up yet. Clients see them as voters;
    /// the leader promotes each when it publishes its attributes.
    pub pending_voters: BTreeSet<MemberId>,
    /// Ids of removed members, which may never rejoin.
    pub removed: BTreeSet<MemberId>,
    /// The level that all members support (see [`crate::level`]); 0 until it is known.
    pub level: u16,
    /// The target level of a downgrade in progress; 0 if there is none.
    pub downgrade: u16,
    /// A random number from the cluster's first change of any member; 0 before that. It tells apart
    /// clusters that were begun with the same flags, which gives them the same IDs.
    pub lineage: u64,
}

impl Members {
    /// The initial membership of a new cluster.
    #[must_use]
    pub fn first(peers: BTreeMap<MemberId, Peer>, learners: &BTreeSet<MemberId>) -> Self {
        let voters = peers.keys().filter(|id| !learners.contains(id));
        Self {
            voters: vec![voters.copied().collect()],
            peers,
            ..Self::default()
        }
        .with_updated_level()
    }

    /// Whether there is any member other than `own`, which may itself have been removed.
    pub fn has_others(&self, own: MemberId) -> bool {
        self.peers.keys().any(|id| *id != own)
    }

    /// Adds those of `peers` that are neither members nor removed. They do not become voters.
    #[must_use]
    pub fn with_peers(mut self, peers: &BTreeMap<MemberId, Peer>) -> Self {
        for (id, peer) in peers.iter().filter(|(id, _)| !self.removed.contains(id)) {
            self.peers.entry(*id).or_insert_with(|| peer.clone());
        }
        self
    }

    /// The newest voter set.
    pub fn last_voters(&self) -> BTreeSet<MemberId> {
        self.voters.last().cloned().unwrap_or_default()
    }

    /// Whether a change of voters is under way.
    pub fn is_joint(&self) -> bool {
        self.voters.len() > 1
    }

    /// Whether `member` is in every voter set, so that it is a voter in every group.
    pub fn is_full_voter(&self, member: MemberId) -> bool {
        self.voters.iter().all(|voters| voters.contains(&member))
    }

    /// Whether `member` needs no other for a quorum.
    pub fn is_sole_voter(&self, member: MemberId) -> bool {
        self.voters.iter().all(|voters| voters.iter().eq([&member]))
    }

    /// Whether enough voters are available for an election or a commit to have a chance.
    pub fn has_majority(&self, is_available: impl Fn(MemberId) -> bool) -> bool {
        let available =
            |voters: &BTreeSet<MemberId>| voters.iter().filter(|id| is_available(**id)).count();
        let mut sets = self.voters.iter();
        sets.all(|voters| available(voters) >= majority(voters.len()))
    }

    /// The membership once the change of voters under way, if any, has ended. A departing voter
    /// remains a member until then.
    #[must_use]
    pub fn completed(mut self) -> Self {
        let voters = self.last_voters();
        let before = std::mem::take(&mut self.voters);
        if before.len() > 1 {
            self.version += 1;
            for member in before[0].difference(&voters) {
                self.peers.remove(member);
                self.removed.insert(*member);
            }
        }
        self.voters = vec![voters];
        self
    }

    /// The voters and learners alone, as the groups above 0 log them.
    #[must_use]
    pub fn without_attributes(&self) -> Self {
        Self {
            voters: self.voters.clone(),
            peers: self.peers.keys().map(|id| (*id, Peer::default())).collect(),
            ..Self::default()
        }
    }

    /// The highest level whose formats may be written.
    pub fn level(&self) -> u16 {
        self.level.max(level::OLDEST)
    }

    /// Checks that a release of `level` can take part in the cluster.
    ///
    /// # Errors
    /// The release is too old to read the cluster's data.
    pub fn check_level(&self, level: u16) -> Result<(), Error> {
        match level < self.level() {
            true => Err(Error::outdated(self.level(), level)),
            false => Ok(()),
        }
    }

    /// Recomputes the cluster level from the members' levels. It drops only for a requested
    /// downgrade, and can rise again once all members have downgraded or the downgrade is
    /// cancelled. A downgrade on record to a level below [`level::OLDEST`] could never end, and is
    /// cancelled.
    #[must_use]
    pub fn with_updated_level(mut self) -> Self {
        let levels = || self.peers.values().map(|peer| peer.level);
        if self.downgrade < level::OLDEST {
            self.downgrade = 0;
            self.level = levels().min().unwrap_or(0).max(self.level);
        } else {
            self.level = self.downgrade;
            if levels().all(|level| level == self.downgrade) {
                self.downgrade = 0;
            }
        }
        self
    }

    /// Validates a downgrade target. As in etcd, it must be one level below the current one. 0
    /// cancels a downgrade and is always valid.
    ///
    /// # Errors
    /// The target is invalid, or a downgrade is already in progress.
    pub fn check_downgrade(&self, to: u16) -> Result<(), Error> {
        match (to, self.downgrade) {
            (0, _) => Ok(()),
            _ if to < level::OLDEST || to.checked_add(1) != Some(self.level()) => {
                Err(Error::InvalidDowngrade)
            }
            (_, 0) => Ok(()),
            _ => Err(Error::DowngradeInProgress),
        }
    }

    /// The voters as clients see them, including those that have not caught up yet.
    pub fn listed_voters(&self) -> BTreeSet<MemberId> {
        &self.last_voters() | &self.pending_voters
    }

    /// Whether this is a member that does not vote until an operator promotes it.
    pub fn is_learner(&self, member: MemberId) -> bool {
        let votes = |voters: &BTreeSet<MemberId>| voters.contains(&member);
        !self.voters.last().is_some_and(votes)
            && self.peers.contains_key(&member)
            && !self.pending_voters.contains(&member)
    }

    /// Whether this membership or an earlier one came from [`Members::reduced_to`].
    pub fn was_forced(&self) -> bool {
        self.version >= FORCED_VERSIONS
    }

    /// Forces a cluster of only `member`. The version jumps past any that the others could reach.
    #[must_use]
    pub fn reduced_to(mut self, member: MemberId) -> Self {
        let own = self.peers.remove(&member).unwrap_or_default();
        self.removed.extend(self.peers.keys());
        Self {
            version: self.version + FORCED_VERSIONS,
            voters: vec![BTreeSet::from([member])],
            peers: BTreeMap::from([(member, own)]),
            pending_voters: BTreeSet::new(),
            ..self
        }
    }
}

/// The smallest majority of `voters`.
pub fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// A member's advertised attributes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    /// The value of `--name`.
    pub name: String,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    /// The level of the member's release; 0 until the member reports it.
    pub level: u16,
}

impl Peer {
    /// Whether the member has published its attributes, which it does once it has caught up.
    pub fn has_served(&self) -> bool {
        !self.client_urls.is_empty()
    }
}
