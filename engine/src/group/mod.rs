//! This node's replica of one shard's Raft group. openraft runs the protocol. This module gives it
//! a log in the WAL and a network, and passes committed entries to the shard.
//!
//! These workarounds hold for openraft 0.10.2. Check them, and the shortcuts in `commits`,
//! `machine`, `pipeline` and `read_quorum`, at each update.
//!
//! - Its leader never steps down, so ours votes for nobody in the next term.
//! - After a failed transfer it takes no more writes in that term, so we send the request.
//! - A transfer overrides only the lease of the leader that asked, so a voter names its own.
//! - It gives up no vote, heartbeat or closed stream. The first two time out here, and a stream
//!   ends with the term or the member's removal.
//! - Its answer to a heartbeat can wait for the disk, so `inbound` answers at once.
//! - Without a hint it bisects a lagging log, so it gets the end that came with the vote.
//! - A failed instance only ends its task, so we stop the node.
//! - It purges nothing that a hung member may need, so the log store does, and that stream fails.
//! - A log that names no voters cannot be given any, so `takeover` restarts it with them.

mod calls;
mod client;
pub mod codec;
mod commits;
pub mod distance;
mod entries;
mod inbound;
pub mod lane_access;
pub mod log_store;
pub mod machine;
pub mod message;
mod network;
pub mod outgoing;
mod owner;
mod pipeline;
mod propose;
pub mod raft;
mod read_quorum;
pub mod recovered;
mod stall;
mod storage;
mod takeover;
pub mod types;
pub(crate) mod wire;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver;
use thiserror::Error as ThisError;

use self::calls::Calls;
use self::client::Clients;
use self::distance::Distance;
use self::inbound::Inbound;
use self::lane_access::LaneAccess;
use self::log_store::LogStore;
use self::machine::Machine;
use self::network::Network;
use self::raft::{Ballot, Types};
use self::recovered::GroupLog;
use self::stall::{Lengths, StallWatch};
use self::takeover::Takeover;
use self::types::{Entry, LogId, Members, Membership, Payload};
use crate::env::Env;
use crate::env::raft_runtime::{self, Instant, sleep, spawn};
use crate::error::Error;
use crate::ids::GroupId;
use crate::limits::WAL_FILL_BYTES;
use crate::wal::{FrameReader, WalError};

pub use owner::Owner;
pub use read_quorum::ReadQuorum;
pub use stall::{Delivery, DeliveryWatch, Stall};
pub use types::Timing;

/// Applying yields to other tasks after this many entries, or [`Start::apply_step_bytes`].
const APPLY_STEP: usize = 64;

/// The error of a group operation.
#[derive(Clone, Debug, ThisError, PartialEq, Eq)]
pub enum GroupError {
    #[error("group {0}: not the leader")]
    NotLeading(GroupId),
    /// This member needs entries from the other one, and they have not come in time.
    #[error("group {0}: this member lacks entries that member {1:x} has")]
    Behind(GroupId, u64),
    /// openraft refused the stored log.
    #[error("group {0}: {1}")]
    Open(GroupId, String),
}

/// A running group. Clones share it.
#[derive(Clone)]
pub struct Group(Rc<State>);

struct State {
    id: GroupId,
    /// This node's member id.
    member: u64,
    timing: Timing,
    /// Set while the group opens, and replaced only as `takeover` describes.
    raft: RefCell<Option<Raft<Types, Machine>>>,
    /// How often openraft has been stopped on purpose.
    raft_stops: Cell<u64>,
    log: LogStore,
    machine: Machine,
    network: Rc<Network>,
    owner: Rc<dyn Owner>,
    /// Number of committed entries.
    committed: Cell<u64>,
    /// Has a clone for each [`Group::write`], which waits for the state machine.
    writers: Rc<()>,
    is_applying: Cell<bool>,
    apply_step_bytes: usize,
    cache_bytes: usize,
    inbound: Inbound,
    takeover: Takeover,
    stall: StallWatch,
}

