//! This node's replica of one shard's Raft group. The `raft` crate has the protocol logic; this
//! module persists entries, sends messages and passes committed entries to the shard.

pub mod codec;
mod exchange;
pub mod log_store;
pub mod message;
mod outgoing;
mod owner;
mod propose;
pub mod recovered;
pub mod types;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use futures::channel::oneshot;
use raft::{Position, Replica};
use thiserror::Error as ThisError;

use crate::env::Env;
use crate::error::Error;
use crate::group::log_store::LogStore;
use crate::group::message::LogMessage;
use crate::group::recovered::GroupLog;
use crate::group::types::{Entry, LogId, Members, Payload, Vote};
use crate::ids::GroupId;
use crate::wal::{Lane, WalError};

pub use owner::Owner;

/// Applying yields to other tasks after this many entries or bytes.
const APPLY_STEP: usize = 64;
const APPLY_STEP_BYTES: usize = 256 << 10;

/// Entries per message. Each entry already batches all that a shard changed while the previous one
/// was being written, up to the batch size limit.
const ENTRIES_SENT: u64 = 1;

/// The error of a group operation.
#[derive(Clone, Debug, ThisError, PartialEq, Eq)]
pub enum GroupError {
    #[error("group {0}: this member does not lead")]
    NotLeading(GroupId),
    /// The log cannot be written.
    #[error("group {0}: {1}")]
    Log(GroupId, WalError),
}

/// Election timing.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// `--heartbeat-interval`.
    pub heartbeat_ms: u64,
    /// `--election-timeout`.
    pub election_ms: u64,
}

impl Timing {
    /// etcd's minimum lease TTL: 1.5 election timeouts, counted in whole heartbeats and rounded up
    /// to seconds.
    pub fn ttl_min_s(self) -> i64 {
        let heartbeats = self.election_ms / self.heartbeat_ms.max(1) * 3 / 2;
        (heartbeats * self.heartbeat_ms).div_ceil(1000) as i64
    }
}

/// A running group. Clones share it.
pub struct Group<E: Env> {
    id: GroupId,
    log: LogStore<E>,
    state: Rc<State>,
}

struct State {
    replica: RefCell<Replica>,
    members: RefCell<Members>,
    /// Index of the entry that `members` was loaded from at startup. Earlier entries may hold stale
    /// addresses and must not overwrite it during replay.
    members_from: Cell<u64>,
    /// The last membership known to be committed: the fallback if that entry is truncated.
    members_committed: RefCell<Members>,
    /// Number of applied entries.
    applied: Cell<u64>,
    is_applying: Cell<bool>,
    /// The last term in which this node led the group.
    led: Cell<u64>,
    /// Tasks waiting for an entry to be applied, in log order.
    waiters: RefCell<VecDeque<(LogId, oneshot::Sender<()>)>>,
    /// Members whose next entries are being read from the disk.
    reads_for: RefCell<BTreeSet<u64>>,
    unapplied_bytes_max: u64,
    owner: Rc<dyn Owner>,
}

impl<E: Env> Clone for Group<E> {
    fn clone(&self) -> Self {
        Self {
            id: self.id,
            log: self.log.clone(),
            state: self.state.clone(),
        }
    }
}

/// Parameters for opening a group.
pub struct Start<E: Env> {
    pub id: GroupId,
    /// This node's member id.
    pub member: u64,
    /// Whether the node gets all entries from other members, including the first.
    pub joins: bool,
    /// The last term that this node took part in.
    pub term: u64,
    pub lane: Lane<E::Disk>,
    /// The recovered log.
    pub log: GroupLog,
    /// The last entry that the checkpoint covers.
    pub applied: Option<LogId>,
    /// The newest membership in the log or checkpoint, or else the initial one, less the removals
    /// that may never commit.
    pub members: Members,
    /// The checkpoint's membership, or else the initial one.
    pub members_committed: Members,
    /// Size of the apply backlog above which incoming entries are dropped.
    pub unapplied_bytes_max: u64,
    pub owner: Rc<dyn Owner>,
}

