//! openraft's instance for one group, with the log, state machine and network that it runs on.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver;

use super::calls::Calls;
use super::client::Clients;
use super::log_store::LogStore;
use super::machine::Machine;
use super::network::Network;
use super::raft::{Ballot, Types};
use super::types::{Entry, LogId, Members, Membership};
use super::{GroupError, Owner, Start, Timing};
use crate::env::task::spawn;
use crate::error::Error;
use crate::group::raft;
use crate::group::raft::NOBODY;
use crate::ids::{GroupId, MemberId};
use crate::wal::WalError;

pub struct Replica {
    pub(super) id: GroupId,
    /// This node's member id.
    pub(super) member: MemberId,
    pub(super) timing: Timing,
    pub(super) log: LogStore,
    pub(super) machine: Machine,
    pub(super) network: Rc<Network>,
    pub(super) owner: Rc<dyn Owner>,
    /// Set while the group opens, and replaced only as `takeover` describes.
    raft: RefCell<Option<Raft<Types, Machine>>>,
    /// How often openraft has been stopped on purpose.
    raft_stops: Cell<u64>,
    /// Number of committed entries.
    committed: Cell<u64>,
    /// The last entry that an earlier process has recorded as committed.
    witnessed: Option<LogId>,
}

impl Replica {
    /// A replica whose openraft does not run yet. Its state machine calls `on_commit`.
    pub(super) fn new(start: Start, on_commit: impl Fn(&Machine) + 'static) -> Self {
        let (id, covered, owner) = (start.id, start.covered, start.owner);
        let reports = owner.clone();
        let fail = move |error| {
            // A stopped lane reports the cause itself.
            if error != WalError::Stopped {
                reports.fail(Error::from(error));
            }
        };
        let (checkpoint, witnessed) = ((covered, start.members.clone()), start.log.committed);
        let log = LogStore::new(id, (start.lane, start.reader), start.log, checkpoint, fail);
        let voter = owner.clone();
        log.on_vote(move |vote| voter.voted(vote));
        Self {
            id,
            member: start.member,
            timing: start.timing,
            machine: Machine::new(covered, start.members.as_deref(), on_commit),
            network: Rc::new(Network {
                owner: owner.clone(),
                calls: Calls::new(start.seed),
                log: log.clone(),
                lockstep: start.lockstep,
                sponsor: Cell::default(),
                answered: RefCell::default(),
                voters_ends: RefCell::default(),
                withheld: RefCell::default(),
                dropping: RefCell::default(),
                refused_in: Cell::default(),
            }),
            log,
            owner,
            raft: RefCell::default(),
            raft_stops: Cell::new(0),
            committed: Cell::new(LogId::len(covered)),
            witnessed,
        }
    }

    /// Number of entries that are known to be committed. It only rises.
    pub(super) fn committed_len(&self) -> u64 {
        self.committed.get()
    }

    /// The last entry that is both committed and durable here.
    pub fn last_secured(&self) -> Option<LogId> {
        let entries = self.log.entries();
        let len = self.committed.get().min(entries.durable_len());
        let last = len.checked_sub(1).and_then(|index| entries.id_at(index));
        last.max(entries.purged()).max(self.witnessed)
    }

    /// Waits until the entries that are committed now are durable here.
    pub async fn wait_secured(&self) {
        if let Some(index) = self.committed.get().checked_sub(1) {
            self.wait_durable(index).await;
        }
    }

    /// Whether a leader's entry `id` would take the place of a committed one.
    pub(super) fn conflicts_with_committed(&self, id: LogId) -> bool {
        if id.index >= self.committed.get().max(LogId::len(self.witnessed)) {
            return false;
        }
        let entries = self.log.entries();
        match (entries.id_at(id.index), entries.purged()) {
            (Some(own), _) => own != id,
            (None, Some(purged)) if id.index == purged.index => purged != id,
            (None, Some(purged)) => id.index < purged.index && id.term > purged.term,
            (None, None) => false,
        }
    }

    /// The level of the membership as of the entry `last`, and the lowest from there on.
    pub fn levels_from(&self, last: LogId) -> Option<(u16, u16)> {
        let entries = self.log.entries();
        let mut levels = entries.members_from(last.index + 1).map(|it| it.level());
        let first = levels.next()?;
        Some((first, levels.fold(first, u16::min)))
    }

    pub(super) fn note_committed(&self, last: Option<LogId>) {
        let newly = self.committed.get()..LogId::len(last);
        self.committed.set(newly.end.max(newly.start));
        if self.log.entries().has_newest_members_in(newly) {
            self.log.changed().notify();
        }
    }

    /// Appends an entry that no leader wrote. openraft must not be running.
    pub(super) fn decree(&self, entry: Entry) {
        self.log.enter_term(entry.id.term);
        self.log.extend([entry], || ());
    }

