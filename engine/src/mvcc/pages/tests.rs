//! Tests of sealing and reading on the memory disk, and helpers for the other page tests.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::env::memory::MemoryDisk;
use crate::limits::PAGE_BYTES;

mod faults;
mod files;
mod garbage;
mod loads;
mod scans;

const FIRST: &str = "pages/0/0000000000.pages";

fn disk() -> MemoryDisk {
    let disk = MemoryDisk::new(7);
    disk.set_immediate(true);
    disk.run(disk.make_dir("pages/0")).unwrap().unwrap();
    disk.run(disk.sync_dir("pages")).unwrap().unwrap();
    disk.run(disk.sync_dir("")).unwrap().unwrap();
    disk
}

fn options() -> PageOptions {
    PageOptions::new(ShardId(0), Identity::new(0xc1, 0xe2))
}

fn open(disk: &MemoryDisk) -> Pages {
    disk.run(Pages::open(disk.shared(), options(), 0, &[]))
        .unwrap()
        .unwrap()
}

/// Simulates a restart from a checkpoint of the current state of `pages`.
fn reopen(disk: &MemoryDisk, pages: &Pages) -> Pages {
    try_reopen(disk, pages).unwrap()
}

fn try_reopen(disk: &MemoryDisk, pages: &Pages) -> Result<Pages, PageError> {
    disk.run(Pages::open(
        disk.shared(),
        options(),
        pages.next_file(),
        &pages.files(),
    ))
    .unwrap()
}

fn record(main: i64, len: usize) -> SealRecord {
    let mut value = vec![main as u8; len];
    for (at, byte) in value.iter_mut().enumerate().step_by(509) {
        *byte = at as u8;
    }
    SealRecord {
        key: format!("key-{main:06}").into_bytes().into(),
        revision: Revision::new(main, main % 3),
        create_revision: main - 1,
        version: 2,
        lease: main % 2,
        value: value.into(),
    }
}

fn seal(disk: &MemoryDisk, pages: &Pages, records: &[SealRecord]) -> Vec<PageSlot> {
    disk.run(pages.seal(records.to_vec())).unwrap().unwrap()
}

/// Loads each slot and compares it with its record.
fn expect(disk: &MemoryDisk, pages: &Pages, records: &[SealRecord], slots: &[PageSlot]) {
    assert_eq!(records.len(), slots.len());
    for (record, slot) in records.iter().zip(slots) {
        let pinned = disk.run(pages.load(slot.page)).unwrap().unwrap();
        assert_eq!(pages.peek(slot, Access::Get).unwrap(), record.value);
        assert_eq!(&pages.peek_record(slot).unwrap(), record);
        drop(pinned);
    }
}

#[test]
fn sealed_records_are_cached_and_survive_crash() {
    let disk = disk();
    let pages = open(&disk);
    let records: Vec<_> = (2..900)
        .map(|main| record(main, (main % 700) as usize))
        .collect();
    let slots = seal(&disk, &pages, &records);
    for (record, slot) in records.iter().zip(&slots) {
        assert_eq!(
            pages.peek(slot, Access::Get).unwrap(),
            record.value,
            "just sealed"
        );
    }
    disk.crash();
    let again = reopen(&disk, &pages);
    assert!(again.peek(&slots[0], Access::Get).is_none());
    expect(&disk, &again, &records, &slots);
}

#[test]
fn value_outlives_page_eviction() {
    let disk = disk();
    let small = PageOptions {
        cache_bytes: PAGE_BYTES,
        ..options()
    };
    let pages = disk
        .run(Pages::open(disk.shared(), small, 0, &[]))
        .unwrap()
        .unwrap();
    let records: Vec<_> = (2..200).map(|main| record(main, 3000)).collect();
    let slots = seal(&disk, &pages, &records);
    let held = pages.peek(slots.last().unwrap(), Access::Get).unwrap();
    expect(&disk, &pages, &records, &slots);
    assert!(
        pages.peek(&slots[0], Access::Get).is_none(),
        "the cache holds few pages"
    );
    assert_eq!(held, records.last().unwrap().value);
    assert!(pages.stats().cached_bytes <= PAGE_BYTES);
}

