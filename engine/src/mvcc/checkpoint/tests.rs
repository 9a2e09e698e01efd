//! Tests of index files and manifests: round trips, corruption, limits and crash safety.
#![allow(clippy::unwrap_used)]

mod store;

use std::io::ErrorKind;

use super::*;
use crate::env::memory::{MemoryDisk, OpKind};
use crate::env::{DirectBuf, OpenMode};
use crate::format::checkpoint::{FileImage, IndexHead};
use crate::format::identity::Identity;
use crate::format::manifest::{Manifest, Section, ShardImage};
use crate::ids::ShardId;
use crate::limits::{INDEX_CHUNK_BYTES, WRITE_BYTES};
use crate::mvcc::version::{Key, PageId, PageSlot, Value, Version};

type Entries = Vec<(Key, Vec<Version>)>;

const PATH: &str = "checkpoint/00000000000000000004-00003.index";

fn identity() -> Identity {
    Identity::new(0xc1, 0xe2)
}

fn head() -> IndexHead {
    IndexHead {
        version: 2,
        identity: identity(),
        shard: ShardId(3),
        generation: 4,
        settled: 1 << 40,
    }
}

fn disk() -> MemoryDisk {
    let disk = MemoryDisk::new(11);
    disk.set_immediate(true);
    disk.run(disk.make_dir(DIR)).unwrap().unwrap();
    disk.run(disk.sync_dir("")).unwrap().unwrap();
    disk
}

fn version(main: i64, place: Option<u32>) -> Version {
    let revision = Revision::new(main, main % 4);
    let Some(slot) = place else {
        return Version {
            revision,
            create_revision: 0,
            version: 0,
            lease: 0,
            value: Value::Deleted,
        };
    };
    let page = PageId {
        file: slot % 3,
        block: slot * 16,
    };
    Version {
        revision,
        create_revision: main - i64::from(slot % 50),
        version: i64::from(slot) + 1,
        lease: if slot.is_multiple_of(3) {
            i64::MAX - i64::from(slot)
        } else {
            0
        },
        value: Value::Sealed(PageSlot {
            page,
            slot,
            len: slot * 7,
        }),
    }
}

/// Keys with one to four versions, every seventh ending in a delete.
fn entries(keys: u32) -> Entries {
    let entry = |number: u32| {
        let key = format!("registry/pods/{number:08}").into_bytes();
        let first = i64::from(number) * 10 + 100;
        let mut versions: Vec<_> = (0..i64::from(number % 4) + 1)
            .map(|at| version(first + at, Some(number % 1000)))
            .collect();
        if number.is_multiple_of(7) {
            versions.push(version(first + 9, None));
        }
        (key.into(), versions)
    };
    (0..keys).map(entry).collect()
}

fn files() -> Vec<FileImage> {
    (0..4)
        .map(|number| FileImage {
            number,
            blocks: 1 << 20,
            total: 1 << 40,
            live: 9,
        })
        .collect()
}

fn begin(disk: &MemoryDisk, head: IndexHead, before: ShardImage) -> IndexWriter {
    disk.run(IndexWriter::begin(disk, head, before))
        .unwrap()
        .unwrap()
}

fn write_with(
    disk: &MemoryDisk,
    mut writer: IndexWriter,
    entries: &[(Key, Vec<Version>)],
) -> Result<ShardImage, CheckpointError> {
    for (key, versions) in entries {
        versions
            .iter()
            .try_for_each(|version| writer.push(key, version))?;
        disk.run(writer.write_out()).unwrap()?;
    }
    disk.run(writer.finish(&files(), 4)).unwrap()
}

fn write(disk: &MemoryDisk, entries: &Entries) -> ShardImage {
    write_with(disk, begin(disk, head(), ShardImage::default()), entries).unwrap()
}

fn read(disk: &MemoryDisk, image: &ShardImage) -> Result<Entries, CheckpointError> {
    let all = async {
        let mut reader = IndexReader::open(disk, identity(), head().shard, image).await?;
        let mut found = Vec::new();
        while let Some((key, versions)) = reader.next().await? {
            found.push((
                key.into(),
                versions.iter().map(|it| it.unpack().into_owned()).collect(),
            ));
        }
        Ok(found)
    };
    let found = disk.run(all).unwrap();
    let scrubbed = disk.run(verify(disk, identity(), head().shard, image, async |_| {}));
    assert_eq!(scrubbed.unwrap().is_ok(), found.is_ok());
    found
}

