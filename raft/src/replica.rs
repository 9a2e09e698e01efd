//! Replication and commit tracking for one log on one node.
//!
//! A replica tracks the terms of entries, not their content. It returns the ranges of entries that
//! the caller must write or send.

use std::collections::BTreeMap;

use crate::members::Members;
use crate::progress::{IN_FLIGHT_MIN, Progress};
use crate::terms::{Position, Terms};
use crate::{NodeId, quorum};

/// The leader's log conflicts with locally committed entries. This means a corrupt log or a bug,
/// and the node must stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Diverged {
    /// Index of the first conflicting entry.
    pub index: u64,
    /// Number of committed entries.
    pub committed: u64,
}

/// The entries that a receiver needs have been purged, so it needs a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Purged;

/// The result of offering entries to a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Offered {
    /// Accepted. The caller truncates its log to `keep` entries, if set, skips the first `known`
    /// offered entries and appends the rest.
    Taken {
        /// The length to truncate the log to, if it has conflicting entries.
        keep: Option<u64>,
        /// Number of offered entries already in the log.
        known: usize,
    },
    /// The logs do not match before these entries. They can match at most up to this position.
    Apart(Position),
    /// Wrong term or unexpected sender. The caller sends no response.
    Ignored,
}

/// A receiver's acknowledgement of the sender's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ack {
    /// Number of matching entries that are durable on the receiver.
    pub len: u64,
    /// Number of entries that the receiver knows are committed.
    pub committed: u64,
    /// Whether the acknowledgement counts toward a quorum.
    pub counts: bool,
}

/// A range of entries to send to one receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    /// The position before the range; its length is the index of the first entry.
    pub after: Position,
    /// The exclusive end index.
    pub end: u64,
    /// Number of entries committed on the sender.
    pub committed: u64,
}

/// The replication state of one log on one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Replica {
    me: NodeId,
    members: Members,
    term: u64,
    role: Role,
    log: Terms,
    /// Number of locally durable entries.
    durable: u64,
    committed: u64,
    receivers: BTreeMap<NodeId, Progress>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Role {
    /// Accepts no entries, but may send them to the node that this one voted for.
    Sealed,
    /// Accepts entries from the leader. The first `same` entries match the leader's log.
    Following {
        leader: NodeId,
        same: u64,
    },
    /// Won the election and is fetching missing entries up to `goal` from a voter.
    Fetching {
        source: NodeId,
        goal: Position,
        same: u64,
        ends: BTreeMap<NodeId, Position>,
    },
    Leading,
}

impl Replica {
    /// Creates the replica of node `me` from recovered state: all of `log` is durable and the first
    /// `committed` entries are committed. The replica starts out sealed.
    pub fn new(me: NodeId, members: Members, term: u64, log: Terms, committed: u64) -> Self {
        let durable = log.end().len;
        Self {
            me,
            members,
            term,
            role: Role::Sealed,
            committed: committed.clamp(log.start().len, durable),
            durable,
            log,
            receivers: BTreeMap::new(),
        }
    }

    /// Bootstraps an empty log with one entry. Every member writes the same entry independently, so
    /// it is committed from the start.
    pub fn found(&mut self) {
        assert_eq!(self.log.end(), Position::default(), "an empty log");
        self.log.push(0);
        (self.durable, self.committed) = (1, 1);
    }

    /// The log's terms.
    pub fn log(&self) -> &Terms {
        &self.log
    }

    /// Number of committed entries.
    pub fn committed(&self) -> u64 {
        self.committed
    }

    /// Number of committed entries that are durable on this node.
    pub fn durably_committed(&self) -> u64 {
        self.committed.min(self.durable)
    }

    /// The current term.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Whether entries can be proposed here.
    pub fn leads(&self) -> bool {
        self.role == Role::Leading
    }

    /// Stops accepting entries from terms before `term`. Once all earlier writes are durable,
    /// [`Terms::end`] is the log end to report in that term's election.
    pub fn seal(&mut self, term: u64) {
        assert!(term >= self.term, "terms only rise");
        self.term = term;
        self.role = Role::Sealed;
        self.receivers.clear();
    }