    /// Boxed, so that openraft is compiled here and not in each crate that awaits it.
    #[inline(never)]
    pub(super) fn start_raft(self: &Rc<Self>) -> LocalBoxFuture<'_, Result<(), GroupError>> {
        Box::pin(async {
            let config = raft::config(self.id, self.timing);
            let (clients, log) = (Clients(self.network.clone()), self.log.clone());
            let raft = Raft::new(self.member, config, clients, log, self.machine.clone()).await;
            let raft = raft.map_err(|error| GroupError::Open(self.id, error.to_string()))?;
            self.watch_raft(&raft);
            self.raft.replace(Some(raft));
            Ok(())
        })
    }

    pub(super) async fn stop_raft(&self) {
        self.raft_stops.update(|stops| stops + 1);
        let _ = self.raft().shutdown().await;
        self.log.release_machine();
    }

    /// Stops the node if openraft ends by itself. This member would still answer heartbeats.
    fn watch_raft(self: &Rc<Self>, raft: &Raft<Types, Machine>) {
        let (this, stops) = (Rc::downgrade(self), self.raft_stops.get());
        // Of all that ends with openraft, this changes the least often.
        let mut snapshots = raft.watch_snapshot_progress();
        spawn(async move {
            while snapshots.changed().await.is_ok() {}
            if let Some(this) = this.upgrade().filter(|it| it.raft_stops.get() == stops) {
                let metrics = this.raft().metrics();
                let cause = metrics.borrow_watched().running_state.clone().err();
                let cause = cause.map_or("its task has ended".to_owned(), |it| it.to_string());
                let failure = format!("group {}: Raft has failed: {cause}", this.id);
                this.owner.fail(Error::Internal(failure));
            }
        });
    }

    pub fn raft(&self) -> Raft<Types, Machine> {
        let raft = self.raft.borrow().clone();
        raft.expect("the group is open")
    }

    pub fn log(&self) -> &LogStore {
        &self.log
    }

    /// This member's latest vote.
    pub fn ballot(&self) -> Ballot {
        self.log.ballot().unwrap_or(Ballot::new(0, NOBODY))
    }

    /// Whether that vote is not durable yet.
    pub fn is_voting(&self) -> bool {
        self.log.is_voting()
    }

    /// Whether this node is a candidate, and a member has refused it its vote.
    pub fn is_refused(&self) -> bool {
        self.ballot() == Ballot::new(self.network.refused_in.get(), self.member)
    }

    /// How long this member's last vote took to become durable.
    pub fn vote_time(&self) -> Duration {
        self.log.vote_time()
    }

    /// The term in which this node leads the group, if it does.
    pub fn led_term(&self) -> Option<u64> {
        let Ballot {
            leader_id,
            committed,
        } = self.ballot();
        (committed && leader_id.member == self.member).then_some(leader_id.term)
    }

    /// The term in which this node follows `leader`, if it does. It has voted in no later one,
    /// nor for a successor in group 0, which a member that has lost its disk cannot say.
    pub fn followed_term(&self, leader: MemberId) -> Option<u64> {
        let ballot = self.ballot();
        let follows = ballot.committed && ballot.leader_id.member == leader;
        (follows && self.owner.is_whole() && self.owner.backs(leader))
            .then_some(ballot.leader_id.term)
    }

    /// `None` while a group above 0 has not logged a membership. Group 0 always has one.
    pub fn membership(&self) -> Option<Membership> {
        self.log.entries().membership(self.committed.get())
    }

    /// The membership as of the entry `last`.
    pub fn members_at(&self, last: Option<LogId>) -> Option<Arc<Members>> {
        self.log.entries().members_at(LogId::len(last)).cloned()
    }

    /// Whether the group has ever had a leader. The bootstrap entry and a restored checkpoint both
    /// have term 0.
    pub fn has_had_leader(&self) -> bool {
        self.log.last().is_some_and(|last| last.term > 0)
    }

    /// Whether the group was restored from a snapshot and has had no leader since.
    pub fn is_restored(&self) -> bool {
        let last = self.log.last();
        last.is_some_and(|last| last.term == 0 && last.index > 0)
    }

    /// Sends heartbeats if this node leads.
    pub fn send_heartbeats(&self) {
        let raft = self.raft();
        // This ends at once unless the queue of requests is full, and then it may be dropped.
        futures::FutureExt::now_or_never(raft.trigger().heartbeat());
    }

    /// The index of the first entry that is not durable yet, while any waits for the disk.
    pub fn first_unwritten(&self) -> Option<u64> {
        let durable = self.log.entries().durable_len();
        self.log.is_writing().then_some(durable)
    }

    /// Number of retained entries. A member that lags by more needs a checkpoint.
    pub fn kept(&self) -> u64 {
        LogId::len(self.log.last()) - LogId::len(self.log.purged())
    }

    /// The index of the last committed entry, as far as this node knows; 0 if there is none.
    pub fn committed_index(&self) -> u64 {
        self.committed.get().saturating_sub(1)
    }

    /// Returns (last log index, last applied index). Each is 0 if there is no such entry.
    pub fn status(&self) -> (u64, u64) {
        let last = self.log.last().map_or(0, |last| last.index);
        (last, self.log.applied_len().saturating_sub(1))
    }

    /// Records a durable checkpoint that covers the log through `covered`, and purges the entries
    /// through `purge`. They are gone at once, without waiting for openraft to agree.
    pub fn checkpointed(&self, covered: LogId, purge: Option<LogId>) {
        // openraft has yet to read what its state machine has not seen.
        let Some(covered) = self.machine.committed().min(Some(covered)) else {
            return;
        };
        let purge = purge.min(Some(covered));
        let members = self.members_at(Some(covered));
        self.machine.set_checkpoint(covered, members.as_deref());
        let Some(purge) = purge else { return };
        self.log.purge(purge);
        let raft = self.raft();
        spawn(async move {
            // These fail only if openraft has stopped. It reads the log anew if it starts again.
            let _ = raft.trigger().snapshot().await;
            let (mut snapshot, wanted) = (raft.watch_snapshot_progress(), Some(purge.into()));
            let _ = snapshot.wait_until_ge(&wanted).await;
            let _ = raft.trigger().purge_log(purge.index).await;
        });
    }

    /// Waits until the entry at `index` is applied.
    pub async fn wait_applied(&self, index: u64) {
        let look = || (self.log.applied_len() > index).then_some(());
        self.log.advanced().until(look).await;
    }

    /// Waits until the entry at `index` is durable on this node.
    pub(super) async fn wait_durable(&self, index: u64) {
        let log = &self.log;
        let is_durable = || (log.entries().durable_len() > index).then_some(());
        log.advanced().until(is_durable).await;
    }
}
