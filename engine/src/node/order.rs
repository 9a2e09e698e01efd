//! State shared by all cores of a node: the revision order (in `revisions`) and the status each
//! core publishes. Uses cache-padded atomics; only the `auth` state takes locks.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{self, AtomicBool, AtomicI64, AtomicU8, AtomicU64, Ordering::SeqCst};

pub use revisions::PARTS_MAX;
use revisions::{Padded, Revisions};

use crate::auth::SharedAuth;
use crate::ids::CoreId;
use crate::limits::UNSETTLED_MAX;

mod revisions;

/// Which watch events a core needs from the shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Interest {
    /// The core has no watchers.
    None,
    /// Events without previous values.
    Events,
    /// Events with previous values.
    Previous,
}

/// The revision order and cross-core status. One per node, shared through an `Arc`.
#[derive(Debug)]
pub struct Order {
    revisions: Revisions,
    compacted: Padded<AtomicI64>,
    epoch: Padded<AtomicU64>,
    open: Padded<AtomicBool>,
    ready: Padded<AtomicBool>,
    whole: Padded<AtomicBool>,
    no_space: Padded<AtomicBool>,
    corrupt: Padded<AtomicBool>,
    behind: Padded<AtomicU64>,
    full: Padded<AtomicU64>,
    spending: Padded<AtomicBool>,
    missing: Padded<AtomicU64>,
    log_stalls: AtomicU64,
    checkpoint_turns: Padded<AtomicU64>,
    term: Padded<AtomicU64>,
    leader: Padded<AtomicU64>,
    leader_changes: Padded<AtomicU64>,
    fail_over_ms: Padded<AtomicU64>,
    led_term: Padded<AtomicU64>,
    /// The term in which this node acts as the leader, or 0.
    reign: Padded<AtomicU64>,
    beats: Padded<AtomicU64>,
    level: Padded<AtomicU64>,
    /// The highest level seen since the last checkpoint started.
    later_level: Padded<AtomicU64>,
    log_bytes: Box<[Padded<AtomicI64>]>,
    used_bytes: Box<[Padded<AtomicI64>]>,
    live_bytes: Box<[Padded<AtomicI64>]>,
    /// Bytes held by each core's watchers.
    watched: Box<[Padded<AtomicI64>]>,
    unwritten_bytes: Box<[Padded<AtomicI64>]>,
    doomed: Box<[Padded<AtomicI64>]>,
    interest: Box<[Padded<AtomicU8>]>,
    /// Event batches sent, indexed by `sender * cores + receiver`.
    event_batches: Box<[Padded<AtomicU64>]>,
    cores: usize,
    auth: Arc<SharedAuth>,
}

impl Deref for Order {
    type Target = Revisions;

    fn deref(&self) -> &Revisions {
        &self.revisions
    }
}

impl Order {
    /// The order of a node with `cores` cores, closed until [`Order::open`].
    pub fn new(cores: u16) -> Self {
        let each = |value: i64| (0..cores).map(|_| Padded(AtomicI64::new(value))).collect();
        Self {
            revisions: Revisions::new(UNSETTLED_MAX, usize::from(cores)),
            compacted: Padded(AtomicI64::new(-1)),
            epoch: Padded(AtomicU64::new(0)),
            open: Padded(AtomicBool::new(false)),
            ready: Padded(AtomicBool::new(false)),
            whole: Padded(AtomicBool::new(false)),
            no_space: Padded(AtomicBool::new(false)),
            corrupt: Padded(AtomicBool::new(false)),
            behind: Padded(AtomicU64::new(0)),
            full: Padded(AtomicU64::new(0)),
            spending: Padded(AtomicBool::new(false)),
            missing: Padded(AtomicU64::new(0)),
            log_stalls: AtomicU64::new(0),
            checkpoint_turns: Padded(AtomicU64::new(0)),
            term: Padded(AtomicU64::new(0)),
            leader: Padded(AtomicU64::new(0)),
            leader_changes: Padded(AtomicU64::new(0)),
            fail_over_ms: Padded(AtomicU64::new(0)),
            led_term: Padded(AtomicU64::new(0)),
            reign: Padded(AtomicU64::new(0)),
            beats: Padded(AtomicU64::new(0)),
            level: Padded(AtomicU64::new(0)),
            later_level: Padded(AtomicU64::new(0)),
            log_bytes: each(0),
            used_bytes: each(0),
            live_bytes: each(0),
            watched: each(0),
            unwritten_bytes: each(0),
            doomed: each(0),
            interest: (0..cores).map(|_| Padded(AtomicU8::new(0))).collect(),
            event_batches: (0..usize::from(cores).pow(2))
                .map(|_| Padded(AtomicU64::new(0)))
                .collect(),
            cores: usize::from(cores),
            auth: Arc::default(),
        }
    }