/// Parameters for opening a group.
pub struct Start {
    pub id: GroupId,
    /// This node's member id.
    pub member: u64,
    pub timing: Timing,
    pub lane: Rc<dyn LaneAccess>,
    pub reader: FrameReader,
    /// The recovered log.
    pub log: GroupLog,
    /// The last entry that the checkpoint covers.
    pub covered: Option<LogId>,
    /// The membership as of that entry, if the group has one.
    pub members: Option<Arc<Members>>,
    /// A membership to append without a leader: that of a new or of a forced cluster.
    pub decreed: Option<Entry>,
    /// Size of the apply backlog above which incoming entries are dropped.
    pub unapplied_bytes_max: u64,
    /// Bytes that are applied before other tasks get a turn.
    pub apply_step_bytes: usize,
    /// Size of the entry cache above which applied entries are evicted.
    pub cache_bytes: usize,
    /// A random number.
    pub seed: u64,
    pub owner: Rc<dyn Owner>,
}

impl Group {
    /// Opens the group as a follower.
    ///
    /// # Errors
    /// The log contradicts itself or the checkpoint.
    pub async fn open<E: Env>(start: Start) -> Result<Self, GroupError> {
        raft_runtime::bind::<E>();
        let (id, covered, owner) = (start.id, start.covered, start.owner);
        let reports = owner.clone();
        let fail = move |error| {
            // A stopped lane reports the cause itself.
            if error != WalError::Stopped {
                reports.fail(Error::from(error));
            }
        };
        let checkpoint = (covered, start.members.clone());
        let log = LogStore::new(id, (start.lane, start.reader), start.log, checkpoint, fail);
        let group = Self(Rc::new_cyclic(|state: &Weak<State>| {
            let state = state.clone();
            let group = move || state.upgrade().map(Self);
            let decider = group.clone();
            log.on_decided(move |last| decider().iter().for_each(|it| it.on_decided(last)));
            let on_commit = move |machine: &Machine| {
                group().inspect(|it| it.commit_through(machine.committed()));
            };
            State {
                id,
                member: start.member,
                timing: start.timing,
                raft: RefCell::default(),
                raft_stops: Cell::new(0),
                machine: Machine::new(covered, start.members.as_deref(), on_commit),
                network: Rc::new(Network {
                    owner: owner.clone(),
                    calls: Calls::new(start.seed),
                    log: log.clone(),
                    sponsor: Cell::default(),
                    answered: RefCell::default(),
                    round_trips: RefCell::default(),
                    voters_ends: RefCell::default(),
                    withheld: RefCell::default(),
                    dropping: RefCell::default(),
                    refused_in: Cell::default(),
                }),
                log,
                owner,
                committed: Cell::new(LogId::len(covered)),
                writers: Rc::default(),
                is_applying: Cell::new(false),
                apply_step_bytes: start.apply_step_bytes,
                cache_bytes: start.cache_bytes,
                inbound: Inbound::new(start.unapplied_bytes_max),
                takeover: Takeover::default(),
                stall: StallWatch::default(),
            }
        }));
        start.decreed.into_iter().for_each(|it| group.decree(it));
        group.start_raft().await?;
        Ok(group)
    }

    /// Appends an entry that no leader wrote. openraft must not be running.
    fn decree(&self, entry: Entry) {
        self.0.log.enter_term(entry.id.term);
        self.0.log.extend([entry], || ());
    }