#[test]
fn index_round_trips() {
    for keys in [0, 1, 2, 30_000] {
        let (disk, entries) = (disk(), entries(keys));
        let image = write(&disk, &entries);
        assert_eq!(read(&disk, &image).unwrap(), entries);
    }
}

#[test]
fn deltas_add_and_replace_versions_once_a_manifest_names_them() {
    let (disk, mut all) = (disk(), entries(5000));
    let first = write(&disk, &all[1..].to_vec());
    let append = |generation, before: &ShardImage, entries: &[_]| {
        let writer = begin(
            &disk,
            IndexHead {
                generation,
                ..head()
            },
            before.clone(),
        );
        write_with(&disk, writer, entries).unwrap()
    };
    append(5, &first, &all);
    assert_eq!(read(&disk, &first).unwrap(), all[1..]);
    all[2].1[2] = version(all[2].1[2].revision.main, Some(77));
    all[3].1.push(version(1 << 30, None));
    let last_of = |at: usize| (all[at].0.clone(), vec![all[at].1.last().unwrap().clone()]);
    let second = append(5, &first, &[all[0].clone(), last_of(3)]);
    let last = append(7, &append(6, &second, &[]), &[last_of(2)]);
    assert_eq!(read(&disk, &last).unwrap(), all);
}

#[test]
fn key_with_many_versions_spans_chunks() {
    let disk = disk();
    let mut entries = entries(3);
    entries[1].1 = (1..20_000)
        .map(|main| version(main, Some((main % 900) as u32)))
        .collect();
    let summary = write(&disk, &entries);
    assert!(
        summary.index_bytes() > 3 * INDEX_CHUNK_BYTES as u64,
        "more than one chunk"
    );
    assert_eq!(read(&disk, &summary).unwrap(), entries);
}

#[test]
fn an_index_is_written_in_large_bounded_writes() {
    let disk = disk();
    let before = disk.operations();
    let summary = write(&disk, &entries(60_000));
    let writes = summary.index_bytes().div_ceil(WRITE_BYTES as u64);
    assert!(writes > 2);
    // One create, the writes and one sync.
    assert_eq!(disk.operations() - before, writes + 2);
}

#[test]
fn writer_rejects_invalid_entries() {
    let disk = disk();
    let mut writer = begin(&disk, head(), ShardImage::default());
    let staged = Version {
        value: Value::Staged("v".into()),
        ..version(5, Some(1))
    };
    let staged = writer.push(b"a", &staged).unwrap_err();
    assert_eq!(staged.to_string(), "version 5.1 has no page yet");
    disk.run(disk.remove(PATH)).unwrap().unwrap();

    let mut writer = begin(&disk, head(), ShardImage::default());
    writer.push(b"b", &version(5, Some(1))).unwrap();
    assert_eq!(
        writer.push(b"a", &version(6, Some(1))),
        Err(CheckpointError::Order)
    );

    let finished = disk.run(writer.finish(&[], 4)).unwrap();
    assert_eq!(finished, Err(CheckpointError::NoFile(1)));
}

#[test]
fn index_corruption_reports_file_and_offset() {
    let disk = disk();
    let summary = write(&disk, &entries(3000));
    let image = &summary;
    for (at, bit) in (0..summary.index_bytes()).step_by(397).zip((0..8).cycle()) {
        assert!(disk.flip_bit(PATH, at, bit));
        let Err(CheckpointError::Fault(Fault::Corrupt { path, offset, .. })) = read(&disk, image)
        else {
            panic!("bit {bit} of byte {at} went unseen");
        };
        assert_eq!(path, PATH);
        assert!(
            offset <= at && at - offset < 2 * INDEX_CHUNK_BYTES as u64,
            "{offset} for {at}"
        );
        assert!(disk.flip_bit(PATH, at, bit));
    }
    only_this_image_reads(&disk, image);
}

