//! Simulated power cuts: a correct disk passes and one that ignores syncs is detected.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{io, thread};

use super::record::*;
use super::wire::{Observer, ObserverClient, ask_latest};
use super::*;

/// A simulated disk with a volatile write cache.
#[derive(Default)]
struct SimulatedDisk {
    durable: BTreeMap<u64, Vec<u8>>,
    cache: BTreeMap<u64, Vec<u8>>,
    /// From this sync on, syncs return success without flushing.
    lies_from: Option<u64>,
    syncs: u64,
    /// The sync that fails.
    fails_at: Option<u64>,
}

impl SimulatedDisk {
    /// Cuts the power. Only the first sector of the in-flight write `torn` persists.
    fn cut(&mut self, torn: Option<(u64, Vec<u8>)>) {
        self.cache.clear();
        if let Some((at, record)) = torn {
            let old = self
                .durable
                .entry(at)
                .or_insert_with(|| vec![0; RECORD_BYTES]);
            old[..512].copy_from_slice(&record[..512]);
        }
    }
}

impl Medium for SimulatedDisk {
    fn write(&mut self, offset: u64, record: &[u8]) -> io::Result<()> {
        self.cache.insert(offset, record.to_vec());
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.syncs += 1;
        if self.fails_at == Some(self.syncs) {
            return Err(io::Error::other("played"));
        }
        if self.lies_from.is_none_or(|from| self.syncs < from) {
            while let Some((at, record)) = self.cache.pop_first() {
                self.durable.insert(at, record);
            }
        }
        Ok(())
    }

    fn read(&mut self, offset: u64, record: &mut [u8]) -> io::Result<()> {
        let found = self
            .cache
            .get(&offset)
            .or_else(|| self.durable.get(&offset));
        record.copy_from_slice(found.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }
}

/// Remembers the last promise.
#[derive(Default)]
struct Heard(u64);

impl Promise for Heard {
    fn promise(&mut self, number: u64) -> io::Result<()> {
        self.0 = number;
        Ok(())
    }
}

const RUN: RunId = RunId(7);

/// Writes `records` records, cuts the power during the next write, and verifies.
fn cut_after(records: u64, mut disk: SimulatedDisk) -> Lost {
    let mut heard = Heard::default();
    promise_all(RUN, &mut disk, Some(records), &mut heard, || false).unwrap();
    assert_eq!(heard.0, records);
    let mut record = vec![0; RECORD_BYTES];
    image(RUN, records + 1, &mut record);
    disk.cut(Some((offset(records + 1), record)));
    check(&mut disk, RUN, heard.0).unwrap()
}

#[test]
fn durable_disk_loses_no_record_across_wraparound() {
    for records in [1, 1000, SLOTS - 1, SLOTS + 77] {
        let lost = cut_after(records, SimulatedDisk::default());
        assert!(
            lost.numbers.is_empty(),
            "after {records}: {:?}",
            lost.numbers
        );
        assert!(
            lost.checked >= records.min(SLOTS - 1),
            "{} checked",
            lost.checked
        );
    }
}

#[test]
fn ignored_syncs_are_detected() {
    let lies_from = Some(501);
    let lost = cut_after(
        1000,
        SimulatedDisk {
            lies_from,
            ..SimulatedDisk::default()
        },
    );
    assert_eq!(lost.numbers, (501..=1000).collect::<Vec<_>>());
    let words = lost.describe(RUN, 1000);
    assert!(words.contains("500 of 1000"), "{words}");
    // Ignoring only the last sync is detected too.
    let lies_from = Some(1000);
    let lost = cut_after(
        1000,
        SimulatedDisk {
            lies_from,
            ..SimulatedDisk::default()
        },
    );
    assert_eq!(lost.numbers, [1000]);
}

#[test]
fn record_is_acknowledged_only_after_sync() {
    let fails_at = Some(10);
    let mut disk = SimulatedDisk {
        fails_at,
        ..SimulatedDisk::default()
    };
    let mut heard = Heard::default();
    promise_all(RUN, &mut disk, Some(20), &mut heard, || false).unwrap_err();
    assert_eq!(heard.0, 9);
}

#[test]
fn stale_records_count_as_lost() {
    let mut disk = SimulatedDisk::default();
    promise_all(RunId(6), &mut disk, Some(10), &mut Heard::default(), || {
        false
    })
    .unwrap();
    assert_eq!(check(&mut disk, RUN, 10).unwrap().numbers.len(), 10);
    // The slot holds a stale record from the previous pass over the ring.
    let lost = check(&mut disk, RunId(6), SLOTS + 5).unwrap();
    assert!(
        lost.numbers.contains(&(SLOTS + 5)),
        "{:?}",
        lost.numbers.first()
    );
}

#[test]
fn observer_tracks_acknowledged_records() {
    let dir = tempfile::tempdir().unwrap();
    let keep = dir.path().join("promises");
    let address = "127.0.0.1:0".parse().unwrap();
    let observer = Observer::bind(address, Some(keep.clone())).unwrap();
    let address = observer.address().unwrap();
    let over = AtomicBool::new(false);
    thread::scope(|scope| {
        let served = scope.spawn(|| observer.serve(|| over.load(Ordering::Relaxed)));
        let begin = |run, place| {
            let mut told = ObserverClient::connect(address).unwrap();
            told.begin(run, place).unwrap();
            told
        };
        let mut told = begin(RUN, "a");
        let mut disk = SimulatedDisk::default();
        promise_all(RUN, &mut disk, Some(30), &mut told, || false).unwrap();
        // A later run on another disk.
        drop(begin(RunId(8), "b"));
        assert_eq!(ask_latest(address, "a").unwrap(), (RUN, 30));
        assert_eq!(ask_latest(address, "b").unwrap(), (RunId(8), 0));
        let error = ask_latest(address, "c").unwrap_err().to_string();
        assert!(error.contains("has no run"), "{error}");
        over.store(true, Ordering::Relaxed);
        served.join().unwrap().unwrap();
    });
    let kept = std::fs::read_to_string(keep).unwrap();
    assert_eq!(kept, format!("{RUN}:30\n{}:0\n", RunId(8)));
}

#[test]
fn both_sync_methods_work_on_real_file() {
    let dir = tempfile::tempdir().unwrap();
    for sync in [Sync::Fdatasync, Sync::Dsync] {
        let (run, mut disk) = create(dir.path(), sync).unwrap();
        let mut heard = Heard::default();
        promise_all(run, &mut disk, Some(50), &mut heard, || false).unwrap();
        let mut file = std::fs::File::open(dir.path().join(FILE)).unwrap();
        assert!(check(&mut file, run, heard.0).unwrap().numbers.is_empty());
        assert_eq!(
            check(&mut file, run, heard.0 + 2).unwrap().numbers,
            [51, 52]
        );
    }
}
