//! The output preserves byte order across partial writes of any size.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::Pieces;

fn drain(out: &mut Output, step: usize) -> Vec<u8> {
    let mut all = Vec::new();
    while !out.is_empty() {
        let mut slices = [IoSlice::new(&[]); 3];
        let n = out.slices(&mut slices);
        let bytes = slices[..n].iter().flat_map(|s| s.iter().copied());
        let before = all.len();
        all.extend(bytes.take(step));
        let taken = all.len() - before;
        out.advance(taken);
    }
    all
}

#[test]
fn output_keeps_order_at_any_write_size() {
    for step in [1, 7, 2048, 5000, usize::MAX] {
        let mut out = Output::default();
        let mut want = Vec::new();
        for n in 0..40usize {
            let piece = Bytes::from(vec![n as u8; n * n * 13 % 5000]);
            want.extend_from_slice(&piece);
            out.put(piece.clone());
            out.tail().push(0xaa);
            want.push(0xaa);
        }
        assert_eq!(out.len(), want.len());
        assert!(drain(&mut out, step) == want, "step {step}");
        assert_eq!(out.gathered.len(), 0);
    }
}

#[test]
fn sent_bytes_are_reclaimed() {
    let mut out = Output::default();
    for _ in 0..1000 {
        out.tail().extend_from_slice(&[1; 1000]);
        out.advance(990);
    }
    assert_eq!(out.len(), 10_000);
    assert!(
        out.gathered.capacity() < 200_000,
        "{}",
        out.gathered.capacity()
    );
}

#[test]
fn body_with_values_in_its_gaps_splits_into_frames_of_any_size() {
    let whole = b"abcdefghijklmnopq";
    for size in 1..=whole.len() {
        let (mut body, mut out) = (Pieces::from(Bytes::from("a")), Output::default());
        let values = [(0, "b"), (3, "fgh"), (3, "i"), (4, "kl")];
        body.push(
            "cdejmn".into(),
            values.map(|(at, it)| (at, it.into())).into(),
        );
        body.push("o".into(), vec![(1, "pq".into())]);
        for frame in whole.chunks(size) {
            assert_eq!(
                Vec::from_iter(body.iter()).concat(),
                whole[whole.len() - body.len()..]
            );
            body.move_to(frame.len(), &mut out);
            assert_eq!(drain(&mut out, 2), frame);
        }
        assert!(body.is_empty());
    }
}

#[test]
fn body_splits_at_any_offset() {
    let mut body = Pieces::new(
        Bytes::from_static(b"ab"),
        [
            Bytes::new(),
            Bytes::from_static(b"cdefg"),
            Bytes::from_static(b"h"),
        ]
        .into(),
    );
    body.append(Bytes::from_static(b"ij").into());
    let mut out = Output::default();
    for n in [1, 0, 3, 4, 2] {
        body.move_to(n, &mut out);
    }
    assert!(body.is_empty());
    assert_eq!(drain(&mut out, 4), b"abcdefghij");
}

#[test]
fn sent_bytes_are_freed_while_a_large_piece_is_always_queued() {
    let (small, large) = (Bytes::from(vec![1; 1000]), Bytes::from(vec![2; 4000]));
    let mut out = Output::default();
    out.put(small.clone());
    out.put(large.clone());
    for _ in 0..1000 {
        out.put(small.clone());
        out.put(large.clone());
        out.advance(small.len() + large.len());
        assert!(out.gathered.len() < 2 * COMPACT_BYTES);
    }
    assert!(drain(&mut out, 7) == [small, large].concat());
}