#[test]
fn load_all_pins_pages_until_dropped() {
    let disk = disk();
    let none = PageOptions {
        cache_bytes: 0,
        ..options()
    };
    let pages = disk
        .run(Pages::open(disk.shared(), none, 0, &[]))
        .unwrap()
        .unwrap();
    let records: Vec<_> = (2..200).map(|main| record(main, 3000)).collect();
    let slots = seal(&disk, &pages, &records);
    let wanted: Vec<_> = slots.iter().map(|slot| slot.page).collect();
    let pinned = disk.run(pages.load_all(&wanted)).unwrap().unwrap();
    for (record, slot) in records.iter().zip(&slots) {
        assert_eq!(pages.peek(slot, Access::Get).unwrap(), record.value);
    }
    drop(pinned);
    assert_eq!(pages.stats().cached_bytes, 0);
}

#[test]
fn large_and_empty_values_round_trip() {
    let disk = disk();
    let pages = open(&disk);
    let lengths = [
        0,
        1,
        PAGE_BYTES - 200,
        PAGE_BYTES,
        PAGE_BYTES + 1,
        3_000_000,
        5,
        0,
    ];
    let records: Vec<_> = lengths
        .iter()
        .zip(2..)
        .map(|(len, main)| record(main, *len))
        .collect();
    let slots = seal(&disk, &pages, &records);
    disk.crash();
    let again = reopen(&disk, &pages);
    expect(&disk, &again, &records, &slots);
}

#[test]
fn concurrent_seals_do_not_interleave() {
    let disk = disk();
    let pages = open(&disk);
    disk.set_immediate(false);
    let (a, b): (Vec<_>, Vec<_>) = (
        (2..400).map(|main| record(main, 3000)).collect(),
        (400..700).map(|main| record(main, 5000)).collect(),
    );
    let both = futures::future::join(pages.seal(a.clone()), pages.seal(b.clone()));
    let (a_slots, b_slots) = disk.run(both).unwrap();
    let (a_slots, b_slots) = (a_slots.unwrap(), b_slots.unwrap());
    disk.crash();
    let again = reopen(&disk, &pages);
    expect(&disk, &again, &a, &a_slots);
    expect(&disk, &again, &b, &b_slots);
}

#[test]
fn seal_accepts_non_monotonic_revisions() {
    let disk = disk();
    let pages = open(&disk);
    // As in a rewrite, revisions drop from one source page to the next.
    let mut records: Vec<_> = (10..20).map(|main| record(main, 100)).collect();
    records.extend((2..8).map(|main| record(main, 100)));
    let slots = seal(&disk, &pages, &records);
    let again = reopen(&disk, &pages);
    expect(&disk, &again, &records, &slots);
}

trait AwaitNow: Future + Sized {
    fn await_now(self, disk: &MemoryDisk) -> Self::Output {
        disk.run(self).unwrap()
    }
}

impl<F: Future> AwaitNow for F {}

#[test]
fn a_large_page_is_written_in_bounded_writes() {
    let disk = disk();
    let pages = open(&disk);
    let before = disk.operations();
    seal(&disk, &pages, &[record(2, 4 << 20)]);
    // One create, four 1 MiB writes plus the remainder, a file sync and a directory sync.
    assert_eq!(disk.operations() - before, 1 + 5 + 2);
    let before = disk.operations();
    seal(&disk, &pages, &[record(3, 10)]);
    assert_eq!(disk.operations() - before, 2, "one write and one sync");
    let file = disk
        .run(disk.open(FIRST, crate::env::OpenMode::READ))
        .unwrap()
        .unwrap();
    let len = disk.run(file.len()).unwrap().unwrap();
    assert_eq!(len, pages.stats().allocated_bytes);
}
