//! Tests of corruption, a full disk, I/O errors and cancelled seals.

use std::pin::pin;
use std::task::{Context, Waker};

use super::*;
use crate::env::memory::OpKind;
use crate::error::Class;
use crate::format::fault::Fault;

#[test]
fn missing_or_truncated_file_fails_open() {
    let disk = disk();
    let pages = open(&disk);
    seal(&disk, &pages, &[record(2, 10)]);
    let mut files = pages.files();
    files[0].blocks = 2;
    let found = disk
        .run(Pages::open(disk.shared(), options(), 1, &files))
        .unwrap()
        .err();
    let Some(PageError::Fault(Fault::Corrupt { path, offset, .. })) = found else {
        panic!()
    };
    assert_eq!((path.as_str(), offset), (FIRST, 4096));
    disk.run(disk.remove(FIRST)).unwrap().unwrap();
    let found = try_reopen(&disk, &pages).err().unwrap();
    assert_eq!(
        found.to_string(),
        format!("{FIRST}: damaged at offset 0: the file is missing")
    );
    assert_eq!(found.class(), Class::Fatal);
}

#[test]
fn bit_flip_is_detected_on_load() {
    let disk = disk();
    let pages = open(&disk);
    let records: Vec<_> = (2..50).map(|main| record(main, 3000)).collect();
    let slots = seal(&disk, &pages, &records);
    let bytes = pages.stats().allocated_bytes;
    let bits = (0..bytes).step_by(397);
    for (at, bit) in bits.zip((0..8).cycle()) {
        assert!(disk.flip_bit(FIRST, at, bit));
        let again = reopen(&disk, &pages);
        let hit = slots
            .iter()
            .rfind(|s| u64::from(s.page.block) * 4096 <= at)
            .unwrap()
            .page;
        for slot in &slots {
            let loaded = disk.run(again.load(slot.page)).unwrap();
            if slot.page != hit {
                assert!(loaded.is_ok());
                continue;
            }
            let Err(PageError::Fault(Fault::Corrupt { path, offset, .. })) = loaded else {
                panic!("bit {bit} of byte {at}");
            };
            assert_eq!(
                (path.as_str(), offset),
                (FIRST, u64::from(hit.block) * 4096)
            );
        }
        assert!(disk.flip_bit(FIRST, at, bit));
    }
}

#[test]
fn a_bad_sector_fails_only_its_page() {
    let disk = disk();
    let pages = open(&disk);
    let slots = [2, 3, 4].map(|main| seal(&disk, &pages, &[record(main, 10)])[0]);
    assert!(disk.make_unreadable(FIRST, 4096));
    let pages = reopen(&disk, &pages);
    let loaded = slots.map(|slot| disk.run(pages.load(slot.page)).unwrap().is_ok());
    assert_eq!(loaded, [true, false, true]);
    assert_eq!(pages.damage().pages(), [slots[1].page].into());
}

#[test]
fn a_file_that_cannot_be_opened_is_damage() {
    let disk = disk();
    let pages = open(&disk);
    let page = seal(&disk, &pages, &[record(2, 10)])[0].page;
    let pages = reopen(&disk, &pages);
    disk.fail_next(FIRST, OpKind::Open);
    let failed = disk.run(pages.records(0, 0)).unwrap().unwrap_err();
    assert!(matches!(failed, PageError::Fault(Fault::Corrupt { .. })));
    assert_eq!(pages.damage().pages(), [page].into());
}

