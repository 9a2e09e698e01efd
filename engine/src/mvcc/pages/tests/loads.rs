//! Tests of concurrent loads and of invalid slots.

use std::task::{Context, Waker};

use super::*;
use crate::error::Class;

/// Runs `load` against a cold cache and counts the disk operations that it leaves pending.
fn reads_of(load: impl Fn(&Pages, PageId, &MemoryDisk)) -> u64 {
    let disk = disk();
    let pages = open(&disk);
    let slot = seal(&disk, &pages, &[record(2, 10)])[0];
    let again = reopen(&disk, &pages);
    disk.set_immediate(false);
    load(&again, slot.page, &disk);
    let mut steps = 0;
    while disk.step() {
        steps += 1;
    }
    steps
}

#[test]
fn concurrent_loads_share_one_read() {
    let steps = |count: usize| {
        reads_of(|pages, page, disk| {
            let mut context = Context::from_waker(Waker::noop());
            let mut loads: Vec<_> = (0..count).map(|_| Box::pin(pages.load(page))).collect();
            // The first step opens the file. All loads then wait for the same read.
            for load in &mut loads {
                assert!(load.as_mut().poll(&mut context).is_pending());
            }
            assert!(disk.step());
            for load in &mut loads {
                assert!(load.as_mut().poll(&mut context).is_pending());
            }
        })
    };
    assert_eq!(steps(1), 1);
    assert_eq!(steps(20), 1);
}

#[test]
fn cancelled_load_does_not_block_others() {
    let disk = disk();
    let pages = open(&disk);
    let slot = seal(&disk, &pages, &[record(2, 10)])[0];
    let again = reopen(&disk, &pages);
    disk.set_immediate(false);
    let mut context = Context::from_waker(Waker::noop());
    let mut first = Box::pin(again.load(slot.page));
    let mut second = Box::pin(again.load(slot.page));
    assert!(first.as_mut().poll(&mut context).is_pending());
    assert!(second.as_mut().poll(&mut context).is_pending());
    drop(first);
    let pinned = disk.run(second).unwrap().unwrap();
    assert_eq!(again.peek(&slot, Access::Get).unwrap(), record(2, 10).value);
    drop(pinned);
    // If all waiters cancel, the next load starts a new read.
    let third = reopen(&disk, &pages);
    let mut load = Box::pin(third.load(slot.page));
    assert!(load.as_mut().poll(&mut context).is_pending());
    drop(load);
    disk.run(third.load(slot.page)).unwrap().unwrap();
}

#[test]
fn invalid_page_slot_is_an_error() {
    let disk = disk();
    let pages = open(&disk);
    let slot = seal(&disk, &pages, &[record(2, 10)])[0];
    let behind = PageId {
        block: 1,
        ..slot.page
    };
    let error = disk.run(pages.load(behind)).unwrap().err().unwrap();
    assert_eq!(error.class(), Class::Fatal);
    assert!(
        pages
            .peek(&PageSlot { len: 11, ..slot }, Access::Get)
            .is_none()
    );
    let error = disk.run(pages.load(slot.page)).unwrap().err().unwrap();
    assert!(
        error
            .to_string()
            .contains("no value of 11 bytes in record 0"),
        "{error}"
    );
}

#[test]
fn cached_image_is_the_file_or_nothing() {
    let disk = disk();
    let pages = open(&disk);
    let records = Vec::from_iter((1..40).map(|main| record(main, 1500 * main as usize)));
    let slots = seal(&disk, &pages, &records);
    let read = async {
        let file = disk.open(FIRST, crate::env::OpenMode::READ).await?;
        file.read(0, pages.stats().allocated_bytes as usize).await
    };
    let file = disk.run(read).unwrap().unwrap();
    for len in [1000, BLOCK_BYTES, 256 << 10] {
        for (from, part) in (0..).step_by(len).zip(file.chunks(len)) {
            assert!(cached_image(&pages, 0, from..from + len as u64).concat() == part);
        }
    }
    assert!(cached_image(&pages, 0, file.len() as u64..u64::MAX).is_empty());
    assert!(cached_image(&pages, 1, 0..u64::MAX).is_empty());
    let evicted = std::iter::once(slots[20].page);
    pages.inner.cache.borrow_mut().remove(evicted);
    assert!(cached_image(&pages, 0, 0..u64::MAX).is_empty());
}