    /// Users and roles.
    pub fn auth(&self) -> &Arc<SharedAuth> {
        &self.auth
    }

    /// Starts assigning revisions as the leader.
    pub fn open(&self) {
        self.open.0.store(true, SeqCst);
    }

    /// Stops assigning revisions.
    pub fn end(&self) {
        self.open.0.store(false, SeqCst);
    }

    /// The current epoch.
    pub fn epoch(&self) -> u64 {
        self.epoch.0.load(SeqCst)
    }

    pub fn set_epoch(&self, epoch: u64) {
        self.epoch.0.store(epoch, SeqCst);
    }

    /// Whether this node has caught up with the cluster since its start.
    pub fn is_ready(&self) -> bool {
        self.ready.0.load(SeqCst)
    }

    pub fn set_ready(&self) {
        self.ready.0.store(true, SeqCst);
    }

    /// Whether this node has all the entries that other members rely on it for.
    pub fn is_whole(&self) -> bool {
        self.whole.0.load(SeqCst)
    }

    pub fn set_whole(&self) {
        self.whole.0.store(true, SeqCst);
    }

    /// Term of group 0.
    pub fn term(&self) -> u64 {
        self.term.0.load(SeqCst)
    }

    /// The known leader of the current term, or 0.
    pub fn leader(&self) -> u64 {
        self.leader.0.load(SeqCst)
    }

    /// Publishes the current term and leader.
    pub fn set_leader(&self, term: u64, leader: u64) {
        self.term.0.store(term, SeqCst);
        let before = self.leader.0.swap(leader, SeqCst);
        if leader != 0 && leader != before {
            self.leader_changes.0.fetch_add(1, SeqCst);
        }
    }

    /// Returns the term this node leads in (0 if none) and the number of election steps core 0 has
    /// run. The term is a single atomic because separate loads of leader and term could see
    /// different elections.
    pub fn pulse(&self) -> (u64, u64) {
        (self.led_term.0.load(SeqCst), self.beats.0.load(SeqCst))
    }

    /// The term of group 0 in which this node acts as the leader, whether or not the order is open.
    pub fn reign(&self) -> Option<u64> {
        Some(self.reign.0.load(SeqCst)).filter(|term| *term != 0)
    }

    pub fn set_reign(&self, term: Option<u64>) {
        self.reign.0.store(term.unwrap_or(0), SeqCst);
    }

    /// Records a heartbeat of core 0 and the term this node leads in (0 if none).
    pub fn beat(&self, led_term: u64) {
        self.led_term.0.store(led_term, SeqCst);
        self.beats.0.fetch_add(1, SeqCst);
    }

    /// Number of leader changes seen, counted as in etcd.
    pub fn leader_changes(&self) -> u64 {
        self.leader_changes.0.load(SeqCst)
    }

    /// Time from the last contact with the previous leader until this node started assigning
    /// revisions, or 0 if there was no previous leader.
    pub fn fail_over_ms(&self) -> u64 {
        self.fail_over_ms.0.load(SeqCst)
    }

    pub fn set_fail_over_ms(&self, ms: u64) {
        self.fail_over_ms.0.store(ms, SeqCst);
    }

    /// The level ([`crate::level`]) that a release needs to read this node's data.
    pub fn level(&self) -> u16 {
        self.level.0.load(SeqCst) as u16
    }

