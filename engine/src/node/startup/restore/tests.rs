//! A node reads back a completed restore and rejects a partial one.
#![allow(clippy::unwrap_used)]

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use futures::future::{Either, select};

use super::*;
use crate::env::memory::MemoryDisk;
use crate::mvcc::checkpoint::{IndexReader, load_manifest};
use crate::node::cluster::markers::RESTORING;
use crate::node::cores::shared::alarms::{ALARM_NO_SPACE, ALARM_STANDBY};
use crate::node::options;
use crate::node::startup::unused::UnusedStore;
use crate::request::route::HASH_NAME;

const SHARDS: u16 = 3;

fn superblock() -> Superblock {
    Superblock {
        cluster: 1,
        member: 2,
        shards: SHARDS,
        shard_hash: HASH_NAME.to_owned(),
        shard_hash_version: 1,
        store: Default::default(),
        has_witness: false,
        created_by: "test".to_owned(),
    }
}

fn put(main: i64, sub: i64, key: &str) -> RestoreRecord {
    RestoreRecord {
        revision: Revision::new(main, sub),
        key: Bytes::copy_from_slice(key.as_bytes()),
        put: Some(RestorePut {
            create_revision: main,
            version: 1,
            lease: 0,
            value: Bytes::from(vec![main as u8; main as usize % 100]),
        }),
    }
}

fn delete(main: i64, key: &str) -> RestoreRecord {
    RestoreRecord {
        put: None,
        ..put(main, 0, key)
    }
}

async fn fill(disk: &MemoryDisk, records: &[RestoreRecord]) -> Restore {
    let mut restore = Restore::open(disk.shared(), superblock()).await.unwrap();
    for record in records {
        restore.push(record.clone()).await.unwrap();
    }
    restore
}

#[test]
fn records_are_indexed_in_their_shard() {
    let mut records: Vec<RestoreRecord> = (2..500)
        .map(|main| put(main, 0, &format!("k{}", main % 97)))
        .collect();
    records.push(delete(500, "k5"));
    records.push(put(501, 0, "k5"));
    records.push(put(501, 1, "k6"));
    let disk = MemoryDisk::new(1);
    let end = RestoreEnd {
        revision: 510,
        compacted: 3,
        leases: vec![(7, 100), (-9, 5)],
        alarms: vec![(2, ALARM_NO_SPACE)],
        ..RestoreEnd::default()
    };
    disk.run(async {
        fill(&disk, &records).await.finish(&end).await.unwrap();
        let identity = superblock().identity();
        let manifest = load_manifest(&disk, identity).await.unwrap().unwrap();
        assert_eq!((manifest.settled, manifest.compacted), (510, 3));
        let node_state = NodeState::decode(&manifest.meta, 1).unwrap();
        let leases = [7, -9].map(|id| {
            node_state
                .leases
                .remaining(LeaseId(id), 0)
                .unwrap()
                .granted_s
        });
        assert_eq!((leases, node_state.compacted), ([100, 5], 3));
        assert!(
            node_state
                .alarms
                .iter()
                .any(|(_, kind)| *kind == ALARM_NO_SPACE)
        );
        let mut found = Vec::new();
        for (shard, image) in (0..).map(ShardId).zip(&manifest.shards) {
            let mut reader = IndexReader::open(&disk, identity, shard, image)
                .await
                .unwrap();
            while let Some((key, versions)) = reader.next().await.unwrap() {
                assert_eq!(shard_of(key, SHARDS), shard);
                found.extend(
                    versions
                        .iter()
                        .map(|v| (v.revision(), key.to_vec(), v.unpack().into_owned())),
                );
            }
        }
        found.sort_by_key(|(revision, ..)| *revision);
        assert_eq!(found.len(), records.len());
        for (record, (revision, key, version)) in records.iter().zip(found) {
            assert_eq!((record.revision, &record.key[..]), (revision, &key[..]));
            let put = record.put.as_ref();
            assert_eq!(put.is_none(), version.is_delete());
            assert_eq!(put.map_or(0, |put| put.version), version.version);
            assert_eq!(
                put.map_or(0, |p| p.create_revision),
                version.create_revision
            );
        }
    })
    .unwrap();
}