    /// Follows `leader`, if the replica is sealed for `term`. Entries sent earlier were ignored;
    /// calling [`Replica::apart`] on the leader with this log's end makes it probe from there.
    pub fn follow(&mut self, term: u64, leader: NodeId) {
        if term == self.term && self.role == Role::Sealed && leader != self.me {
            self.role = Role::Following { leader, same: 0 };
        }
    }

    /// Returns the leader as long as none of its appends has matched this log, in which case it may
    /// not know where to start.
    pub fn unheard_leader(&self) -> Option<NodeId> {
        match self.role {
            Role::Following { leader, same: 0 } => Some(leader),
            _ => None,
        }
    }

    /// Starts leading in `term`, for which the replica is sealed and a quorum voted. `ends` holds
    /// each voter's log end, including this node's. If a voter's log is more up to date, returns
    /// that voter, whose entries must be fetched first.
    pub fn lead(&mut self, term: u64, ends: BTreeMap<NodeId, Position>) -> Option<NodeId> {
        if term != self.term || self.role != Role::Sealed {
            return None;
        }
        let best = ends.iter().max_by_key(|(_, end)| **end);
        match best {
            Some((source, goal)) if *goal > self.log.end() => {
                let (source, goal) = (*source, *goal);
                self.role = Role::Fetching {
                    source,
                    goal,
                    same: 0,
                    ends,
                };
                Some(source)
            }
            _ => {
                self.begin(&ends);
                None
            }
        }
    }

    /// Becomes leader. The log now holds every entry committed in an earlier term.
    fn begin(&mut self, ends: &BTreeMap<NodeId, Position>) {
        self.role = Role::Leading;
        let own = self.log.end();
        let next = |other: &NodeId| self.log.match_bound(*ends.get(other).unwrap_or(&own));
        let others = self.members.beside(self.me);
        self.receivers = others
            .map(|other| (other, Progress::from(next(&other))))
            .collect();
    }

    /// The current membership.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// Applies a new membership. Returns whether the commit count advanced.
    pub fn set_members(&mut self, members: Members) -> bool {
        self.members = members;
        if self.leads() {
            let end = self.log.end().len;
            let others: Vec<NodeId> = self.members.beside(self.me).collect();
            self.receivers.retain(|id, _| others.contains(id));
            for other in others {
                let receiver = self.receivers.entry(other);
                receiver.or_insert_with(|| Progress::from(end));
            }
        }
        self.count()
    }

    /// While fetching entries before leading, returns the source voter and the local log end.
    pub fn fetches(&self) -> Option<(NodeId, Position)> {
        match &self.role {
            Role::Fetching { source, .. } => Some((*source, self.log.end())),
            _ => None,
        }
    }

    /// Starts sending entries to `winner`, which this node voted for in `term` and whose log ends
    /// at `end`. A repeated request changes nothing, since the entries may still be on their way.
    pub fn serve(&mut self, term: u64, winner: NodeId, end: Position) {
        let is_voter = matches!(self.role, Role::Sealed | Role::Following { .. });
        if term == self.term && is_voter {
            let progress = Progress::from(self.log.match_bound(end));
            self.receivers.entry(winner).or_insert(progress);
        }
    }

    /// Appends an entry and returns the new log end, or `None` if this node is not the leader.
    pub fn propose(&mut self) -> Option<Position> {
        self.leads().then(|| {
            self.log.push(self.term);
            self.log.end()
        })
    }

    /// Marks the log durable up to `end`. Returns whether the commit count advanced.
    pub fn flushed(&mut self, end: Position) -> bool {
        if self.log.at(end.len) == Some(end) {
            self.durable = self.durable.max(end.len);
        }
        self.count()
    }

