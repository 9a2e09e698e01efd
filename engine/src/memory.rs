//! The member's one ledger of memory. The allocator counts every byte, whoever holds it, and what
//! the kernel reports beyond that counts as overhead. All limits derive from what is left:
//!
//! 1. The page cache gets what keeps all allocations within two thirds of the limit, and leaves an
//!    eighth of it free. So it gives way first, and sets off no alert at 80% of the limit.
//! 2. A queue may hold a fraction of what is left, as in a switch with shared buffers. Its own
//!    bytes lower that, so any number of queues together never take it all.
//! 3. Large work reserves its bytes. It waits for them, and is then refused
//!    (`node/resources/memory_pressure.rs`).

mod padded;

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

pub(crate) use self::padded::Padded;

/// Stands for no limit, and leaves room for sums.
const UNLIMITED: u64 = 1 << 56;
/// For the program's code and the kernel's buffers, beside a sixteenth of the limit.
const HEADROOM_BYTES: u64 = 12 << 20;
/// With a lower limit, what is freed goes back to the kernel promptly.
pub const LITTLE_BYTES: u64 = 1 << 30;
/// A queue may always hold this much.
const SHARE_BYTES_MIN: u64 = 2 << 20;
/// A response up to this size takes no more than its call does.
const NEGLIGIBLE_BYTES: u64 = 16 << 10;

/// With little memory, a busy member measures it this often.
const MEASURE_INTERVAL_NS: u64 = 10_000_000;

/// The process's memory.
pub trait Heap: Debug + Send + Sync {
    /// Bytes that are allocated and not freed. Cheap enough for every request.
    fn allocated(&self) -> u64;
    /// Bytes that the kernel has given the process, without mapped files.
    fn resident(&self) -> u64;
    /// Gives the kernel what this thread has freed.
    fn release(&self);
}

/// One per node. Requests only read it.
#[derive(Debug)]
#[repr(align(128))]
pub struct Ledger {
    heap: Option<Box<dyn Heap>>,
    limit: AtomicU64,
    cache_max: AtomicU64,
    /// Resident but not allocated, when that was last measured.
    overhead: AtomicU64,
    /// What was allocated then.
    measured_at: AtomicU64,
    /// When its age calls for the next measurement.
    stale_at_ns: AtomicU64,
    /// By [`Purpose`].
    accounts: [AtomicU64; 4],
    refusals: AtomicU64,
}

/// What the allocator cannot tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Allocated, but can be evicted.
    Cache,
    /// About to be allocated.
    Reserved,
    /// What large work waits for.
    Wanted,
    /// Allocated for unread responses, as far as they lie within their connections' allowances.
    Allowances,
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
            limit: UNLIMITED.into(),
            cache_max: UNLIMITED.into(),
            overhead: 0.into(),
            measured_at: 0.into(),
            stale_at_ns: 0.into(),
            accounts: Default::default(),
            refusals: 0.into(),
        }
    }

    /// Sets the memory of the process, and the most that the page caches may take of it.
    pub fn set_limit(&self, bytes: u64, cache_max: u64) {
        self.limit.store(bytes.min(UNLIMITED), Relaxed);
        self.cache_max.store(cache_max, Relaxed);
    }

    pub fn limit(&self) -> u64 {
        self.limit.load(Relaxed)
    }

    /// The part of the limit that the ledger hands out.
    pub fn usable(&self) -> u64 {
        (self.limit() / 16 * 15).saturating_sub(HEADROOM_BYTES.min(self.limit() / 4))
    }

    pub fn allocated(&self) -> u64 {
        self.heap.as_ref().map_or(0, |heap| heap.allocated())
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

    /// What the page caches may hold now.
    pub fn cache_bytes_max(&self) -> u64 {
        let spare = self.unclaimed().saturating_sub(self.limit() / 8);
        // Evicting turns allocations into overhead for a while, so the usual bound leaves that out.
        let usual =
            (self.limit() / 3 * 2 + self.balance(Purpose::Cache)).saturating_sub(self.allocated());
        spare.min(usual).min(self.cache_max.load(Relaxed))
    }

    /// Whether caches and freed memory should be given back at once.
    pub fn is_scarce(&self) -> bool {
        self.free() < self.limit() / 16 + self.balance(Purpose::Wanted)
    }

    /// Whether half of the headroom is gone too.
    pub fn is_overdrawn(&self) -> bool {
        self.used() > self.usable().midpoint(self.limit())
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
            let allocated = heap.allocated();
            self.measured_at.store(allocated, Relaxed);
            self.overhead
                .store(heap.resident().saturating_sub(allocated), Relaxed);
        }
    }

    /// The same, if the count has changed by a few percent since. With little memory, also
    /// if that was long ago: one thread may take new pages while another keeps what it has freed.
    pub fn measure_if_stale(&self, now_ns: impl Fn() -> u64) {
        let (before, is_little) = (self.measured_at.load(Relaxed), self.limit() < LITTLE_BYTES);
        if self.allocated().abs_diff(before) > (before / 16).max(SHARE_BYTES_MIN)
            || is_little && now_ns() >= self.stale_at_ns.load(Relaxed)
        {
            self.stale_at_ns
                .store(now_ns() + MEASURE_INTERVAL_NS, Relaxed);
            let overhead = self.overhead.load(Relaxed);
            self.measure();
            // Much has been freed, which would otherwise crowd out the cache until the next poll.
            if is_little && self.overhead.load(Relaxed) > overhead + self.used() / 16 {
                self.release();
            }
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

    /// What its page cache may hold now.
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