#[test]
fn interrupted_restore_is_rejected() {
    let end = RestoreEnd {
        revision: 9,
        compacted: -1,
        ..RestoreEnd::default()
    };
    let (mut refused, mut whole) = (0, 0);
    for kill in [false, true] {
        for operation in 1.. {
            let disk = MemoryDisk::new(operation);
            let making = async {
                let restore = fill(&disk, &[put(2, 0, "a"), put(3, 0, "b")]).await;
                restore.finish(&end).await.unwrap();
            };
            let made = match kill {
                false => {
                    disk.crash_at(operation);
                    let made = disk.run(making);
                    disk.crash();
                    made
                }
                // Unlike a power loss, a kill lets submitted I/O complete.
                true => {
                    let killed = poll_fn(|_| match disk.operations() < operation {
                        true => Poll::Pending,
                        false => Poll::Ready(()),
                    });
                    let mut making = pin!(making);
                    let ended = disk.run(select(making.as_mut(), killed));
                    let is_through = matches!(ended, Some(Either::Left(_)));
                    while disk.step() {}
                    is_through.then_some(())
                }
            };
            let began = disk.run(disk.list("")).unwrap().unwrap();
            match disk
                .run(startup::read_node(&disk, &options::for_tests()))
                .unwrap()
            {
                Err(error) => {
                    assert!(made.is_none(), "operation {operation}: {error}");
                    assert!(error.to_string().starts_with(RESTORING), "{error}");
                    refused += 1;
                }
                Ok(image) => match image.manifest {
                    Some(manifest) => {
                        assert_eq!(manifest.settled, end.revision);
                        whole += 1;
                    }
                    None => assert_eq!(began, [""; 0], "operation {operation}"),
                },
            }
            if made.is_some() {
                break;
            }
        }
    }
    assert!(
        refused > 30 && whole >= 2,
        "{refused} refused, {whole} whole"
    );
}

#[test]
fn unfinished_restore_has_no_superblock() {
    let disk = MemoryDisk::new(1);
    disk.run(async {
        // More than is buffered.
        let value = Bytes::from(vec![7; PENDING_BYTES / 64]);
        let mut records: Vec<RestoreRecord> = (2..67).map(|main| put(main, 0, "key")).collect();
        for put in records.iter_mut().flat_map(|record| &mut record.put) {
            put.value = value.clone();
        }
        drop(fill(&disk, &records).await);
        assert!(
            crate::format::superblock::load(&disk)
                .await
                .unwrap()
                .is_none()
        );
        let data = crate::mvcc::pages::any_file(&disk).await.unwrap();
        assert!(data.is_some(), "a node refuses data without a superblock");
    })
    .unwrap();
}

#[test]
fn invalid_records_are_rejected() {
    let bad = [
        put(3, 0, "again"),
        put(2, 0, "below"),
        put(4, -1, "negative"),
        put(4, 1 << 32, "too many in a transaction"),
        put(i64::MAX, 0, "the last"),
        put(4, 0, ""),
        RestoreRecord {
            put: put(5, 0, "x").put,
            ..put(4, 0, "created later")
        },
    ];
    for record in bad {
        let disk = MemoryDisk::new(1);
        disk.run(async {
            let mut restore = fill(&disk, &[put(3, 0, "k")]).await;
            let error = restore.push(record.clone()).await.unwrap_err();
            assert!(matches!(error, BootError::Broken(_)), "{record:?}: {error}");
        })
        .unwrap();
    }
}