    /// Boxed, so that openraft is compiled here and not in each crate that awaits it.
    #[inline(never)]
    fn start_raft(&self) -> LocalBoxFuture<'_, Result<(), GroupError>> {
        Box::pin(async {
            let state = &self.0;
            let config = raft::config(state.id, state.timing);
            let (clients, log) = (Clients(state.network.clone()), state.log.clone());
            let raft = Raft::new(state.member, config, clients, log, state.machine.clone()).await;
            let raft = raft.map_err(|error| GroupError::Open(state.id, error.to_string()))?;
            self.watch_raft(&raft);
            state.raft.replace(Some(raft));
            Ok(())
        })
    }

    async fn stop_raft(&self) {
        self.0.raft_stops.update(|stops| stops + 1);
        let _ = self.raft().shutdown().await;
        self.0.log.release_machine();
    }

    /// Stops the node if openraft ends by itself. This member would still answer heartbeats.
    fn watch_raft(&self, raft: &Raft<Types, Machine>) {
        let (state, stops) = (Rc::downgrade(&self.0), self.0.raft_stops.get());
        // Of all that ends with openraft, this changes the least often.
        let mut snapshots = raft.watch_snapshot_progress();
        spawn(async move {
            while snapshots.changed().await.is_ok() {}
            if let Some(state) = state.upgrade().filter(|it| it.raft_stops.get() == stops) {
                let metrics = Self(state.clone()).raft().metrics();
                let cause = metrics.borrow_watched().running_state.clone().err();
                let cause = cause.map_or("its task has ended".to_owned(), |it| it.to_string());
                let failure = format!("group {}: Raft has failed: {cause}", state.id);
                state.owner.fail(Error::Internal(failure));
            }
        });
    }

    pub fn raft(&self) -> Raft<Types, Machine> {
        let raft = self.0.raft.borrow().clone();
        raft.expect("the group is open")
    }

    pub fn log(&self) -> &LogStore {
        &self.0.log
    }

    /// This member's latest vote.
    pub fn ballot(&self) -> Ballot {
        self.0.log.ballot().unwrap_or(Ballot::new(0, 0))
    }

    /// Whether that vote is not durable yet.
    pub fn is_voting(&self) -> bool {
        self.0.log.is_voting()
    }

    /// How long this member's last vote took to become durable.
    pub fn vote_time(&self) -> Duration {
        self.0.log.vote_time()
    }

    /// The term in which this node leads the group, if it does.
    pub fn led_term(&self) -> Option<u64> {
        let Ballot {
            leader_id,
            committed,
        } = self.ballot();
        (committed && leader_id.member == self.0.member).then_some(leader_id.term)
    }

    /// The term in which this node follows `leader`, if it does. It has voted in no later one,
    /// which a member that has lost its disk cannot say.
    pub fn followed_term(&self, leader: u64) -> Option<u64> {
        let ballot = self.ballot();
        let follows = ballot.committed && ballot.leader_id.member == leader;
        (follows && self.0.owner.is_whole()).then_some(ballot.leader_id.term)
    }

    /// `None` while a group above 0 has not logged a membership. Group 0 always has one.
    pub fn membership(&self) -> Option<Membership> {
        self.0.log.entries().membership(self.0.committed.get())
    }

    /// The membership as of the entry `last`.
    pub fn members_at(&self, last: Option<LogId>) -> Option<Arc<Members>> {
        self.0.log.entries().members_at(LogId::len(last)).cloned()
    }

    /// Whether the group has ever had a leader. The bootstrap entry and a restored checkpoint both
    /// have term 0.
    pub fn has_had_leader(&self) -> bool {
        self.0.log.last().is_some_and(|last| last.term > 0)
    }

    /// Whether the group was restored from a snapshot and has had no leader since.
    pub fn is_restored(&self) -> bool {
        let last = self.0.log.last();
        last.is_some_and(|last| last.term == 0 && last.index > 0)
    }

    /// Sends heartbeats if this node leads.
    pub fn send_heartbeats(&self) {
        let raft = self.raft();
        // This ends at once unless the queue of requests is full, and then it may be dropped.
        futures::FutureExt::now_or_never(raft.trigger().heartbeat());
    }

    /// The latest time at which a quorum has confirmed this node's leadership.
    pub fn confirmed_at(&self) -> Option<Instant> {
        let metrics = self.raft().data_metrics();
        let at = metrics.borrow_watched().last_quorum_acked;
        at.map(|at| at.into_inner())
    }

    /// The members that have all their data and have answered a heartbeat sent at `since` or later.
    pub fn answered_since(&self, since: Instant) -> BTreeSet<u64> {
        let answered = self.0.network.answered.borrow();
        let recent = answered.iter().filter(|(_, sent_at)| **sent_at >= since);
        recent.map(|(member, _)| *member).collect()
    }

    /// How far away those members are. `None` unless they make a quorum.
    pub fn distance(&self, since: Instant) -> Option<Distance> {
        let (state, measured) = (&self.0, self.0.network.round_trips.borrow());
        let answering = self.answered_since(since).into_iter();
        let others = answering.filter_map(|id| Some((id, measured.get(&id)?.get()?)));
        let all: BTreeMap<u64, Duration> = others.chain([(state.member, Duration::ZERO)]).collect();
        let members = self.membership()?.logged;
        let has_quorum = |most: &&Duration| {
            members.has_majority(|id| all.get(&id).is_some_and(|it| it <= *most))
        };
        Some(Distance {
            quorum: *all.values().filter(has_quorum).min()?,
            farthest: *all.values().max()?,
        })
    }

    /// The last entry that each other member has acknowledged. Empty unless this node leads.
    fn matched(&self) -> BTreeMap<u64, Option<LogId>> {
        let metrics = self.raft().data_metrics();
        let (metrics, withheld) = (metrics.borrow_watched(), self.0.network.withheld.borrow());
        let mut matched = BTreeMap::new();
        for (id, at) in metrics.replication.iter().flatten() {
            let later = withheld.get(id).copied().flatten();
            matched.insert(*id, at.and_then(|at| later.max(Some(at.into()))));
        }
        matched.remove(&self.0.member);
        matched
    }

    /// On a leader, the number of entries that each member has. Otherwise only the number that
    /// this one has applied.
    pub fn progress(&self) -> BTreeMap<u64, u64> {
        let own = match self.led_term() {
            Some(_) => LogId::len(self.0.log.last()),
            None => self.0.log.applied_len(),
        };
        let others = self.matched().into_iter();
        let others = others.map(|(member, last)| (member, LogId::len(last)));
        others.chain([(self.0.member, own)]).collect()
    }

    /// Each other member's lag in entries, omitting members that have not responded in this term.
    /// Empty unless this node leads.
    pub fn lacking(&self) -> Vec<(u64, u64)> {
        let len = LogId::len(self.0.log.last());
        let lag = |(member, last): (u64, Option<LogId>)| {
            Some((member, len.saturating_sub(last?.index + 1)))
        };
        self.matched().into_iter().filter_map(lag).collect()
    }

    /// Number of retained entries. A member that lags by more needs a checkpoint.
    pub fn kept(&self) -> u64 {
        LogId::len(self.0.log.last()) - LogId::len(self.0.log.purged())
    }

    /// The index of the last committed entry, as far as this node knows; 0 if there is none.
    pub fn committed_index(&self) -> u64 {
        self.0.committed.get().saturating_sub(1)
    }

    /// Returns (last log index, last applied index). Each is 0 if there is no such entry.
    pub fn status(&self) -> (u64, u64) {
        let last = self.0.log.last().map_or(0, |last| last.index);
        (last, self.0.log.applied_len().saturating_sub(1))
    }

    /// Describes the group's state for diagnostics.
    #[cfg(any(test, feature = "testing"))]
    pub fn describe(&self) -> String {
        let (state, log) = (&self.0, &self.0.log);
        format!(
            "vote {}, last {:?}, purged {:?}, {} committed, {} applied, voters {:?}, matched {:?}",
            self.ballot(),
            log.last(),
            log.purged(),
            state.committed.get(),
            state.log.applied_len(),
            self.membership().map(|it| it.logged.voters.clone()),
            self.matched()
        )
    }

    /// Records a durable checkpoint that covers the log through `covered`, and purges the entries
    /// through `purge`. They are gone at once, without waiting for openraft to agree.
    pub fn checkpointed(&self, covered: LogId, purge: Option<LogId>) {
        // openraft has yet to read what its state machine has not seen.
        let Some(covered) = self.0.machine.committed().min(Some(covered)) else {
            return;
        };
        let purge = purge.min(Some(covered));
        let members = self.members_at(Some(covered));
        self.0.machine.set_checkpoint(covered, members.as_deref());
        let Some(purge) = purge else { return };
        self.0.log.purge(purge);
        let raft = self.raft();
        spawn(async move {
            // These fail only if openraft has stopped. It reads the log anew if it starts again.
            let _ = raft.trigger().snapshot().await;
            let (mut snapshot, wanted) = (raft.watch_snapshot_progress(), Some(purge.into()));
            let _ = snapshot.wait_until_ge(&wanted).await;
            let _ = raft.trigger().purge_log(purge.index).await;
        });
    }

    /// Applies committed entries for as long as the shard accepts them.
    pub fn apply(&self) {
        if !self.0.is_applying.replace(true) && self.apply_some() {
            let group = self.clone();
            spawn(async move {
                loop {
                    sleep(Duration::ZERO).await;
                    if let Some(unapplied) = group.to_load() {
                        Box::pin(group.0.log.load(unapplied, WAL_FILL_BYTES)).await;
                    }
                    if !group.apply_some() {
                        return;
                    }
                }
            });
        }
    }

    /// The entries to apply, if the first is only on the disk.
    fn to_load(&self) -> Option<std::ops::Range<u64>> {
        let unapplied = self.0.log.applied_len()..self.0.committed.get();
        Some(unapplied).filter(|it| !it.is_empty() && self.0.log.entries().is_evicted(it.start))
    }

    fn cache_bytes_max(&self) -> usize {
        self.0.cache_bytes.min(self.0.owner.memory_share() / 4)
    }

    /// Evicts applied entries for which there is no memory.
    pub fn shrink_cache(&self) {
        self.0.log.shrink_cache(self.cache_bytes_max());
    }

    /// Applies a bounded number of entries. Returns `true` if more may be ready.
    fn apply_some(&self) -> bool {
        self.0.log.advanced().notify();
        let mut left = self.0.apply_step_bytes;
        for _ in 0..APPLY_STEP {
            if self.to_load().is_some() {
                return true;
            }
            match self.apply_next() {
                Ok(Some(bytes)) => match left.checked_sub(bytes) {
                    Some(rest) => left = rest,
                    None => return true,
                },
                Ok(None) => {
                    self.0.is_applying.set(false);
                    return false;
                }
                Err(error) => {
                    self.0.owner.fail(error);
                    return false;
                }
            }
        }
        true
    }

    /// Applies the next committed entry and returns its batch size in bytes. Returns `None` if
    /// there is no such entry or the shard cannot accept it yet.
    fn apply_next(&self) -> Result<Option<usize>, Error> {
        let state = &self.0;
        let index = state.log.applied_len();
        if index >= state.committed.get() {
            return Ok(None);
        }
        let lost = || Error::Internal(format!("group {}: entry {index} is missing", state.id));
        let entry = state.log.cached(index).ok_or_else(lost)?;
        let bytes = entry.batch_bytes();
        match entry.payload {
            Payload::Batch(batch) => {
                if !state.owner.apply(entry.id, batch)? {
                    return Ok(None);
                }
            }
            Payload::Members(_) | Payload::Blank => state.owner.passed(entry.id),
        }
        state.log.set_applied(entry.id, self.cache_bytes_max());
        Ok(Some(bytes))
    }

    /// Waits until the entry at `index` is applied.
    pub async fn wait_applied(&self, index: u64) {
        let look = || (self.0.log.applied_len() > index).then_some(());
        self.0.log.advanced().until(look).await;
    }

    /// Why this node holds the group's writes up, if it `reigns`. Call it once a tick, with whether
    /// the shard has taken no write since the last although it has some.
    pub fn stall(&self, reigns: bool, is_blocked: bool) -> Option<Stall> {
        let (state, leads) = (&self.0, reigns && self.led_term().is_some());
        let log = Lengths {
            logged: LogId::len(state.log.last()),
            durable: state.log.entries().durable_len(),
            committed: state.committed.get(),
            applied: state.log.applied_len(),
        };
        let unreachable = || {
            // Their answers tell a slow link or disk from a dead one.
            self.send_heartbeats();
            self.confirmed_at().map_or(Duration::MAX, Instant::elapsed)
        };
        let log = if leads { log } else { Lengths::default() };
        (state.stall).tick(state.timing, log, leads && is_blocked, unreachable)
    }

    pub fn delivery(&self) -> Delivery {
        let (committed, entries) = (self.0.committed.get(), self.0.log.entries());
        let waits = self.led_term().is_some() && committed < entries.durable_len();
        let matched = waits.then(|| self.matched().into_values().map(LogId::len).sum());
        Delivery {
            progress: committed + matched.unwrap_or(0),
            waiting_bytes: waits.then(|| entries.sizes_from(committed).max()).flatten(),
        }
    }

    /// Repeats what may have been lost. Must be called every heartbeat interval, with the leader of
    /// group 0 if that is another member.
    pub fn tick(&self, leader: Option<u64>) {
        self.0.network.calls.tick();
        match self.0.id.0 {
            // Heartbeats bring its followers' openraft up to date.
            0 => self.0.log.release_machine(),
            _ => self.flush_commits(),
        }
        self.ask_heartbeat_if_behind(leader);
    }
}
