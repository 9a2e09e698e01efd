//! The member's one ledger of memory. The allocator counts every byte of the heap, whoever holds
//! it, and the page caches count their [segments]. The kernel reports what else is resident, and
//! what other processes use of the same limit. All limits derive from what is left:
//!
//! 1. The page cache gets what keeps all of that within three quarters of the limit, and leaves an
//!    eighth of it free. So it gives way first, and sets off no alert at 80% of the limit.
//! 2. A queue may hold a fraction of what is left, as in a switch with shared buffers. Its own
//!    bytes lower that, so any number of queues together never take it all.
//! 3. Large work reserves its bytes. It waits for them, and is then refused
//!    (`node/resources/memory_pressure.rs`).

mod mapping;
mod padded;
mod paged_slab;
pub mod segments;

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

pub use self::mapping::Mapping;
use self::mapping::OnHeap;
pub(crate) use self::padded::Padded;
pub(crate) use self::paged_slab::{PagedSlab, is_sparse};
use crate::limits::PAGE_CACHE_BYTES_MIN;

/// Stands for no limit, and leaves room for sums.
const UNLIMITED: u64 = 1 << 56;
/// For the program's code and the kernel's buffers, beside a sixteenth of the limit.
const HEADROOM_BYTES: u64 = 12 << 20;
/// A queue may always hold this much.
const SHARE_BYTES_MIN: u64 = 2 << 20;
/// A response up to this size takes no more than its call does.
const NEGLIGIBLE_BYTES: u64 = 16 << 10;

/// A busy member measures its memory this often.
const MEASURE_INTERVAL_NS: u64 = 10_000_000;

/// For so long, a wait for memory that has failed spares others theirs.
const MISSED_NS: u64 = 1_000_000_000;

/// The process's memory.
pub trait Heap: Debug + Send + Sync {
    /// Bytes of the heap that are allocated and not freed. Cheap enough for every request.
    fn allocated(&self) -> u64;
    /// Bytes that the kernel has given the process, with segments and without mapped files.
    fn resident(&self) -> u64;
    /// Gives the kernel what this thread has freed.
    fn release(&self);
    /// A segment of `len` bytes from the kernel. With `None`, it comes from the heap.
    fn map(&self, _len: usize) -> Option<Box<dyn Mapping>> {
        None
    }
}

/// One per node. Requests only read it.
#[derive(Debug)]
#[repr(align(128))]
pub struct Ledger {
    heap: Option<Box<dyn Heap>>,
    /// With what other processes use.
    total: AtomicU64,
    /// What other processes use of `total`.
    others: AtomicU64,
    cache_max: AtomicU64,
    /// What was resident of the heap but not allocated, when that was last measured.
    overhead: AtomicU64,
    /// What was allocated then.
    measured_at: AtomicU64,
    /// When its age calls for the next measurement.
    stale_at_ns: AtomicU64,
    /// By [`Purpose`].
    accounts: [AtomicU64; 6],
    refusals: AtomicU64,
    /// The bytes for which work has last waited in vain, and until when that speaks for others.
    missed: (AtomicU64, AtomicU64),
}

/// What the allocator cannot tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// What the page caches have from the kernel, with the pages that responses pin.
    Segments,
    /// The part of the segments that can be given back.
    Cache,
    /// About to be allocated.
    Reserved,
    /// What large work waits for.
    Wanted,
    /// Allocated for responses that clients have not read.
    Unread,
    /// The part of those that lies within their connections' allowances.
    Allowances,
}

/// How little memory is free. What is due at one level is due at the higher ones too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    Ample,
    /// Large work waits for memory, so caches and freed memory are given back.
    Scarce,
    /// So little is free that caches have no time to choose what they keep.
    Short,
    /// Nothing is free, and half of the headroom is gone too.
    Overdrawn,
}

impl Default for Ledger {
    fn default() -> Self {
        Self::new(None)
    }
}

impl Ledger {
    /// A ledger without a limit.
    pub fn new(heap: Option<Box<dyn Heap>>) -> Self {
        Self {
            heap,
            total: UNLIMITED.into(),
            others: 0.into(),
            cache_max: UNLIMITED.into(),
            overhead: 0.into(),
            measured_at: 0.into(),
            stale_at_ns: 0.into(),
            accounts: Default::default(),
            refusals: 0.into(),
            missed: Default::default(),
        }
    }

    /// Sets the memory that the process may use if no other does, and the most that the page caches
    /// may take of it.
    pub fn set_limit(&self, bytes: u64, cache_max: u64) {
        self.total.store(bytes.min(UNLIMITED), Relaxed);
        self.cache_max.store(cache_max, Relaxed);
    }