    /// Raises the required level to at least `level`.
    pub fn raise_level(&self, level: u16) {
        // The order matters; see `end_level`.
        self.later_level.0.fetch_max(level.into(), SeqCst);
        self.level.0.fetch_max(level.into(), SeqCst);
    }

    /// Marks the start of a checkpoint, which may not cover entries logged from now on.
    pub fn begin_level(&self) {
        self.later_level.0.store(0, SeqCst);
    }

    /// Resets the required level once the checkpoint is committed. `level` is what the entries it
    /// does not cover need; raises since `begin_level` are preserved.
    pub fn end_level(&self, level: u16) {
        let later = || self.later_level.0.load(SeqCst);
        self.level.0.store(later().max(level.into()), SeqCst);
        // Restore a concurrent raise that the store above may have overwritten.
        self.level.0.fetch_max(later(), SeqCst);
    }

    /// Publishes the bytes `core` has logged since the last checkpoint.
    pub fn set_log_bytes(&self, core: CoreId, bytes: i64) {
        self.log_bytes[core.0 as usize].0.store(bytes, SeqCst);
    }

    /// Bytes logged by all cores since the last checkpoint.
    pub fn log_bytes(&self) -> i64 {
        self.log_bytes
            .iter()
            .map(|bytes| bytes.0.load(SeqCst))
            .sum()
    }

    /// Whether this node is the leader and is assigning revisions.
    pub fn is_open(&self) -> bool {
        self.open.0.load(SeqCst)
    }

    /// Which watch events `core` needs.
    pub fn interest(&self, core: CoreId) -> Interest {
        match self.interest[core.0 as usize].0.load(SeqCst) {
            0 => Interest::None,
            1 => Interest::Events,
            _ => Interest::Previous,
        }
    }

    /// The highest interest of any core.
    pub fn interest_of_any(&self) -> Interest {
        let cores = 0..self.interest.len() as u16;
        cores
            .map(|core| self.interest(CoreId(core)))
            .max()
            .unwrap_or(Interest::None)
    }

    /// Publishes which watch events `core` needs.
    pub fn set_interest(&self, core: CoreId, interest: Interest) {
        let number = interest as u8;
        self.interest[core.0 as usize].0.store(number, SeqCst);
    }

    /// Counts an event batch sent from `from` to `to`. Must be called before the events' revisions
    /// can settle.
    pub fn event_batch(&self, from: CoreId, to: CoreId) {
        let at = from.0 as usize * self.cores + to.0 as usize;
        self.event_batches[at].0.fetch_add(1, SeqCst);
    }

    /// Event batches sent to `to`, by sender. If loaded after the settled revision, the counts
    /// include every batch with events up to that revision.
    pub fn event_batches_to(&self, to: CoreId) -> impl Iterator<Item = u64> {
        let column = self.event_batches.iter().skip(to.0 as usize);
        column.step_by(self.cores).map(|count| count.0.load(SeqCst))
    }

    /// The compaction revision, -1 before the first.
    pub fn compacted(&self) -> i64 {
        self.compacted.0.load(SeqCst)
    }

    /// Raises the compaction revision.
    pub fn set_compacted(&self, revision: i64) {
        self.compacted.0.fetch_max(revision, SeqCst);
    }

    /// Whether the NOSPACE alarm is active.
    pub fn no_space(&self) -> bool {
        self.no_space.0.load(SeqCst)
    }

    pub fn set_no_space(&self, on: bool) {
        self.no_space.0.store(on, SeqCst);
    }

    /// Whether any shard is applying backpressure to writes.
    pub fn is_behind(&self) -> bool {
        self.behind.0.load(SeqCst) > 0
    }

    /// Records that a shard started (`on`) or stopped applying backpressure.
    pub fn note_behind(&self, on: bool) {
        match on {
            true => self.behind.0.fetch_add(1, SeqCst),
            false => self.behind.0.fetch_sub(1, SeqCst),
        };
    }