    /// Commits the prefix that is durable on a quorum, provided it includes an entry of the current
    /// term: entries of earlier terms could still be replaced (Raft, section 5.4.2).
    fn count(&mut self) -> bool {
        if !self.leads() {
            return false;
        }
        let has = |voter: &NodeId| match self.receivers.get(voter) {
            _ if *voter == self.me => self.durable,
            receiver => receiver.map_or(0, |receiver| receiver.counted),
        };
        let mut all: Vec<u64> = self.members.voters.iter().map(has).collect();
        all.sort_unstable();
        let len = all[all.len() - quorum(all.len())];
        let is_own = || self.log.at(len).is_some_and(|at| at.term == self.term);
        let more = len > self.committed && is_own();
        if more {
            self.committed = len;
        }
        more
    }

    /// The nodes that this replica sends entries to.
    pub fn receivers(&self) -> Vec<NodeId> {
        self.receivers.keys().copied().collect()
    }

    /// Per receiver, the number of entries that count toward a quorum.
    pub fn progress(&self) -> impl Iterator<Item = (NodeId, u64)> {
        self.receivers.iter().map(|(id, to)| (*id, to.counted))
    }

    /// Per receiver, the number of entries that it has stored, whether or not they count.
    pub fn replicated(&self) -> impl Iterator<Item = (NodeId, u64)> {
        self.receivers.iter().map(|(id, to)| (*id, to.has))
    }

    /// Returns up to `most` entries to send to `receiver`. `None` if a probe or too many entries
    /// are in flight, or if all entries and the commit count have been sent.
    ///
    /// `Err` if the receiver needs entries that only a checkpoint covers.
    pub fn window(&mut self, receiver: NodeId, most: u64) -> Result<Option<Window>, Purged> {
        let (len, committed) = (self.log.end().len, self.committed);
        let Some(to) = self.receivers.get_mut(&receiver) else {
            return Ok(None);
        };
        if to.waits || (!to.probes && to.next == len && to.told == committed) {
            return Ok(None);
        }
        if !to.probes && to.next.saturating_sub(to.has) >= to.in_flight {
            return Ok(None);
        }
        // Probe the start of this log first. A receiver that asked for earlier entries may have
        // installed a checkpoint since.
        let start = self.log.start().len;
        if to.next < start && to.parts != start {
            to.next = start;
        }
        let Some(after) = self.log.at(to.next) else {
            // Pause until `remind` probes the receiver again.
            to.waits = true;
            return Err(Purged);
        };
        // Probes are repeated, so they carry no entries.
        let end = len.min(to.next + if to.probes { 0 } else { most });
        (to.next, to.waits) = (end, to.probes);
        to.told = committed;
        Ok(Some(Window {
            after,
            end,
            committed,
        }))
    }

    /// Handles an append from `sender`. `terms` holds the term of each entry in `window`.
    ///
    /// # Errors
    /// The entries conflict with committed ones.
    pub fn offer(
        &mut self,
        sender: NodeId,
        term: u64,
        window: Window,
        terms: &[u64],
    ) -> Result<Offered, Diverged> {
        if term != self.term || self.sender() != Some(sender) {
            return Ok(Offered::Ignored);
        }
        let after = window.after;
        let start = self.log.start().len;
        // Entries covered by a checkpoint are committed, so they match on every node.
        if after.len > start && self.log.at(after.len) != Some(after) {
            self.check_open(after.len - 1)?;
            let retry = self.log.at(self.log.match_bound(after).max(self.committed));
            return Ok(Offered::Apart(retry.unwrap_or(self.log.end())));
        }
        // A leader that appends has finished fetching from this node.
        if matches!(self.role, Role::Following { .. }) {
            self.receivers.clear();
        }
        let mut keep = None;
        let mut known = 0;
        for (index, term) in (after.len..).zip(terms) {
            match self.log.term_of(index) {
                Some(own) if own != *term => {
                    keep = Some(index);
                    break;
                }
                None if index >= start => break,
                _ => known += 1,
            }
        }
        if let Some(index) = keep {
            self.check_open(index)?;
            self.log.truncate(index);
            self.durable = self.durable.min(index);
        }
        terms[known..].iter().for_each(|term| self.log.push(*term));
        self.joined(after.len + terms.len() as u64, window.committed);
        Ok(Offered::Taken { keep, known })
    }