impl<E: Env> Group<E> {
    /// Opens the group. It accepts no entries until [`Group::follow`] or [`Group::lead`].
    ///
    /// # Errors
    /// The log cannot be written.
    pub fn open(start: Start<E>) -> Result<Self, GroupError> {
        let terms = start.log.terms();
        let is_new = terms.end().len == 0 && !start.joins;
        let covered = start.applied.map_or(0, |last| last.index + 1);
        let applied = terms.start().len.max(covered);
        let needs_reset = start.log.needs_reset;
        let unlogged = start
            .log
            .purged
            .filter(|at| Some(*at) > start.log.purge_logged);
        let says_members = |entry: &&Entry| matches!(entry.payload, Payload::Members(_));
        let members_from = start.log.entries.iter().rev().find(says_members);
        let members_from = members_from.map_or(0, |entry| entry.id.index);
        let members = start.members.raft_members();
        let replica = Replica::new(start.member, members, start.term, terms, applied);
        let group = Self {
            id: start.id,
            log: LogStore::new(start.id, start.lane, start.log),
            state: Rc::new(State {
                replica: RefCell::new(replica),
                members: RefCell::new(start.members),
                members_from: Cell::new(members_from),
                members_committed: RefCell::new(start.members_committed),
                applied: Cell::new(applied),
                is_applying: Cell::new(false),
                led: Cell::new(0),
                waiters: RefCell::default(),
                reads_for: RefCell::default(),
                unapplied_bytes_max: start.unapplied_bytes_max,
                owner: start.owner,
            }),
        };
        if is_new {
            group.found()?;
        }
        // The next checkpoint will not say where this log begins, so the log must.
        if let Some(last) = unlogged {
            let begun = match needs_reset {
                true => group.log.reset_after(last),
                false => group.log.purge(last),
            };
            begun.map_err(|error| GroupError::Log(group.id, error))?;
        }
        Ok(group)
    }

    /// Bootstraps a new group with its initial membership entry. All members write the same entry
    /// independently, so it is committed from the start.
    fn found(&self) -> Result<(), GroupError> {
        let members = self.members();
        let id = LogId::default();
        let _on_its_way = self.append_to_log(Entry {
            id,
            payload: Payload::Members(members),
        })?;
        self.state.replica.borrow_mut().found();
        Ok(())
    }

    /// Persists `vote` and rejects all earlier terms from now on. Returns the end of the log once
    /// the vote and everything before it are durable.
    ///
    /// # Errors
    /// The log cannot be written.
    pub async fn vote(&self, vote: Vote) -> Result<Position, GroupError> {
        self.state.replica.borrow_mut().seal(vote.term);
        self.state.waiters.borrow_mut().clear();
        let voted = self.log.vote(vote).await;
        voted.map_err(|error| GroupError::Log(self.id, error))?;
        let mut replica = self.state.replica.borrow_mut();
        let end = replica.log().end();
        replica.flushed(end);
        Ok(end)
    }

    /// Follows `leader` in `term`. This node must already have moved to that term.
    pub fn follow(&self, term: u64, leader: u64) {
        self.state.replica.borrow_mut().follow(term, leader);
        self.announce();
    }

    /// Sends this log's end to a leader that has sent nothing yet, as its starting point.
    fn announce(&self) {
        let (leader, message) = {
            let replica = self.state.replica.borrow();
            let Some(leader) = replica.unheard_leader() else {
                return;
            };
            let (term, retry) = (replica.term(), replica.log().end());
            let after = 0;
            (leader, LogMessage::Apart { term, after, retry })
        };
        self.send(leader, message);
    }

