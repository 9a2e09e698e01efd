//! Tests of page file size limits, numbering, restarts and the handle cache.

use super::*;
use crate::limits::PAGE_FILE_BYTES;

#[test]
fn files_rotate_at_size_limit() {
    let disk = disk();
    let pages = open(&disk);
    let per_seal = 7;
    let mut all = Vec::new();
    for seal_number in 0..12 {
        let mains = (seal_number * per_seal + 2)..((seal_number + 1) * per_seal + 2);
        let records: Vec<_> = mains.map(|main| record(main, 1 << 20)).collect();
        all.extend(seal(&disk, &pages, &records));
    }
    let files = pages.files();
    assert_eq!(files.len(), 2);
    assert!(u64::from(files[0].blocks) * 4096 <= PAGE_FILE_BYTES);
    assert!(u64::from(files[0].blocks) * 4096 > PAGE_FILE_BYTES - (2 << 20));
    disk.crash();
    let again = reopen(&disk, &pages);
    for (slot, main) in all.iter().zip(2..) {
        expect(&disk, &again, &[record(main, 1 << 20)], &[*slot]);
    }
}

#[test]
fn restart_appends_after_checkpointed_blocks() {
    let disk = disk();
    let pages = open(&disk);
    let first: Vec<_> = (2..50).map(|main| record(main, 500)).collect();
    let first_slots = seal(&disk, &pages, &first);
    let (next, files) = (pages.next_file(), pages.files());
    // Sealed after the checkpoint, so these blocks are reused after the restart.
    let lost: Vec<_> = (50..90).map(|main| record(main, 900)).collect();
    seal(&disk, &pages, &lost);
    disk.crash();
    let again = disk
        .run(Pages::open(disk.shared(), options(), next, &files))
        .unwrap()
        .unwrap();
    let second: Vec<_> = (50..70).map(|main| record(main, 100)).collect();
    let second_slots = seal(&disk, &again, &second);
    assert_eq!(second_slots[0].page.file, first_slots[0].page.file);
    disk.crash();
    let last = reopen(&disk, &again);
    expect(&disk, &last, &first, &first_slots);
    expect(&disk, &last, &second, &second_slots);
}

#[test]
fn orphan_files_are_removed_and_numbers_not_reused() {
    let disk = disk();
    let pages = open(&disk);
    seal(&disk, &pages, &[record(2, 10)]);
    let again = disk
        .run(Pages::open(disk.shared(), options(), 5, &[]))
        .unwrap()
        .unwrap();
    assert!(disk.run(disk.list("pages/0")).unwrap().unwrap().is_empty());
    let slots = seal(&disk, &again, &[record(2, 10)]);
    assert_eq!(slots[0].page.file, 5);
}

#[test]
fn open_file_handles_are_bounded() {
    let disk = disk();
    let mut options = options();
    options.handles_max = 2;
    options.cache_bytes = 0;
    let pages = disk.run(Pages::open(disk.shared(), options, 0, &[]));
    let pages = pages.unwrap().unwrap();
    let mut index = BTreeMap::new();
    for main in 2..9 {
        let record = record(main, 1000);
        index.insert(record.revision, seal(&disk, &pages, &[record])[0]);
        pages.rotate().await_now(&disk);
    }
    for _ in 0..2 {
        for (revision, slot) in &index {
            expect(&disk, &pages, &[record(revision.main, 1000)], &[*slot]);
            let files = pages.inner.files.borrow();
            let held = files.values().filter(|file| file.handle.is_some()).count();
            assert!(held <= 2, "{held} files are held");
        }
    }
}