    /// Only entries that are not committed may be replaced.
    fn check_open(&self, index: u64) -> Result<(), Diverged> {
        let committed = self.committed;
        match index < committed {
            true => Err(Diverged { index, committed }),
            false => Ok(()),
        }
    }

    /// The node that this replica accepts entries from and sends acknowledgements to.
    pub fn sender(&self) -> Option<NodeId> {
        match &self.role {
            Role::Following { leader, .. } => Some(*leader),
            Role::Fetching { source, .. } => Some(*source),
            Role::Sealed | Role::Leading => None,
        }
    }

    /// Records that the first `len` entries match the sender's log.
    fn joined(&mut self, len: u64, committed: u64) {
        let (Role::Following { same, .. } | Role::Fetching { same, .. }) = &mut self.role else {
            return;
        };
        *same = len.max(*same);
        self.committed = self.committed.max(committed.min(*same));
        if let Role::Fetching { goal, ends, .. } = &mut self.role
            && self.log.end() == *goal
        {
            let ends = std::mem::take(ends);
            self.begin(&ends);
        }
    }

    /// Number of entries that may be acknowledged: those that are durable and match the sender's.
    pub fn acknowledges(&self) -> u64 {
        match &self.role {
            Role::Following { same, .. } | Role::Fetching { same, .. } => self.durable.min(*same),
            Role::Sealed | Role::Leading => 0,
        }
    }

    /// Handles an acknowledgement from `receiver`. Returns whether the commit count advanced.
    pub fn acknowledged(&mut self, receiver: NodeId, term: u64, had: Ack) -> bool {
        if term == self.term
            && had.len <= self.log.end().len
            && let Some(from) = self.receivers.get_mut(&receiver)
        {
            from.acknowledge(had.len);
            from.knows = from.knows.max(had.committed);
            if had.counts {
                from.counted = from.counted.max(had.len);
            }
        }
        self.count()
    }

    /// Handles a rejected append: the log of `receiver` does not match at `after`, so sending
    /// resumes at or before `retry`. An `after` of 0 means the receiver has just started accepting
    /// entries.
    ///
    /// When messages are reordered, every append that arrives early is rejected. Stale rejections
    /// are ignored, or each would cause all later entries to be resent.
    pub fn apart(&mut self, receiver: NodeId, term: u64, after: u64, retry: Position) {
        let Some(from) = self.receivers.get_mut(&receiver) else {
            return;
        };
        let is_old = after != 0 && (after <= from.has || (from.probes && after != from.next));
        if term != self.term || is_old {
            return;
        }
        if after != 0 {
            from.parts = after;
            from.in_flight = IN_FLIGHT_MIN;
        } else {
            // The receiver may have restarted from an older copy of its data.
            from.has = from.has.min(retry.len);
            from.counted = from.counted.min(retry.len);
        }
        from.next = self.log.match_bound(retry).max(from.has);
        (from.probes, from.waits, from.heard) = (true, false, true);
    }

    /// Resets the progress of `receiver`, which has lost its disk and all it acknowledged.
    pub fn forget(&mut self, receiver: NodeId) {
        if let Some(from) = self.receivers.get_mut(&receiver) {
            *from = Progress::from(0);
        }
    }

    /// Schedules a retransmission if `receiver` lags and has not responded since the last call.
    /// Call this periodically for each receiver, and after a reconnect.
    pub fn remind(&mut self, receiver: NodeId) {
        let (len, committed) = (self.log.end().len, self.committed);
        if let Some(to) = self.receivers.get_mut(&receiver) {
            let lacks = to.waits || to.counted < len || to.knows < committed;
            if lacks && !std::mem::take(&mut to.heard) {
                if to.has > 0 {
                    to.next = to.has;
                }
                // The receiver may have installed a checkpoint since, so the logs may match now.
                to.parts = u64::MAX;
                (to.probes, to.waits) = (true, false);
            }
        }
    }

    /// Drops the first `len` entries, which must be committed and covered by a durable checkpoint.
    pub fn purge(&mut self, len: u64) {
        assert!(len <= self.committed, "only committed entries are purged");
        self.log.purge(len);
    }
}
