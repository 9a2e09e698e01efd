//! The node's only revision allocator, and the settled revision.
//!
//! Implements rule 7 of protocol.md within one epoch: revision r + 1 is settled when all its
//! parts are committed and r is settled. Each revision has a ring slot that counts its uncommitted
//! parts, and the core that commits a part advances the settled revision as far as possible.
//! Nothing commits between epochs, and revisions still unsettled then are void
//! ([`Revisions::restart`]).
//!
//! `tests/model/revisions.rs` includes this file with its own atomics and checks every thread
//! interleaving.

use super::atomic::Ordering::SeqCst;
use super::atomic::{AtomicI64, AtomicU64};
use crate::memory::Padded;

const PART_BITS: u32 = 20;

/// Maximum number of parts in one transaction, across all groups.
pub const PARTS_MAX: u32 = (1 << PART_BITS) - 1;

const TAG_MASK: u64 = !(PARTS_MAX as u64);

/// Sentinel for a core that is not waiting for a revision.
const NOTHING: i64 = i64::MAX;

/// A node's revision counters and the revision each core is waiting for.
#[derive(Debug)]
pub struct Revisions {
    next: Padded<AtomicI64>,
    settled: Padded<AtomicI64>,
    waiting: Box<[Padded<AtomicI64>]>,
    /// Ring with a power-of-two length. Each slot packs a revision and its number of uncommitted
    /// parts.
    slots: Box<[AtomicU64]>,
}

impl Revisions {
    /// Starts with revision 1 settled. `unsettled` bounds the revisions in flight and must be a
    /// power of two.
    pub fn new(unsettled: u64, cores: usize) -> Self {
        Self {
            next: Padded(AtomicI64::new(2)),
            settled: Padded(AtomicI64::new(1)),
            waiting: (0..cores)
                .map(|_| Padded(AtomicI64::new(NOTHING)))
                .collect(),
            slots: (0..unsettled).map(|_| AtomicU64::new(0)).collect(),
        }
    }

    /// Resets to `settled`, so that later revisions are assigned again. No part may commit
    /// concurrently.
    pub fn restart(&self, settled: i64) {
        assert!(settled >= 1, "the store begins at revision 1");
        // Fully committed revisions above a gap are void too.
        if self.last() > settled {
            for slot in &self.slots {
                slot.store(0, SeqCst);
            }
        }
        self.settled.0.store(settled, SeqCst);
        self.next.0.store(settled + 1, SeqCst);
    }

    /// Settles `revision`, and skips those before it. No part may commit concurrently, and none
    /// can: the next revision is not [near](Revisions::is_near) until this has returned.
    pub fn jump(&self, revision: i64) {
        assert_eq!(self.last(), self.settled(), "no revision is under way");
        assert!(!self.is_near(revision + 1), "a jump leaves the ring");
        // A tag holds too few bits to tell the skipped laps apart.
        for slot in &self.slots {
            slot.store(0, SeqCst);
        }
        self.next.0.store(revision + 1, SeqCst);
        self.settled.0.store(revision, SeqCst);
    }

    /// Whether a revision can be taken. False if too many are unsettled.
    pub fn has_room(&self) -> bool {
        let ahead = self.next.0.load(SeqCst) - self.settled.0.load(SeqCst);
        // Leave slack: every core may be between this check and its `take`.
        (ahead as u64) + 2 * (self.waiting.len() as u64) < self.slots.len() as u64
    }

    /// Assigns the next revision to a transaction of `parts` parts. The caller must have checked
    /// [`Revisions::has_room`] with no await in between.
    pub fn take(&self, parts: u32) -> i64 {
        self.open_slot(self.next.0.fetch_add(1, SeqCst), parts)
    }

    /// Takes the next revision, if `last` is still the last revision.
    pub fn take_after(&self, last: i64, parts: u32) -> Option<i64> {
        let taken = self
            .next
            .0
            .compare_exchange(last + 1, last + 2, SeqCst, SeqCst);
        Some(self.open_slot(taken.ok()?, parts))
    }