/// Asserts that a checksum or length that differs from the manifest's is an error.
fn only_this_image_reads(disk: &MemoryDisk, image: &ShardImage) {
    let wrong = |change: fn(&mut ShardImage)| {
        let mut other = image.clone();
        change(&mut other);
        assert!(read(disk, &other).is_err(), "{other:?}");
    };
    wrong(|image| image.sections[0].checksum = 1);
    wrong(|image| image.sections[0].bytes -= 4096);
    wrong(|image| image.sections[0].bytes += 4096);
}

#[test]
fn small_index_detects_every_bit_flip() {
    let disk = disk();
    let image = &write(&disk, &entries(9));
    for at in 0..image.index_bytes() {
        for bit in 0..8 {
            assert!(disk.flip_bit(PATH, at, bit));
            let found = read(&disk, image);
            assert!(
                matches!(found, Err(CheckpointError::Fault(Fault::Corrupt { .. }))),
                "{at}"
            );
            assert!(disk.flip_bit(PATH, at, bit));
        }
    }
    only_this_image_reads(&disk, image);
}

/// Rewrites an index file with its chunks selected and ordered by `arrange`.
fn rearranged(entries: &Entries, arrange: &dyn Fn(&mut Vec<Vec<u8>>)) -> MemoryDisk {
    let source = disk();
    write(&source, entries);
    let contents = source.contents();
    let bytes = &contents.iter().find(|(path, _)| path == PATH).unwrap().1;
    let mut chunks = Vec::new();
    let mut at = 64;
    while bytes.len() - at > 28 && bytes[at..at + 4] == *b"CHNK" {
        let len = u32::from_le_bytes(bytes[at + 16..at + 20].try_into().unwrap()) as usize + 28;
        chunks.push(bytes[at..at + len].to_vec());
        at += len;
    }
    arrange(&mut chunks);
    let mut out = bytes[..64].to_vec();
    chunks.iter().for_each(|chunk| out.extend_from_slice(chunk));
    // Pad to the length in the manifest, so that the length check passes.
    out.resize(bytes.len().max(out.len().next_multiple_of(4096)), 0);
    let target = disk();
    let write = async {
        let file = target.open(PATH, OpenMode::CREATE).await.unwrap();
        let mut buf = DirectBuf::zeroed(out.len());
        buf.as_mut().copy_from_slice(&out);
        file.write(0, buf).await.unwrap();
    };
    target.run(write).unwrap();
    target
}

#[test]
fn missing_duplicate_or_reordered_chunk_is_detected() {
    let entries = entries(9000);
    let whole = disk();
    let image = &write(&whole, &entries);
    type Arrange = Box<dyn Fn(&mut Vec<Vec<u8>>)>;
    let cases: [(&str, Arrange); 5] = [
        ("nothing changed", Box::new(|_| {})),
        ("lost", Box::new(|chunks| drop(chunks.remove(1)))),
        (
            "doubled",
            Box::new(|chunks| chunks.insert(1, chunks[1].clone())),
        ),
        ("moved", Box::new(|chunks| chunks.swap(1, 2))),
        (
            "all lost but the footer",
            Box::new(|chunks| drop(chunks.drain(..chunks.len() - 1))),
        ),
    ];
    for (name, arrange) in cases {
        let disk = rearranged(&entries, &arrange);
        let mut image = image.clone();
        image.sections[0].bytes = disk.contents()[0].1.len() as u64;
        match read(&disk, &image) {
            Ok(found) => assert!(name == "nothing changed" && found == entries, "{name}"),
            Err(error) => {
                let named = error
                    .to_string()
                    .contains("missing, duplicate or foreign chunk");
                assert!(name != "nothing changed" && named, "{name}: {error}");
            }
        }
    }
}

#[test]
fn leftovers_without_manifest_are_removed() {
    let empty = MemoryDisk::new(1);
    empty.set_immediate(true);
    assert_eq!(
        empty
            .run(load_manifest(&empty, identity()))
            .unwrap()
            .unwrap(),
        None
    );

    let disk = disk();
    write(&disk, &entries(3));
    assert_eq!(
        disk.run(load_manifest(&disk, identity())).unwrap().unwrap(),
        None
    );
    assert_eq!(disk.contents().len(), 1, "its manifest may be lost");
    disk.run(remove_others(&disk, &[])).unwrap().unwrap();
    assert!(disk.contents().is_empty(), "an index without a manifest");
}

