//! Tests of reading intact and damaged etcd WALs.
#![allow(clippy::unwrap_used)]

use super::*;

/// Encodes records as an etcd WAL file.
fn log(records: &[(i64, Vec<u8>)]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut crc = 0;
    for (kind, data) in records {
        crc = crc32c::crc32c_append(crc, data);
        let record = Record {
            kind: *kind,
            crc,
            data: data.clone(),
        };
        let record = record.encode_to_vec();
        let padding = record.len().next_multiple_of(8) - record.len();
        let flags = if padding > 0 {
            0x80 | padding as u64
        } else {
            0
        };
        bytes.extend_from_slice(&(record.len() as u64 | flags << 56).to_le_bytes());
        bytes.extend(record);
        bytes.extend(std::iter::repeat_n(0, padding));
    }
    bytes.extend([0; 64]);
    bytes
}

fn entry_of(kind: u64, index: u64, data: &[u8]) -> (i64, Vec<u8>) {
    let entry = Entry {
        kind,
        term: 2,
        index,
        data: data.to_vec().into(),
    };
    (ENTRY, entry.encode_to_vec())
}

fn entry(index: u64, data: &[u8]) -> (i64, Vec<u8>) {
    entry_of(0, index, data)
}

fn read_bytes(bytes: &[u8], applied: u64) -> Result<EtcdLog, String> {
    let dir = tempfile::tempdir().unwrap();
    let file = "0000000000000000-0000000000000000.wal";
    std::fs::write(dir.path().join(file), bytes).unwrap();
    read(dir.path(), applied)
}

fn changes(log: &EtcdLog) -> usize {
    let unapplied = log.recent.between(log.applied, log.last).unwrap();
    unapplied.all.iter().filter(|it| it.has_effect()).count()
}

/// Field 4: an empty put.
const PUT: [u8; 2] = [0x22, 0];
/// Field 100: an empty header.
const HEADER: [u8; 3] = [0xa2, 6, 0];
/// A v2 store request as logged by 3.4: method, path, value and a false directory flag.
const OLD: [u8; 10] = [0x12, 1, b'P', 0x1a, 1, b'/', 0x22, 0, 0x28, 0];

/// Field 10: a request to list alarms.
const ALARM_LIST: [u8; 2] = [0x52, 0];

#[test]
fn counts_unapplied_store_changes() {
    let about = Metadata {
        member: 7,
        cluster: 9,
    };
    let records = [
        (METADATA, about.encode_to_vec()),
        entry(1, &PUT),
        entry(2, &PUT),
        entry(3, &HEADER),
        entry(4, &OLD),
        entry(5, &ALARM_LIST),
        entry(6, &PUT),
    ];
    let unapplied = |applied, records: &[_]| changes(&read_bytes(&log(records), applied).unwrap());
    assert_eq!(unapplied(2, &records), 1);
    assert_eq!(unapplied(6, &records), 0);
    assert_eq!(unapplied(2, &records[..6]), 0);
    let found = read_bytes(&log(&records), 6).unwrap();
    assert_eq!((found.member, found.cluster), (7, 9));
    // A later leader overwrote the log from entry 6.
    let instead = [&records[..], &[entry(6, &[])]].concat();
    assert_eq!(unapplied(5, &instead), 0);
}

fn change(index: u64, kind: u64, member: u64) -> (i64, Vec<u8>) {
    let change = MemberChange {
        kind,
        member,
        about: Vec::new(),
    };
    entry_of(1, index, &change.encode_to_vec())
}

fn snapshot(index: u64, voting: Option<Voting>) -> (i64, Vec<u8>) {
    (
        SNAPSHOT,
        Snapshot {
            index,
            term: 2,
            voting,
        }
        .encode_to_vec(),
    )
}

#[test]
fn membership_replays_from_last_snapshot() {
    let voting = |voters: &[u64], learners: &[u64]| Voting {
        voters: voters.to_vec(),
        learners: learners.to_vec(),
    };
    let mut records = vec![
        snapshot(0, None),
        change(1, 0, 7),
        change(2, 3, 8),
        change(3, 0, 8),
        change(4, 3, 9),
    ];
    let found = |records: &[_], applied| read_bytes(&log(records), applied).unwrap().voting;
    assert_eq!(found(&records, 2), Some(voting(&[7], &[8])));
    assert_eq!(found(&records, 4), Some(voting(&[7, 8], &[9])));
    let changed = read_bytes(&log(&records), 4).unwrap().changed;
    assert_eq!(changed.into_keys().collect::<Vec<_>>(), [7, 8, 9]);
    records.push(snapshot(4, Some(voting(&[5, 6], &[]))));
    records.push(change(5, 1, 5));
    assert_eq!(found(&records, 5), Some(voting(&[6], &[])));
    // etcd 3.4 snapshots list no voters, so the previous snapshot is used if no entry is missing.
    records.push(snapshot(5, None));
    assert_eq!(found(&records, 5), Some(voting(&[6], &[])));
    records.push(snapshot(9, None));
    records.push(change(10, 0, 7));
    assert_eq!(found(&records, 10), None);
}

#[test]
fn incomplete_log_is_rejected() {
    let gap = [entry(4, &PUT), entry(6, &PUT)];
    assert!(read_bytes(&log(&gap), 3).is_err());
    assert!(read_bytes(&log(&gap), 2).is_err());
    assert!(read_bytes(&log(&gap), 6).is_ok());
    assert!(read_bytes(&log(&gap), 7).is_err());
    // A snapshot was received from the leader but not applied.
    let state = Entry {
        index: 9,
        ..Entry::default()
    };
    let sent = [snapshot(9, None), (STATE, state.encode_to_vec())];
    assert!(read_bytes(&log(&sent), 4).is_err());
    assert!(read_bytes(&log(&sent[..1]), 4).is_ok());
}

#[test]
fn flipped_or_missing_byte_is_detected() {
    let whole = log(&[entry(1, &PUT), entry(2, &PUT)]);
    let end = whole.len() - 64;
    for at in 0..end {
        let mut flipped = whole.clone();
        flipped[at] ^= 1;
        let is_padding = read_bytes(&flipped, 0).is_ok_and(|log| changes(&log) == 2);
        assert!(is_padding || read_bytes(&flipped, 0).is_err(), "{at}");
    }
    assert!(read_bytes(&whole[..end - 1], 0).is_err());
    assert!(read(tempfile::tempdir().unwrap().path(), 0).is_err());
}

#[test]
fn torn_last_record_is_dropped_but_a_hole_is_not() {
    let mut bytes = log(&[entry(1, &PUT), entry(2, &[7; 2000]), entry(3, &PUT)]);
    bytes[512..1024].fill(0);
    assert!(read_bytes(&bytes, 0).is_err());
    bytes[512..].fill(0);
    assert_eq!(read_bytes(&bytes, 0).unwrap().last.index, 1);
}

#[test]
fn damaged_length_is_no_torn_record() {
    let second = log(&[entry(1, &PUT)]).len() - 64;
    // One of these logs ends with a sector.
    for size in (0..512).step_by(8) {
        let mut bytes = log(&[entry(1, &PUT), entry(2, &PUT), entry(3, &vec![7; size])]);
        bytes[second + 2] ^= 1;
        assert!(read_bytes(&bytes, 0).is_err(), "{size}");
    }
}