    fn open_slot(&self, revision: i64, parts: u32) -> i64 {
        assert!(
            (1..=PARTS_MAX).contains(&parts),
            "a transaction has 1..={PARTS_MAX} parts"
        );
        self.slot(revision)
            .store(tag(revision) | u64::from(parts), SeqCst);
        revision
    }

    /// The highest revision assigned or applied, which is the revision of all shards' heads
    /// combined.
    pub fn last(&self) -> i64 {
        self.next.0.load(SeqCst) - 1
    }

    /// The settled revision.
    pub fn settled(&self) -> i64 {
        self.settled.0.load(SeqCst)
    }

    /// Records that one part of a locally assigned `revision` has committed. Returns whether the
    /// settled revision advanced.
    pub fn part_committed(&self, revision: i64) -> bool {
        let before = self.slot(revision).fetch_sub(1, SeqCst);
        assert_eq!(
            before & TAG_MASK,
            tag(revision),
            "a part commits once, in its slot"
        );
        assert!(
            before & u64::from(PARTS_MAX) > 0,
            "no more parts commit than there are"
        );
        before & u64::from(PARTS_MAX) == 1 && self.advance()
    }

    /// Records that one of the `parts` parts of `revision` has committed, for a revision assigned
    /// by another node or before a restart. The caller must have checked [`Revisions::is_near`].
    /// Returns whether the settled revision advanced.
    pub fn part_followed(&self, revision: i64, parts: u32) -> bool {
        self.next.0.fetch_max(revision + 1, SeqCst);
        let slot = self.slot(revision);
        // The slot holds an older revision until the first part arrives.
        let mut before = slot.load(SeqCst);
        let left = loop {
            let left = match before & TAG_MASK == tag(revision) {
                true => before & u64::from(PARTS_MAX),
                false => u64::from(parts),
            };
            assert!(left > 0, "no more parts commit than there are");
            let counted = tag(revision) | (left - 1);
            match slot.compare_exchange(before, counted, SeqCst, SeqCst) {
                Ok(_) => break left - 1,
                Err(now) => before = now,
            }
        };
        left == 0 && self.advance()
    }

    /// Whether `revision` is close enough to the settled revision to have a ring slot.
    pub fn is_near(&self, revision: i64) -> bool {
        revision - self.settled() < self.window()
    }

    /// The number of ring slots.
    pub fn window(&self) -> i64 {
        self.slots.len() as i64
    }

    /// Two cores may complete adjacent revisions concurrently. Each decrements its own slot before
    /// scanning, and `SeqCst` totally orders those accesses, so the later core sees both.
    fn advance(&self) -> bool {
        let mut moved = false;
        loop {
            let settled = self.settled.0.load(SeqCst);
            if self.slot(settled + 1).load(SeqCst) != tag(settled + 1) {
                return moved;
            }
            let step = self
                .settled
                .0
                .compare_exchange(settled, settled + 1, SeqCst, SeqCst);
            moved |= step.is_ok();
        }
    }

    fn slot(&self, revision: i64) -> &AtomicU64 {
        &self.slots[(revision as u64 & (self.slots.len() as u64 - 1)) as usize]
    }

    /// Registers the revision that `core` is waiting for. The core must then call
    /// [`Revisions::tell`] for itself to avoid a lost wake-up.
    pub fn wait_for(&self, core: usize, revision: Option<i64>) {
        self.waiting[core]
            .0
            .store(revision.unwrap_or(NOTHING), SeqCst);
    }

    /// If the revision `core` is waiting for has settled, clears the registration and returns true.
    /// The caller must then wake the core.
    pub fn tell(&self, core: usize) -> bool {
        let waiting = &self.waiting[core].0;
        let revision = waiting.load(SeqCst);
        revision <= self.settled()
            && waiting
                .compare_exchange(revision, NOTHING, SeqCst, SeqCst)
                .is_ok()
    }
}

/// Identifies `revision` in its slot. The low 43 bits suffice, since a slot is overwritten on every
/// lap of the ring. The top bit tells it from an unused slot.
fn tag(revision: i64) -> u64 {
    (revision as u64) << PART_BITS | 1 << 63
}
