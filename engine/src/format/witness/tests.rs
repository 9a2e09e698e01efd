//! Witness tests: the longest one, torn writes, damage and foreign files.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::env::memory::MemoryDisk;
use crate::ids::{Epoch, StoreId};
use crate::limits::SHARDS_MAX;

fn owner(store: u32) -> Identity {
    Identity::new(1, 2).with_store(StoreId(store))
}

fn numbered(sequence: u64) -> Witness {
    Witness {
        sequence,
        committed: vec![None; 2],
        ..longest(2)
    }
}

fn longest(shards: u16) -> Witness {
    let (mut runs, mut timeline) = (Runs::born_at(1), Timeline::default());
    for number in 0..1000 {
        runs.advance(number, true);
        timeline.begin(Epoch(number), 1, None);
    }
    let seen = runs.latest().unwrap();
    Witness {
        wal_dir: Some(path_of(&"\u{1f4be}".repeat(4096))),
        lanes: vec![LogEnd::default(); shards.into()],
        committed: vec![Some(LogPosition::default()); shards.into()],
        runs: Some(runs),
        timeline,
        peers: vec![KnownPeer { member: 3, seen }; PEERS_MAX],
        ..Witness::default()
    }
}

fn load(disk: &MemoryDisk, store: u32) -> Result<Witness, Fault> {
    disk.run(Witness::load(disk, owner(store))).unwrap()
}

fn created(seed: u64, witness: &Witness) -> MemoryDisk {
    let disk = MemoryDisk::new(seed);
    disk.run(witness.create(&disk, owner(5))).unwrap().unwrap();
    disk
}

#[test]
fn longest_witness_fits_its_slot() {
    for shards in (1..100).chain([SHARDS_MAX]) {
        assert_eq!(load(&created(1, &longest(shards)), 5), Ok(longest(shards)));
    }
}

#[test]
fn power_cut_leaves_the_last_witness_or_the_one_before() {
    for seed in 0..200 {
        let (disk, mut durable) = (created(seed, &numbered(0)), 0);
        disk.crash_at(disk.operations() + 1 + seed % 20);
        while disk
            .run(numbered(durable + 1).overwrite(&disk, owner(5)))
            .is_some()
        {
            durable += 1;
        }
        disk.crash();
        let found = load(&disk, 5).unwrap();
        assert!([durable, durable + 1].map(numbered).contains(&found));
    }
}

#[test]
fn missing_damaged_or_foreign_witness_is_refused() {
    assert!(matches!(
        load(&MemoryDisk::new(1), 5),
        Err(Fault::Corrupt { .. })
    ));
    let disk = created(1, &numbered(0));
    assert!(matches!(load(&disk, 6), Err(Fault::OtherStore { .. })));
    disk.flip_bit(NAME, 100, 0);
    assert_eq!(load(&disk, 5), Ok(numbered(0)));
    disk.flip_bit(NAME, numbered(0).slot_bytes() as u64 + 100, 0);
    assert!(matches!(load(&disk, 5), Err(Fault::Corrupt { .. })));
}
