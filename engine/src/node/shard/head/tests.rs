//! Transactions larger than a batch are cut into parts that each fit.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::format::effects::{BatchReader, Record};
use crate::node::shard::large::LargePut;

fn change(value_bytes: usize) -> Change {
    let put = Put {
        create_revision: 0,
        version: 1,
        lease: 0,
        value: vec![b'v'; value_bytes].into(),
    };
    Change {
        sub: 0,
        key: b"key"[..].into(),
        put: Some(put),
    }
}

fn cut(values: &[usize]) -> Vec<usize> {
    let changes: Vec<Change> = values.iter().map(|bytes| change(*bytes)).collect();
    cuts(changes.iter()).iter().map(|cut| cut.changes).collect()
}

#[test]
fn parts_are_split_by_op_count() {
    assert_eq!(cut(&[]), [0usize; 0]);
    assert_eq!(cut(&[10]), [1]);
    assert_eq!(cut(&[0; PART_CHANGES_MAX]), [PART_CHANGES_MAX]);
    assert_eq!(cut(&[0; PART_CHANGES_MAX + 1]), [PART_CHANGES_MAX, 1]);
}

#[test]
fn parts_are_split_by_batch_bytes() {
    let own = change_bytes(&change(0));
    let half = PART_BYTES / 2 - own;
    assert_eq!(cut(&[half, half, half]), [2, 1]);
    assert_eq!(cut(&[half, half + 1, half]), [1, 1, 1]);
    assert_eq!(cut(&[half, half - 1, 0]), [2, 1]);
    // A change larger than a batch gets its own cut.
    assert_eq!(cut(&[10, 2 * BATCH_BYTES_MAX, 10]), [1, 1, 1]);
}

#[test]
fn oversized_value_is_split_into_pieces() {
    for extra in [0, 1, VALUE_PIECE_BYTES, 60 << 20] {
        let value: Vec<u8> = (0..BATCH_BYTES_MAX + extra).map(|at| at as u8).collect();
        let mut large = change(0);
        large.put.as_mut().unwrap().value = value.clone().into();
        let [small, cut] = cuts([change(10), large.clone()].iter())[..] else {
            panic!("two cuts");
        };
        assert_eq!((small.parts, cut.changes), (1, 1));
        assert_eq!(cut.parts, parts_of_put(large.key.len(), value.len()));
        let mut head = Head::new(BATCH_BYTES_MAX);
        head.part(5, (0, cut.parts), None, &[large.clone()], None);
        let (mut records, mut found) = (0, Vec::new());
        let mut put = LargePut::default();
        while let Some(Batch::Encoded(batch)) = head.batches.pop_front() {
            assert!(batch.len() <= BATCH_BYTES_MAX);
            let mut reader = BatchReader::new(batch.finish(1).to_bytes()).unwrap();
            while let Some(record) = reader.next_record().unwrap() {
                records += 1;
                found.extend(match record {
                    Record::Large {
                        change, value_len, ..
                    } => put.begin(change, value_len),
                    Record::Value { piece, .. } => put.add(&piece),
                    other => panic!("{other:?}"),
                });
            }
        }
        assert_eq!((records, head.staged.len()), (cut.parts, records as usize));
        assert!(found == [large], "the value came back as it was");
    }
}