#[test]
fn sealing_resumes_after_full_disk() {
    let disk = disk();
    let pages = open(&disk);
    let first: Vec<_> = (2..20).map(|main| record(main, 500)).collect();
    let first_slots = seal(&disk, &pages, &first);
    let more: Vec<_> = (20..900).map(|main| record(main, 4000)).collect();
    for free in [0, 5000, 100_000, 1_500_000, 0] {
        disk.set_free_bytes(free);
        let error = disk.run(pages.seal(more.clone())).unwrap().unwrap_err();
        assert_eq!(error.class(), Class::Retry, "{error}");
        expect(&disk, &pages, &first, &first_slots);
    }
    assert_eq!(
        disk.run(disk.list("pages/0")).unwrap().unwrap().len(),
        1,
        "nothing is left over"
    );
    disk.set_free_bytes(1 << 30);
    let more_slots = seal(&disk, &pages, &more);
    disk.crash();
    let again = reopen(&disk, &pages);
    expect(&disk, &again, &first, &first_slots);
    expect(&disk, &again, &more, &more_slots);
}

#[test]
fn failed_write_or_sync_is_fatal() {
    for kind in [OpKind::Write, OpKind::Sync, OpKind::SyncDir, OpKind::Open] {
        let disk = disk();
        let pages = open(&disk);
        disk.fail_next("pages/0", kind);
        let error = disk
            .run(pages.seal(vec![record(2, 10)]))
            .unwrap()
            .unwrap_err();
        assert_eq!(error.class(), Class::Fatal, "{kind:?}");
        let again = disk
            .run(pages.seal(vec![record(2, 10)]))
            .unwrap()
            .unwrap_err();
        assert_eq!(again, error);
        assert!(pages.files().is_empty());
    }
}

#[test]
fn cancelled_seal_blocks_are_not_reused() {
    let disk = disk();
    let pages = open(&disk);
    let first = seal(&disk, &pages, &[record(2, 10)]);
    disk.set_immediate(false);
    {
        let records = (3..600).map(|main| record(main, 4000)).collect();
        let mut seal = pin!(pages.seal(records));
        let mut context = Context::from_waker(Waker::noop());
        assert!(seal.as_mut().poll(&mut context).is_pending());
        assert!(disk.step());
        assert!(seal.as_mut().poll(&mut context).is_pending());
    }
    let second = seal(&disk, &pages, &[record(3, 10)]);
    assert_ne!(
        second[0].page.file, first[0].page.file,
        "a write may still land there"
    );
    while disk.step() {}
    disk.crash();
    let again = reopen(&disk, &pages);
    expect(
        &disk,
        &again,
        &[record(2, 10), record(3, 10)],
        &[first[0], second[0]],
    );
}

#[test]
fn rewrite_salvages_pages_around_damage() {
    let disk = disk();
    let pages = open(&disk);
    let records: Vec<_> = (2..5).map(|main| record(main, PAGE_BYTES)).collect();
    let slots = seal(&disk, &pages, &records);
    pages.rotate().await_now(&disk);
    let blocks: Vec<u32> = slots.iter().map(|slot| slot.page.block).collect();
    assert!(disk.flip_bit(FIRST, u64::from(blocks[1]) * 4096 + 3, 1));
    let pages = reopen(&disk, &pages);
    pages.rotate().await_now(&disk);
    let first = disk.run(pages.records(0, blocks[0])).unwrap().unwrap();
    assert_eq!(first.next, Some(blocks[1]));
    let damaged = disk.run(pages.records(0, blocks[1])).unwrap().unwrap_err();
    assert!(matches!(damaged, PageError::Fault(Fault::Corrupt { .. })));
    let behind = disk.run(pages.next_valid_page(0, blocks[1])).unwrap();
    assert_eq!(behind, Some(blocks[2]));
    let none = disk.run(pages.next_valid_page(0, blocks[2])).unwrap();
    assert_eq!(none, None);
    // The two intact pages were rewritten. The file is skipped until the corrupt one is garbage
    // too.
    pages.dead(&slots[0]);
    pages.dead(&slots[2]);
    assert!(pages.keep_damaged(0));
    assert_eq!(pages.garbage(true), None);
    pages.dead(&slots[1]);
    assert_eq!(pages.garbage(false).map(|work| work.live), Some(0));
}
