//! Round trips, a golden fixture and malformed input.
#![allow(clippy::unwrap_used)]

use bytes::Bytes;
use testkit::mutate;

use super::*;

fn sample() -> (Bytes, Vec<Record>) {
    let put = Put {
        create_revision: 2,
        version: 3,
        lease: 7,
        value: Bytes::from_static(b"value"),
    };
    let changes = vec![
        Change {
            sub: 0,
            key: Bytes::from_static(b"a"),
            put: Some(put),
        },
        Change {
            sub: 1,
            key: Bytes::from_static(b"bc"),
            put: None,
        },
    ];
    let meta = Meta::Alarm {
        member: 9,
        kind: 1,
        on: true,
    };
    let mut writer = BatchWriter::new();
    writer.changes(5, 1, 2, changes.iter());
    writer.meta(5, &meta);
    let auth = Meta::Auth(Bytes::from_static(b"users"));
    writer.meta(6, &auth);
    writer.fence(9, 11);
    let records = vec![
        Record::Changes {
            revision: 5,
            part: 1,
            parts: 2,
            changes,
        },
        Record::Meta { after: 5, meta },
        Record::Meta {
            after: 6,
            meta: auth,
        },
        Record::Fence {
            member: 9,
            nonce: 11,
        },
    ];
    (writer.finish(4).to_bytes(), records)
}

fn read(bytes: Bytes) -> Result<(u64, Vec<Record>), Broken> {
    let mut reader = BatchReader::new(bytes)?;
    let mut records = Vec::new();
    while let Some(record) = reader.next_record()? {
        records.push(record);
    }
    Ok((reader.epoch(), records))
}

#[test]
fn batch_round_trip() {
    let (bytes, records) = sample();
    assert_eq!(read(bytes).unwrap(), (4, records));
}

#[test]
fn write_id_belongs_to_the_next_record_and_needs_level_9() {
    let (sender, number) = (0x0102, 3.try_into().unwrap());
    let (id, meta) = (Some(WriteId::new(sender, number)), Meta::Revoke { id: 4 });
    let mut writer = BatchWriter::new();
    writer.write_id(id).meta(5, &meta);
    writer.write_id(None).meta(5, &meta);
    let unanswered = id.map(|id| WriteId {
        is_unanswered: true,
        ..id
    });
    writer.write_id(unanswered).meta(5, &meta);
    writer.set_level(level::OLDEST);
    let bytes = writer.finish(1).to_bytes();
    let golden = [7, 2, 1, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, TAG_META];
    assert!(bytes[HEADER_BYTES..].starts_with(&golden));
    let mut reader = BatchReader::new(bytes).unwrap();
    assert_eq!((reader.level(), reader.records()), (9, 3));
    for expected in [id, None, unanswered] {
        let meta = meta.clone();
        assert_eq!(
            reader.next_record(),
            Ok(Some(Record::Meta { after: 5, meta }))
        );
        assert_eq!(reader.write_id(), expected);
    }
    assert_eq!(reader.next_record(), Ok(None));
}

#[test]
fn batch_golden_bytes() {
    let (bytes, _) = sample();
    let hex: String = bytes.iter().map(|b| format!("{b:02x}")).collect();
    assert_eq!(
        hex,
        "01000000040000000400000000000000\
         0105000000000000000100000002000000020000000000000000020000000000000003000000000000000700\
         0000000000000100000005000000\
         6176616c756501010000000200000062630205000000000000000409000000000000000100000000000000\
         010606000000000000000500000075736572730309000000000000000b00000000000000"
    );
}

#[test]
fn truncated_or_flipped_batches_are_detected() {
    let (bytes, records) = sample();
    for cut in 0..bytes.len() {
        assert!(read(bytes.slice(..cut)).is_err(), "cut at {cut}");
    }
    for at in 0..bytes.len() {
        let mut broken = bytes.to_vec();
        broken[at] ^= 0x80;
        if let Ok((epoch, same)) = read(broken.into()) {
            assert!(
                epoch != 4 || same != records || (2..4).contains(&at),
                "byte {at}"
            );
        }
    }
}

#[test]
fn mutated_batches_fail_or_round_trip() {
    let (bytes, _) = sample();
    let mut read_whole = 0;
    mutate::feed(11, 20_000, &[&bytes], |input| {
        let Ok((epoch, records)) = read(Bytes::copy_from_slice(input)) else {
            return;
        };
        read_whole += 1;
        // Any accepted input must re-encode to the same bytes.
        let mut writer = BatchWriter::new();
        for record in &records {
            match record {
                Record::Changes {
                    revision,
                    part,
                    parts,
                    changes,
                } => writer.changes(*revision, *part, *parts, changes.iter()),
                Record::Large {
                    revision,
                    part,
                    parts,
                    change,
                    value_len,
                } => writer.large(*revision, (*part, *parts), change, *value_len),
                Record::Value {
                    revision,
                    part,
                    parts,
                    piece,
                } => writer.value(*revision, (*part, *parts), piece),
                Record::Meta { after, meta } => writer.meta(*after, meta),
                Record::Fence { member, nonce } => writer.fence(*member, *nonce),
            }
        }
        let mut again = writer.finish(epoch).to_bytes().to_vec();
        again[2..4].copy_from_slice(&input[2..4]);
        assert_eq!(again, input);
    });
    assert!(read_whole > 100, "{read_whole}: too wild to test anything");
}

#[test]
fn split_put_round_trips_and_rejects_truncation() {
    let put = Put {
        create_revision: 2,
        version: 3,
        lease: 7,
        value: Bytes::from_static(b"value"),
    };
    let mut change = Change {
        sub: 4,
        key: Bytes::from_static(b"key"),
        put: Some(put),
    };
    let mut writer = BatchWriter::new();
    writer.large(5, (1, 4), &change, 5);
    writer.value(5, (2, 4), b"val");
    writer.value(5, (3, 4), b"ue");
    let bytes = writer.finish(4).to_bytes();
    change.put.as_mut().unwrap().value = Bytes::new();
    let value = |part, piece: &'static [u8]| Record::Value {
        revision: 5,
        part,
        parts: 4,
        piece: Bytes::from_static(piece),
    };
    let large = Record::Large {
        revision: 5,
        part: 1,
        parts: 4,
        change,
        value_len: 5,
    };
    let records = vec![large, value(2, b"val"), value(3, b"ue")];
    assert_eq!(read(bytes.clone()).unwrap(), (4, records));
    for len in 0..bytes.len() {
        assert!(read(bytes.slice(..len)).is_err(), "cut at {len}");
    }
}