fn manifest(generation: u64) -> Manifest {
    let section = Section {
        version: 2,
        generation,
        settled: 5,
        bytes: 4096,
        checksum: 0,
        versions: 0,
    };
    Manifest {
        shards: vec![
            ShardImage {
                sections: vec![section],
                next_file: 4
            };
            4
        ],
        cluster: 0xc1,
        member: 0xe2,
        generation,
        settled: 5,
        ..Manifest::default()
    }
}

#[test]
fn bad_manifest_is_reported_and_deletes_nothing() {
    let disk = disk();
    write(&disk, &entries(3));
    disk.run(commit(&disk, &manifest(4))).unwrap().unwrap();
    let before = disk.contents().len();
    assert!(disk.flip_bit("checkpoint/MANIFEST", 60, 1));
    let found = disk
        .run(load_manifest(&disk, identity()))
        .unwrap()
        .unwrap_err();
    let expected = "checkpoint/MANIFEST: damaged at offset 32: content checksum mismatch";
    assert_eq!(found.to_string(), expected);
    assert_eq!(found.class(), Class::Fatal);
    assert!(disk.flip_bit("checkpoint/MANIFEST", 60, 1));
    let other = Identity::new(0xc1, 0xe3);
    let found = disk.run(load_manifest(&disk, other)).unwrap().unwrap_err();
    assert!(matches!(
        found,
        CheckpointError::Fault(Fault::Foreign { .. })
    ));
    assert_eq!(disk.contents().len(), before);
    assert_eq!(
        disk.run(load_manifest(&disk, identity())).unwrap().unwrap(),
        Some(manifest(4))
    );
}

#[test]
fn full_disk_keeps_previous_checkpoint() {
    let disk = disk();
    write(&disk, &entries(3));
    disk.run(commit(&disk, &manifest(4))).unwrap().unwrap();
    disk.set_free_bytes(100);
    let next = IndexHead {
        generation: 5,
        ..head()
    };
    let writer = begin(&disk, next, ShardImage::default());
    let error = write_with(&disk, writer, &entries(10)).unwrap_err();
    assert_eq!(error.class(), Class::Retry);
    let error = disk.run(commit(&disk, &manifest(5))).unwrap().unwrap_err();
    assert_eq!(error.class(), Class::Retry);
    assert_eq!(
        disk.run(load_manifest(&disk, identity())).unwrap().unwrap(),
        Some(manifest(4))
    );
    let kept = manifest(4);
    disk.run(remove_others(&disk, &kept.shards))
        .unwrap()
        .unwrap();
    let names = disk.run(disk.list(DIR)).unwrap().unwrap();
    assert_eq!(names, ["00000000000000000004-00003.index", "MANIFEST"]);
}

/// Some file systems need free space to change a directory. If that error were retryable after the
/// rename, the caller would assume the old checkpoint is current and remove the new one's files.
#[test]
fn enospc_after_manifest_rename_is_fatal() {
    let disk = disk();
    let replace = async |generation| {
        let image = manifest(generation).encode();
        document::replace(&disk, DIR, NAME, TEMP, &image).await
    };
    disk.fail_next_as(DIR, OpKind::Rename, ErrorKind::StorageFull);
    let refused = disk.run(replace(1)).unwrap().unwrap_err();
    assert_eq!(refused.class(), Class::Retry, "{refused}");
    disk.run(replace(1)).unwrap().unwrap();
    disk.fail_next_as(DIR, OpKind::SyncDir, ErrorKind::StorageFull);
    let unsure = disk.run(replace(2)).unwrap().unwrap_err();
    assert_eq!(unsure.class(), Class::Fatal, "{unsure}");
}

#[test]
fn commit_survives_failed_cleanup() {
    let disk = disk();
    let former = index_path(1, ShardId(0));
    disk.run(disk.open(&former, OpenMode::CREATE))
        .unwrap()
        .unwrap();
    disk.fail_next_as(&former, OpKind::Remove, ErrorKind::StorageFull);
    disk.run(commit(&disk, &manifest(2))).unwrap().unwrap();
    disk.run(commit(&disk, &manifest(3))).unwrap().unwrap();
    assert!(disk.contents().iter().all(|(path, _)| *path != former));
}
