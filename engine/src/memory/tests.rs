//! Tests of the order in which memory is given up.

use super::*;

pub const MIB: u64 = 1 << 20;

/// A heap that holds 8 MiB more than is allocated.
impl Heap for Arc<AtomicU64> {
    fn allocated(&self) -> u64 {
        self.load(Relaxed)
    }

    fn resident(&self) -> u64 {
        self.allocated() + 8 * MIB
    }

    fn release(&self) {}
}

/// A ledger of 256 MiB, and its allocated bytes.
pub fn small() -> (Arc<Ledger>, Arc<AtomicU64>) {
    let allocated = Arc::<AtomicU64>::default();
    let ledger = Ledger::new(Some(Box::new(allocated.clone())));
    ledger.set_limit(256 * MIB, 64 * MIB);
    ledger.measure();
    (ledger.into(), allocated)
}

/// What a cache of `bytes` has on the ledger.
fn cache(ledger: &Arc<Ledger>, bytes: u64) -> [Charge; 2] {
    [Purpose::Segments, Purpose::Cache].map(|it| ledger.charge(it, bytes))
}

#[test]
fn cache_gives_way_to_large_work() {
    let (ledger, allocated) = small();
    let full = cache(&ledger, 64 * MIB);
    allocated.store(30 * MIB, Relaxed);
    assert_eq!(ledger.used(), 102 * MIB);
    assert_eq!(ledger.cache_bytes_max(), 64 * MIB);
    assert!(ledger.try_reserve(130 * MIB).is_none());
    let _wanted = ledger.charge(Purpose::Wanted, 130 * MIB);
    assert_eq!(ledger.pressure(), Pressure::Scarce);
    drop(full);
    let _shrunk = cache(&ledger, ledger.cache_bytes_max());
    assert!(ledger.try_reserve(130 * MIB).is_some());
}

#[test]
fn pressure_rises_with_what_is_allocated() {
    let (ledger, allocated) = small();
    let levels = (0..=ledger.limit() / MIB).map(|mib| {
        allocated.store(mib * MIB, Relaxed);
        ledger.pressure()
    });
    let mut levels = Vec::from_iter(levels);
    levels.dedup();
    let expected = [Pressure::Ample, Pressure::Short, Pressure::Overdrawn];
    assert_eq!(levels, expected);
    ledger.set_others(ledger.total());
    assert_eq!(ledger.pressure(), Pressure::Overdrawn);
}

#[test]
fn cache_gives_way_to_other_processes() {
    let (ledger, allocated) = small();
    ledger.set_limit(1024 * MIB, u64::MAX);
    allocated.store(92 * MIB, Relaxed);
    for (others, cache) in [(0, 668), (300, 368), (700, 40), (1024, 0)] {
        ledger.set_others(others * MIB);
        assert_eq!(ledger.cache_bytes_max() / MIB, cache, "beside {others} MiB");
    }
    assert!(!ledger.fits(MIB));
}

#[test]
fn reserved_bytes_count_once() {
    let (ledger, allocated) = small();
    let reserved = ledger.try_reserve(150 * MIB).expect("it fits");
    assert!(ledger.try_reserve(150 * MIB).is_none() && !ledger.fits(u64::MAX));
    let free = ledger.free();
    allocated.store(100 * MIB, Relaxed);
    reserved.spend(100 * MIB);
    assert_eq!(ledger.free(), free);
    reserved.spend(100 * MIB);
    drop(reserved);
    assert_eq!(ledger.balance(Purpose::Reserved), 0);
}

#[test]
fn many_full_queues_leave_room() {
    let (ledger, allocated) = small();
    let mut queues = [0; 64];
    for turn in 0..64_000 {
        if queues[turn % 64] < ledger.share() {
            queues[turn % 64] += 1 << 16;
            allocated.fetch_add(1 << 16, Relaxed);
        }
    }
    assert!(ledger.fits(MIB) && queues[0] > 3 << 20);
}

/// Its count stays the same, whatever is resident.
#[derive(Debug)]
struct Fragmented(Arc<AtomicU64>);

impl Heap for Fragmented {
    fn allocated(&self) -> u64 {
        50 * MIB
    }

    fn resident(&self) -> u64 {
        self.0.load(Relaxed)
    }

    fn release(&self) {}
}

#[test]
fn memory_is_measured_although_the_count_stands_still() {
    let resident = Arc::<AtomicU64>::default();
    let ledger = Ledger::new(Some(Box::new(Fragmented(resident.clone()))));
    ledger.set_limit(256 * MIB, 0);
    for (now_ms, mib, counted) in [(0, 60, 60), (9, 90, 60), (10, 90, 90), (20, 55, 55)] {
        resident.store(mib * MIB, Relaxed);
        ledger.measure_if_stale(now_ms * 1_000_000);
        assert_eq!(ledger.used(), counted * MIB);
    }
}
