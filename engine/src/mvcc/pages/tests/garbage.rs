//! Which files are rewritten, and when the old ones are removed.

use super::*;

/// Rewrites a file as a shard does, by resealing its live records.
fn rewrite(disk: &MemoryDisk, pages: &Pages, file: u32, index: &mut BTreeMap<Revision, PageSlot>) {
    let mut from = Some(0);
    let mut live = Vec::new();
    while let Some(block) = from {
        let chunk = disk.run(pages.records(file, block)).unwrap().unwrap();
        for (slot, record) in chunk.records {
            if index.get(&record.revision) == Some(&slot) {
                live.push(record);
            }
        }
        from = chunk.next;
    }
    let slots = seal(disk, pages, &live);
    for (record, slot) in live.iter().zip(slots) {
        index.insert(record.revision, slot);
    }
}

#[test]
fn rewritten_file_is_removed_after_next_checkpoint() {
    let disk = disk();
    let pages = open(&disk);
    let records: Vec<_> = (2..2000).map(|main| record(main, 1000)).collect();
    let slots = seal(&disk, &pages, &records);
    let revisions = records.iter().map(|record| record.revision);
    let mut index: BTreeMap<_, _> = revisions.zip(slots).collect();
    assert_eq!(pages.garbage(true), None, "the open file is left alone");
    pages.rotate().await_now(&disk);
    assert_eq!(pages.garbage(false), None, "nothing is dead");

    let dead: Vec<_> = index.keys().copied().filter(|r| r.main % 3 != 0).collect();
    for revision in &dead[..600] {
        pages.dead(&index.remove(revision).unwrap());
    }
    assert_eq!(pages.garbage(false), None, "more than half is live");
    assert!(pages.garbage(true).is_some());
    for revision in &dead[600..] {
        pages.dead(&index.remove(revision).unwrap());
    }
    let work = pages.garbage(false).unwrap();
    assert!(work.live * 2 < work.total);

    rewrite(&disk, &pages, work.file, &mut index);
    pages.retire(work.file, 4);
    assert_eq!(pages.garbage(true), None);
    assert_eq!(
        disk.run(pages.remove_retired(4)).unwrap().unwrap(),
        0,
        "may name it still"
    );
    assert!(disk.contents().iter().any(|(path, _)| path == FIRST));
    assert_eq!(disk.run(pages.remove_retired(5)).unwrap().unwrap(), 1);
    assert!(!disk.contents().iter().any(|(path, _)| path == FIRST));

    let stats = pages.stats();
    assert_eq!(stats.files, 1);
    assert_eq!(
        stats.live_bytes,
        index.values().map(|slot| weight(slot.len)).sum::<u64>()
    );
    let gone = disk
        .run(pages.load(PageId { file: 0, block: 0 }))
        .unwrap()
        .err()
        .unwrap();
    assert_eq!(gone, PageError::Gone { file: 0 });
    for (revision, slot) in &index {
        expect(&disk, &pages, &[record(revision.main, 1000)], &[*slot]);
    }
}

/// Rewrites and removes every file that a forced collection selects.
fn rewrite_all(disk: &MemoryDisk, pages: &Pages, index: &mut BTreeMap<Revision, PageSlot>) {
    for begun in 0.. {
        let Some(work) = pages.garbage(true) else {
            return;
        };
        rewrite(disk, pages, work.file, index);
        pages.retire(work.file, begun);
        disk.run(pages.remove_retired(begun + 1)).unwrap().unwrap();
    }
}

#[test]
fn small_files_are_merged() {
    let disk = disk();
    let pages = open(&disk);
    let mut index = BTreeMap::new();
    for main in 2..10 {
        assert_eq!(pages.garbage(false), None, "{} are few", main - 2);
        let record = record(main, 1000);
        index.insert(record.revision, seal(&disk, &pages, &[record])[0]);
        pages.rotate().await_now(&disk);
    }
    assert!(pages.garbage(false).is_some(), "eight are many");
    rewrite_all(&disk, &pages, &mut index);
    assert_eq!(pages.stats().files, 1);
    for (revision, slot) in &index {
        expect(&disk, &pages, &[record(revision.main, 1000)], &[*slot]);
    }
}