#[test]
fn invalid_end_revision_is_rejected() {
    for (revision, compacted) in [(2, -1), (3, 4), (0, -1), (i64::MAX - 3, -1)] {
        let disk = MemoryDisk::new(1);
        let end = RestoreEnd {
            revision,
            compacted,
            ..RestoreEnd::default()
        };
        disk.run(async {
            let restore = fill(&disk, &[put(3, 0, "k")]).await;
            assert!(restore.finish(&end).await.is_err());
            assert!(
                crate::format::superblock::load(&disk)
                    .await
                    .unwrap()
                    .is_none()
            );
        })
        .unwrap();
    }
}

/// Adds the records that are not saved yet, with saves on the way.
async fn go_on(disk: &MemoryDisk, records: &[RestoreRecord]) -> Restore {
    let mut restore = Restore::open(disk.shared(), superblock()).await.unwrap();
    let saved = restore.revision();
    for record in records.iter().filter(|it| it.revision.main > saved) {
        restore.push(record.clone()).await.unwrap();
        if record.revision.main % 10 == 0 {
            restore.save().await.unwrap();
        }
    }
    restore
}

#[test]
fn restore_resumes_after_a_power_cut_at_any_point_and_reads_back_whole() {
    let record = |main| match main % 9 {
        0 => delete(main, &format!("k{}", (main - 1) % 13)),
        _ => put(main, 0, &format!("k{}", main % 13)),
    };
    let records = Vec::from_iter((2..45).map(record));
    let end = RestoreEnd {
        revision: 50,
        compacted: 3,
        term: 8,
        leases: vec![(7, 100)],
        alarms: vec![(0, ALARM_STANDBY)],
        ..RestoreEnd::default()
    };
    let members = Members::first([(MemberId(2), Default::default())].into(), &[].into());
    for operation in 1.. {
        let disk = MemoryDisk::new(operation);
        disk.crash_at(operation);
        if disk.run(go_on(&disk, &records)).is_some() {
            return assert!(operation > 50, "few cuts were tried");
        }
        disk.crash();
        disk.run(async {
            let restore = go_on(&disk, &records).await.with_members(members.clone());
            restore.finish(&end).await.unwrap();
            let mut store = UnusedStore::open(disk.shared()).await.unwrap().unwrap();
            let mut found = Vec::new();
            while let batch @ [_, ..] = &store.read(2000).await.unwrap()[..] {
                found.extend_from_slice(batch);
            }
            assert_eq!((&found, &store.end), (&records, &end), "cut at {operation}");
        })
        .unwrap();
    }
}

#[test]
fn restore_holds_no_history_that_is_compacted() {
    let key = |main: i64| format!("k{}", main % 50);
    let disk = MemoryDisk::new(1);
    let end = RestoreEnd {
        revision: 5001,
        compacted: 4900,
        ..RestoreEnd::default()
    };
    disk.run(async {
        let restore = fill(&disk, &[]).await.with_memory(1 << 20);
        let mut restore = restore.with_compaction(end.compacted);
        for main in 2..=end.revision {
            let record = match main % 7 {
                0 => delete(main, &key(main)),
                _ => put(main, 0, &key(main)),
            };
            restore.push(record).await.unwrap();
            let held = restore.shards.iter().map(|it| it.index.stats().versions);
            assert!(held.sum::<u64>() <= 152, "at revision {main}");
        }
        restore.finish(&end).await.unwrap();
        let (identity, mut found) = (superblock().identity(), Vec::new());
        let manifest = load_manifest(&disk, identity).await.unwrap().unwrap();
        for (shard, image) in (0..).map(ShardId).zip(&manifest.shards) {
            let reader = IndexReader::open(&disk, identity, shard, image).await;
            let mut reader = reader.unwrap();
            while let Some((_, versions)) = reader.next().await.unwrap() {
                found.extend(versions.iter().map(|it| it.main()));
            }
        }
        found.sort_unstable();
        let kept = (4851..=5001).filter(|main| main % 7 != 0 || *main >= end.compacted);
        assert_eq!(found, Vec::from_iter(kept));
    })
    .unwrap();
}