    /// Sets what other processes use of that memory.
    pub fn set_others(&self, bytes: u64) {
        self.others.store(bytes, Relaxed);
    }

    /// The limit, with what other processes use of it.
    pub fn total(&self) -> u64 {
        self.total.load(Relaxed)
    }

    pub fn others(&self) -> u64 {
        self.others.load(Relaxed)
    }

    /// What other processes leave to this one now.
    pub fn limit(&self) -> u64 {
        self.total().saturating_sub(self.others())
    }

    /// The part of the limit that the ledger hands out.
    pub fn usable(&self) -> u64 {
        (self.limit() / 16 * 15).saturating_sub(HEADROOM_BYTES.min(self.limit() / 4))
    }

    /// In the heap and in segments.
    pub fn allocated(&self) -> u64 {
        self.heap_allocated() + self.balance(Purpose::Segments)
    }

    fn heap_allocated(&self) -> u64 {
        self.heap.as_ref().map_or(0, |heap| heap.allocated())
    }

    /// The memory for a segment.
    fn map(&self, len: usize) -> Box<dyn Mapping> {
        let mapped = self.heap.as_ref().and_then(|heap| heap.map(len));
        mapped.unwrap_or_else(|| Box::new(OnHeap::new(len)))
    }

    pub fn used(&self) -> u64 {
        self.allocated() + self.overhead.load(Relaxed)
    }

    pub fn balance(&self, purpose: Purpose) -> u64 {
        self.accounts[purpose as usize].load(Relaxed)
    }

    /// What can be allocated now.
    pub fn free(&self) -> u64 {
        self.left_with(0)
    }

    /// What can be allocated once the cache has given way.
    pub fn room(&self) -> u64 {
        self.left_with(self.balance(Purpose::Cache))
    }

    fn left_with(&self, more: u64) -> u64 {
        (self.usable() + more).saturating_sub(self.used() + self.balance(Purpose::Reserved))
    }

    /// The room that no large work waits for.
    pub fn unclaimed(&self) -> u64 {
        self.room().saturating_sub(self.balance(Purpose::Wanted))
    }

    /// What one queue of requests may hold now.
    pub fn share(&self) -> usize {
        (self.room() / 4).max(SHARE_BYTES_MIN) as usize
    }

    /// The same for what can wait or be read again, and so gives way to large work.
    pub fn spare_share(&self) -> usize {
        (self.unclaimed() / 4).max(SHARE_BYTES_MIN) as usize
    }

    /// What the page caches' segments may take now. Nothing that a cache does changes this.
    pub fn cache_bytes_max(&self) -> u64 {
        let (limit, heap) = (
            self.limit(),
            self.heap_allocated() + self.overhead.load(Relaxed),
        );
        let claimed = self.balance(Purpose::Reserved) + self.balance(Purpose::Wanted);
        let spare = self.usable().saturating_sub(heap + claimed + limit / 8);
        let usual = (self.total() / 4 * 3).saturating_sub(heap + self.others());
        let least = (limit / 8).min(PAGE_CACHE_BYTES_MIN as u64);
        spare
            .min(usual.max(least))
            .min(self.cache_max.load(Relaxed))
    }

    #[inline]
    pub fn pressure(&self) -> Pressure {
        let (free, least) = (self.free(), (self.limit() / 16).max(1));
        if free >= least + self.balance(Purpose::Wanted) {
            Pressure::Ample
        } else if free >= least {
            Pressure::Scarce
        } else if self.used() <= self.usable().midpoint(self.limit()) {
            Pressure::Short
        } else {
            Pressure::Overdrawn
        }
    }

    /// Whether `bytes` can be allocated now, and leave some for smaller work.
    pub fn fits(&self, bytes: u64) -> bool {
        bytes <= NEGLIGIBLE_BYTES || bytes.saturating_add(self.margin(bytes)) <= self.free()
    }

    /// The same, once the cache has given way.
    pub fn could_fit(&self, bytes: u64) -> bool {
        bytes.saturating_add(self.margin(bytes)) <= self.room()
    }

    fn margin(&self, bytes: u64) -> u64 {
        bytes.saturating_mul(4).min(self.limit() / 16)
    }

    /// Reserves `bytes` if they fit.
    pub fn try_reserve(self: &Arc<Self>, bytes: u64) -> Option<Charge> {
        // It looks again afterwards, since another core may do the same.
        let reserved = self
            .fits(bytes)
            .then(|| self.charge(Purpose::Reserved, bytes));
        reserved.filter(|_| bytes <= NEGLIGIBLE_BYTES || self.margin(bytes) <= self.free())
    }