    /// Becomes leader after winning `term`. `ends` holds the end of each voter's log.
    pub fn lead(&self, term: u64, ends: BTreeMap<u64, Position>, members: raft::Members) {
        {
            let mut replica = self.state.replica.borrow_mut();
            replica.set_members(members);
            replica.lead(term, ends);
        }
        self.fetch();
        self.begin();
    }

    /// Appends the leader's fence, once per term. Committing it commits all earlier entries.
    fn begin(&self) {
        let term = {
            let replica = self.state.replica.borrow();
            match replica.leads() && self.state.led.get() < replica.term() {
                true => replica.term(),
                false => return,
            }
        };
        self.state.led.set(term);
        let fence = self.state.owner.fence(term);
        let group = self.clone();
        match self.append(Payload::Batch(fence)) {
            Ok((_, durable)) => E::spawn(async move { group.wait_durable(durable).await }),
            Err(error) => self.fail(&error),
        }
    }

    /// Whether this node leads the group.
    pub fn leads(&self) -> bool {
        self.state.replica.borrow().leads()
    }

    /// Whether the group has ever had a leader. The bootstrap entry and a restored checkpoint both
    /// have term 0.
    pub fn has_had_leader(&self) -> bool {
        self.state.replica.borrow().log().end().term > 0
    }

    /// Whether the group was restored from a snapshot and has had no leader since.
    pub fn is_restored(&self) -> bool {
        let replica = self.state.replica.borrow();
        let end = replica.log().end();
        end.term == 0 && end.len > 1
    }

    /// Called when the commit index advances.
    fn committed(&self) {
        self.apply();
        self.replicate();
    }

    fn fail(&self, error: &GroupError) {
        // A stopped lane reports the cause itself.
        if !matches!(error, GroupError::Log(_, WalError::Stopped)) {
            self.state.owner.fail(Error::Storage(error.to_string()));
        }
    }

    fn send(&self, member: u64, message: LogMessage) {
        self.state.owner.send(member, message);
    }

    /// Applies committed entries for as long as the shard accepts them.
    pub fn apply(&self) {
        if self.state.is_applying.replace(true) {
            return;
        }
        if self.apply_some() {
            let group = self.clone();
            E::spawn(async move {
                loop {
                    E::sleep(Duration::ZERO).await;
                    if !group.apply_some() {
                        return;
                    }
                }
            });
        }
    }

    /// Applies a bounded number of entries. Returns `true` if more may be ready.
    fn apply_some(&self) -> bool {
        let mut left = APPLY_STEP_BYTES;
        for _ in 0..APPLY_STEP {
            match self.apply_next() {
                Ok(Some(bytes)) => match left.checked_sub(bytes) {
                    Some(rest) => left = rest,
                    None => return true,
                },
                Ok(None) => {
                    self.state.is_applying.set(false);
                    return false;
                }
                Err(error) => {
                    self.state.owner.fail(error);
                    return false;
                }
            }
        }
        true
    }

    /// Applies the next committed entry and returns its batch size in bytes. Returns `None` if
    /// there is no such entry or the shard cannot accept it yet.
    fn apply_next(&self) -> Result<Option<usize>, Error> {
        let state = &self.state;
        let index = state.applied.get();
        if index >= state.replica.borrow().committed() {
            return Ok(None);
        }
        let lost = || Error::Storage(format!("group {}: entry {index} is missing", self.id));
        let Entry { id, payload } = self.log.cached(index).ok_or_else(lost)?;
        let mut bytes = 0;
        match payload {
            Payload::Batch(batch) => {
                bytes = batch.len();
                if !state.owner.apply(id, batch)? {
                    return Ok(None);
                }
            }
            Payload::Members(members) => {
                *state.members_committed.borrow_mut() = members.clone();
                // A forced single-member configuration is newer than any in the log.
                let is_newest = members.version >= state.members.borrow().version;
                if is_newest && index >= state.members_from.get() {
                    state.owner.members_committed(&members);
                    *state.members.borrow_mut() = members;
                }
                state.owner.passed(id);
            }
            Payload::Blank => state.owner.passed(id),
        }
        state.applied.set(index + 1);
        self.log.applied(index);
        let is_due = |(at, _): &mut (LogId, _)| at.index <= index;
        while let Some((at, waiter)) = state.waiters.borrow_mut().pop_front_if(is_due) {
            if at == id {
                let _ = waiter.send(());
            }
        }
        Ok(Some(bytes))
    }