    /// Whether any component is out of disk space. Puts are rejected while this is true.
    pub fn is_full(&self) -> bool {
        self.full.0.load(SeqCst) > 0
    }

    /// Records that a component ran out of disk space (`on`) or recovered. Returns whether that
    /// changed `is_full`.
    pub fn note_full(&self, on: bool) -> bool {
        match on {
            true => self.full.0.fetch_add(1, SeqCst) == 0,
            false => self.full.0.fetch_sub(1, SeqCst) == 1,
        }
    }

    /// Whether the disk reserve has been released for a checkpoint. Nothing else may use that space
    /// meanwhile.
    pub fn is_reserve_released(&self) -> bool {
        self.spending.0.load(SeqCst)
    }

    pub fn set_reserve_released(&self, on: bool) {
        self.spending.0.store(on, SeqCst);
    }

    /// The disk reserve's shortfall in bytes at the last check. Log preallocation leaves this much
    /// free.
    pub fn missing(&self) -> u64 {
        self.missing.0.load(SeqCst)
    }

    pub fn set_reserve_shortfall(&self, bytes: u64) {
        self.missing.0.store(bytes, SeqCst);
    }

    /// Rises whenever a core deletes the disk reserve because a log write found no space.
    pub fn log_stalls(&self) -> u64 {
        self.log_stalls.load(SeqCst)
    }

    pub fn note_log_stall(&self) {
        self.log_stalls.fetch_add(1, SeqCst);
    }

    /// Counts checkpoint starts and ends, successful or not. Odd while one is in progress.
    pub fn checkpoint_turns(&self) -> u64 {
        self.checkpoint_turns.0.load(SeqCst)
    }

    /// Called when a checkpoint starts, and again once it has ended and freed its space.
    pub fn turn_checkpoint(&self) {
        self.checkpoint_turns.0.fetch_add(1, SeqCst);
    }

    /// Publishes the bytes a checkpoint would write for `core` and the bytes of page files it
    /// would delete.
    pub fn set_unwritten(&self, core: CoreId, bytes: i64, doomed: i64) {
        self.unwritten_bytes[core.0 as usize].0.store(bytes, SeqCst);
        self.doomed[core.0 as usize].0.store(doomed, SeqCst);
    }

    /// Returns the bytes a checkpoint would write and the bytes of page files it would delete.
    pub fn unwritten(&self) -> (i64, i64) {
        let sum = |all: &[Padded<AtomicI64>]| all.iter().map(|b| b.0.load(SeqCst)).sum();
        (sum(&self.unwritten_bytes), sum(&self.doomed))
    }

    /// Whether the CORRUPT alarm is active.
    pub fn corrupt(&self) -> bool {
        self.corrupt.0.load(SeqCst)
    }

    pub fn set_corrupt(&self, on: bool) {
        self.corrupt.0.store(on, SeqCst);
    }

    /// Publishes the disk usage of the shards of `core`, including pending writes, and its live
    /// portion.
    pub fn set_bytes(&self, core: CoreId, used: i64, live: i64) {
        self.used_bytes[core.0 as usize].0.store(used, SeqCst);
        self.live_bytes[core.0 as usize].0.store(live, SeqCst);
    }

    /// Publishes the bytes held by the watchers of `core`.
    pub fn set_watched(&self, core: CoreId, bytes: usize) {
        self.watched[core.0 as usize].0.store(bytes as i64, SeqCst);
    }

    /// Bytes held by the watchers of all cores except `core`.
    pub fn watched_elsewhere(&self, core: CoreId) -> usize {
        let others = self.watched.iter().enumerate();
        let others = others.filter(|(at, _)| *at != core.0 as usize);
        others.map(|(_, bytes)| bytes.0.load(SeqCst)).sum::<i64>() as usize
    }

    /// (used, live) bytes of the node's data.
    pub fn bytes(&self) -> (i64, i64) {
        let sum = |all: &[Padded<AtomicI64>]| all.iter().map(|b| b.0.load(SeqCst)).sum();
        (sum(&self.used_bytes), sum(&self.live_bytes))
    }
}

#[cfg(test)]
mod tests;
