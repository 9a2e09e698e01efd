//! State of the background work, per shard and per core's disk.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use futures::channel::oneshot;
use futures::lock::Mutex;

use crate::env::signal::Notify;
use crate::error::Error;
use crate::group::types::LogId;
use crate::mvcc::dump::DumpWalk;
use crate::mvcc::pages::Scan;
use crate::node::connection::ConnectionId;
use crate::node::message::Values;
use crate::node::shard::upkeep::reclaim::Reclaimer;
use crate::node::shared::index_memory::IndexSize;
use crate::node::space::Sizes;
use crate::node::space::shortage::SpaceShortage;
use crate::wal::Lsn;

/// Dumps that are open on one shard, by their ids.
pub(crate) type Dumps = RefCell<BTreeMap<u64, (Option<ConnectionId>, Rc<Mutex<(DumpWalk, Scan)>>)>>;

/// State of the background work on one shard.
#[derive(Default)]
pub struct Upkeep {
    /// As last published.
    pub(super) sizes: Cell<Sizes>,
    pub(super) index_size: Cell<IndexSize>,
    /// Entries applied since the last checkpoint, the epoch then, and the last revision in each.
    logged: RefCell<VecDeque<(LogId, u64, Option<i64>)>>,
    /// The newest entry that a checkpoint may cover.
    pub(crate) covered: Cell<Option<LogId>>,
    /// The highest level ([`crate::level`]) of any applied batch, and the last entry with that
    /// level.
    highest: Cell<Option<(u16, LogId)>>,
    /// For each checkpoint whose entries are retained for lagging members: the log's end at that
    /// time and the last entry covered.
    covered_before: RefCell<VecDeque<(Lsn, LogId)>>,
    /// Serializes sealing.
    pub(crate) sealing: Mutex<()>,
    /// Wakes the task that seals.
    pub(crate) wanted: Notify,
    pub(crate) reclaimer: Reclaimer,
    /// Generation of the last checkpoint started.
    pub(crate) begun: Cell<u64>,
    /// Open dumps. Sweeping is suspended while there are any.
    pub(crate) dumps: Dumps,
    /// Backpressure is active and has been published to the order.
    pub(crate) behind: Cell<bool>,
    /// Committed entries are deferred until less data is staged.
    pub(crate) entries_wait: Cell<bool>,
    /// Apply the next batch regardless of the staged size.
    pub(crate) takes_one: Cell<bool>,
    /// Shortage of space for pages.
    pub(crate) shortage: SpaceShortage,
    /// A repair's unanswered requests, by member and token.
    pub(crate) asked_values: RefCell<BTreeMap<(u64, u64), oneshot::Sender<Values>>>,
    pub(crate) failed: RefCell<Option<Error>>,
}

impl Upkeep {
    /// Records an entry that was applied in `epoch`, and its highest revision `last`.
    pub fn logged(&self, log_id: LogId, epoch: u64, last: Option<i64>) {
        self.logged.borrow_mut().push_back((log_id, epoch, last));
    }

    /// Records the level of an applied batch.
    pub fn note_level(&self, at: LogId, level: u16) {
        let highest = self.highest.get().map_or(0, |(highest, _)| highest);
        if level > 0 && level >= highest {
            self.highest.set(Some((level, at)));
        }
    }

    /// The level required to read applied entries that no checkpoint covers, or 0 for any.
    pub fn level_needed(&self) -> u16 {
        let highest = self.highest.get();
        let highest = highest.filter(|(_, last)| self.covered.get() < Some(*last));
        self.highest.set(highest);
        highest.map_or(0, |(level, _)| level)
    }

    /// Caps the recorded revisions at `settled`, since those above it are void.
    pub fn clamp(&self, settled: i64) {
        for (_, _, last) in self.logged.borrow_mut().iter_mut() {
            *last = last.map(|last| last.min(settled));
        }
    }

    /// Returns the end of the longest log prefix with no revision above `settled` and no entry
    /// after `epoch`. A new epoch may start while a checkpoint is written. Its fence has to stay in
    /// every log, or the other shards would wait for this one forever after a restart.
    pub fn covered(&self, settled: i64, epoch: u64) -> Option<LogId> {
        let mut logged = self.logged.borrow_mut();
        while let Some((log_id, applied_in, last)) = logged.front().copied()
            && last.is_none_or(|last| last <= settled)
            && applied_in <= epoch
        {
            self.covered.set(Some(log_id));
            logged.pop_front();
        }
        self.covered.get()
    }

    /// Records a durable checkpoint at log position `now`. Returns the entry to purge through: the
    /// last one covered by a checkpoint whose position satisfies `is_far`.
    pub fn to_purge(&self, now: Lsn, is_far: impl Fn(Lsn) -> bool) -> Option<LogId> {
        let mut before = self.covered_before.borrow_mut();
        before.extend(self.covered.get().map(|covered| (now, covered)));
        let mut purged = None;
        while let Some((_, covered)) = before.pop_front_if(|(at, _)| is_far(*at)) {
            purged = Some(covered);
        }
        purged
    }

    /// Sets the last entry covered by the checkpoint loaded at startup.
    pub fn set_covered(&self, at: Option<LogId>) {
        self.covered.set(at);
    }

    /// The shard's fatal disk error, if any.
    pub fn failed(&self) -> Option<Error> {
        self.failed.borrow().clone()
    }

    /// Wakes the task that seals.
    pub fn wake(&self) {
        self.wanted.notify();
    }
}