    pub fn log(&self) -> &LogStore<E> {
        &self.log
    }

    /// The latest committed membership, or [`Start::members`] until the log has caught up with it.
    pub fn members(&self) -> Members {
        self.state.members.borrow().clone()
    }

    /// The membership for a checkpoint: the latest committed one, unless newer voters are in force.
    pub fn lasting_members(&self) -> Members {
        let committed = self.state.members_committed.borrow();
        match self.state.members.borrow().version > committed.version {
            true => self.members(),
            false => committed.clone(),
        }
    }

    /// The voters and learners in effect.
    pub fn raft_members(&self) -> raft::Members {
        self.state.replica.borrow().members().clone()
    }

    /// Changes the voters and learners, with immediate effect.
    pub fn set_members(&self, members: raft::Members) {
        let has_more = self.state.replica.borrow_mut().set_members(members);
        match has_more {
            true => self.committed(),
            false => self.replicate(),
        }
    }

    /// Appends a membership that is already in effect, without waiting for it to commit.
    ///
    /// # Errors
    /// See [`Group::write`].
    pub fn append_members(&self, members: Members) -> Result<(), GroupError> {
        let (_, durable) = self.append(Payload::Members(members))?;
        let group = self.clone();
        E::spawn(async move { group.wait_durable(durable).await });
        Ok(())
    }

    /// Number of applied entries.
    pub fn applied_len(&self) -> u64 {
        self.state.applied.get()
    }

    /// Number of acknowledged entries for each other member. Empty unless this node leads.
    pub fn progress(&self) -> BTreeMap<u64, u64> {
        let replica = self.state.replica.borrow();
        match replica.leads() {
            true => replica.progress().collect(),
            false => BTreeMap::new(),
        }
    }

    /// Each other member's lag in entries, omitting members that have not responded in this term.
    /// Empty unless this node leads.
    pub fn lacking(&self) -> Vec<(u64, u64)> {
        let len = self.state.replica.borrow().log().end().len;
        let heard = self.progress().into_iter().filter(|(_, has)| *has > 0);
        let lacks = |(member, has)| (member, len.saturating_sub(has));
        heard.map(lacks).collect()
    }

    /// Number of retained entries. A member that lags by more needs a checkpoint.
    pub fn kept(&self) -> u64 {
        let replica = self.state.replica.borrow();
        replica.log().end().len - replica.log().start().len
    }

    /// The index of the last committed entry, as far as this node knows; 0 if there is none.
    pub fn committed_index(&self) -> u64 {
        self.state.replica.borrow().committed().saturating_sub(1)
    }

    /// Describes the group's state for diagnostics.
    pub fn describe(&self) -> String {
        let applied = self.state.applied.get();
        format!("{applied} applied, {:?}", self.state.replica.borrow())
    }

    /// Returns (last log index, last applied index). Each is 0 if there is no such entry.
    pub fn status(&self) -> (u64, u64) {
        let last = self.state.replica.borrow().log().end().len;
        let applied = self.state.applied.get();
        (last.saturating_sub(1), applied.saturating_sub(1))
    }

    /// Purges the entries up to and including `at`. A durable checkpoint must cover them.
    ///
    /// # Errors
    /// The log cannot be written.
    pub fn checkpointed(&self, at: LogId) -> Result<(), GroupError> {
        self.state.replica.borrow_mut().purge(at.index + 1);
        let purged = self.log.purge(at);
        purged.map_err(|error| GroupError::Log(self.id, error))
    }
}
