//! What a pass in the order of revisions takes of the member's memory.

use std::sync::atomic::Ordering::Relaxed;

use super::*;
use crate::limits::PAGE_RUN_BYTES;
use crate::memory::Purpose;
use crate::memory::tests::{MIB, small};

/// Reads a run of 4 MiB, in a member of 256 MiB whose other shards have `cached_bytes`. Returns the
/// most bytes that were read ahead of the values, and the bytes that were reserved at first.
fn scan_beside(cached_bytes: u64, current_bytes: u64) -> (u64, u64) {
    let ((ledger, allocated), disk) = (small(), disk());
    let options = PageOptions {
        cache_bytes: 64 << 10,
        memory: ShardShare::new(ledger.clone(), 1),
        ..options()
    };
    let pages = disk.run(Pages::open(disk.shared(), options, 0, &[]));
    let pages = pages.unwrap().unwrap();
    let mut records = Vec::from_iter((0..1000).map(|n| record(2 + n * 919 % 1000, 4000)));
    let slots = disk.run(pages.seal_run(&mut records)).unwrap().unwrap();
    let by_revision = records.iter().map(|it| it.revision).zip(slots);
    let slots = Vec::from_iter(BTreeMap::from_iter(by_revision).into_values());
    let _cached = ledger.charge(Purpose::Cache, cached_bytes);
    allocated.store(cached_bytes, Relaxed);
    disk.take_transfers();
    let (mut scan, mut read, mut ahead, mut reserved) = (Scan::default(), 0, 0, None);
    for (done, slot) in slots.iter().enumerate() {
        let loaded = disk.run(scan.load_by_revision(&pages, &[*slot], current_bytes));
        loaded.unwrap().unwrap();
        assert_eq!(scan.peek(slot).unwrap().len(), 4000);
        let transfers = disk.take_transfers();
        read += transfers
            .iter()
            .map(|it| it.bytes.end - it.bytes.start)
            .sum::<u64>();
        // A value's own page has up to four blocks.
        ahead = read
            .saturating_sub((done * 4 * BLOCK_BYTES) as u64)
            .max(ahead);
        // The first values may be cached.
        reserved = reserved.or(Some(ledger.balance(Purpose::Reserved)).filter(|it| *it > 0));
    }
    drop(scan);
    assert_eq!(ledger.balance(Purpose::Reserved), 0);
    (ahead, reserved.unwrap_or(0))
}

#[test]
fn scan_reserves_what_it_reads_ahead() {
    let (ahead, reserved) = scan_beside(0, 4 * MIB);
    assert!(
        ahead > 2 * MIB && reserved >= ahead,
        "{reserved} for {ahead}"
    );
}

#[test]
fn scan_leaves_a_cache_the_memory_for_its_current_values() {
    let (_, reserved) = scan_beside(0, 60 << 10);
    assert!(
        (1..=2 * PAGE_RUN_BYTES as u64).contains(&reserved),
        "{reserved} bytes"
    );
}

#[test]
fn scan_reads_nothing_ahead_into_memory_that_a_cache_still_has() {
    let (ahead, _) = scan_beside(220 * MIB, 4 * MIB);
    assert!(ahead < PAGE_RUN_BYTES as u64, "{ahead} bytes");
}