    pub fn charge(self: &Arc<Self>, purpose: Purpose, bytes: u64) -> Charge {
        let charge = Charge {
            ledger: self.clone(),
            purpose,
            bytes: 0.into(),
        };
        charge.set(bytes);
        charge
    }

    /// Checks the count against what the process really holds.
    pub fn measure(&self) {
        if let Some(heap) = &self.heap {
            // Another core may free a segment meanwhile, which must not count as the heap's.
            let before = self.allocated();
            let resident = heap.resident();
            self.measured_at.store(heap.allocated(), Relaxed);
            let overhead = resident.saturating_sub(before.max(self.allocated()));
            self.overhead.store(overhead, Relaxed);
        }
    }

    /// The same, if the heap has changed by a few percent since, or if that was long ago: one
    /// thread may take new pages while another keeps what it has freed.
    pub fn measure_if_stale(&self, now_ns: u64) {
        let before = self.measured_at.load(Relaxed);
        if self.heap_allocated().abs_diff(before) > (before / 16).max(SHARE_BYTES_MIN)
            || now_ns >= self.stale_at_ns.load(Relaxed)
        {
            self.stale_at_ns
                .store(now_ns + MEASURE_INTERVAL_NS, Relaxed);
            self.measure();
        }
    }

    /// Gives the kernel what this thread has freed.
    pub fn release(&self) {
        self.heap.iter().for_each(|heap| heap.release());
        self.measure();
    }

    /// Counts a request that has found no memory, and returns its `error`.
    pub fn refuse<T>(&self, error: T) -> T {
        self.refusals.fetch_add(1, Relaxed);
        error
    }

    /// Records that work has waited for `bytes` in vain.
    pub(crate) fn note_missed(&self, bytes: u64, now_ns: u64) {
        self.missed.0.store(bytes, Relaxed);
        self.missed.1.store(now_ns + MISSED_NS, Relaxed);
    }

    /// Whether a wait for about as many `bytes` has only just failed, and this one would too.
    pub(crate) fn has_just_missed(&self, bytes: u64, now_ns: u64) -> bool {
        now_ns < self.missed.1.load(Relaxed)
            && bytes >= self.missed.0.load(Relaxed) / 2
            && !self.could_fit(bytes)
    }

    pub fn refusals(&self) -> u64 {
        self.refusals.load(Relaxed)
    }
}

/// One shard's equal part of what the ledger has left.
#[derive(Clone, Debug)]
pub struct ShardShare {
    pub ledger: Arc<Ledger>,
    shards: u64,
}

impl ShardShare {
    pub fn new(ledger: Arc<Ledger>, shards: u16) -> Self {
        assert!(shards > 0, "a member has a shard");
        let shards = shards.into();
        Self { ledger, shards }
    }

    pub fn unlimited() -> Self {
        Self::new(Arc::default(), 1)
    }

    /// What one of its queues may hold now.
    pub fn queue_bytes(&self) -> u64 {
        self.ledger.spare_share() as u64 / self.shards
    }

    /// What a queue may hold now that a flood keeps full. The cache pays for each of its bytes, so
    /// it gets less, though no less than the `needed` bytes if a queue may have those.
    pub fn backlog_bytes(&self, needed: u64) -> u64 {
        let most = self.queue_bytes();
        needed.clamp(most / 4, most)
    }

    /// What the segments of its page cache may take now.
    pub fn cache_bytes(&self) -> u64 {
        self.ledger.cache_bytes_max() / self.shards
    }
}

/// Bytes on one account of the ledger, until it is dropped.
#[derive(Debug)]
pub struct Charge {
    ledger: Arc<Ledger>,
    purpose: Purpose,
    bytes: AtomicU64,
}

impl Charge {
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    pub fn set(&self, bytes: u64) {
        let before = self.bytes.swap(bytes, Relaxed);
        self.account()
            .fetch_add(bytes.wrapping_sub(before), Relaxed);
    }

    /// Gives back up to `bytes` of a reservation, which the allocator counts by now.
    pub fn spend(&self, bytes: u64) {
        let before = (self.bytes).update(Relaxed, Relaxed, |left| left.saturating_sub(bytes));
        self.account().fetch_sub(before.min(bytes), Relaxed);
    }

    fn account(&self) -> &AtomicU64 {
        &self.ledger.accounts[self.purpose as usize]
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
pub(crate) mod tests;
