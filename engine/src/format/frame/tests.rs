//! Tests of frame encoding and validation.
#![allow(clippy::unwrap_used)]

use testkit::mutate;

use super::{
    FrameHead, FramePosition, HEAD_BYTES, encode_head, mark, parse, parse_head, size, start,
};
use crate::ids::GroupId;

const HEAD: FrameHead = FrameHead {
    group: GroupId(0x0102),
    kind: 3,
    term: 4,
    index: 5,
};
const LINK: FramePosition = FramePosition {
    lsn: 6,
    chain: 0x0708_090a,
    segment: 11,
    seed: 12,
};

fn sample() -> Vec<u8> {
    let mut bytes = vec![0; size(5)];
    bytes[..HEAD_BYTES].copy_from_slice(&encode_head(HEAD, LINK, &[b"he", b"", b"llo"]));
    bytes[HEAD_BYTES..HEAD_BYTES + 5].copy_from_slice(b"hello");
    mark(&mut bytes, 2);
    bytes
}

#[test]
fn frame_golden_bytes() {
    // Changing these bytes changes the format and requires a new version in the segment header.
    #[rustfmt::skip]
    let golden: [u8; 72] = [
        0x02, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00,
        0x04, 0x18, 0x49, 0xeb, 0x22, 0x10, 0x10, 0x57,
        0x05, 0x00, 0x00, 0x00, 0x0a, 0x09, 0x08, 0x07,
        0x06, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00,
        0x04, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00,
        0x05, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00,
        0x0b, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00,
        0x02, 0x01, 0x03, 0x00, 0x67, 0xbc, 0x4c, 0x81,
        0x68, 0x65, 0x6c, 0x6c, 0x6f, 0x00, 0x00, 0x00,
    ];
    assert_eq!(sample(), golden);
}

#[test]
fn frame_round_trip() {
    let mut bytes = sample();
    bytes.extend([0xff; 40]);
    let frame = parse(&bytes, 11, 12).unwrap();
    assert_eq!(frame.head, HEAD);
    assert_eq!(
        (frame.lsn, frame.durable, frame.chain, frame.len),
        (6, 2, 0x0708_090a, 5)
    );
    assert_eq!(&bytes[HEAD_BYTES..HEAD_BYTES + frame.len], b"hello");
}

#[test]
fn durable_mark_keeps_frame_crc() {
    let mut bytes = sample();
    let before = parse(&bytes, 11, 12).unwrap();
    mark(&mut bytes, 5);
    let after = parse(&bytes, 11, 12).unwrap();
    assert_eq!((before.crc, after.durable), (after.crc, 5));
}

#[test]
fn every_bit_flip_is_detected() {
    let good = sample();
    for at in 0..HEAD_BYTES + 5 {
        for bit in 0..8 {
            let mut bad = good.clone();
            bad[at] ^= 1 << bit;
            assert_eq!(parse(&bad, 11, 12), None, "byte {at} bit {bit}");
        }
    }
}

#[test]
fn foreign_or_truncated_frame_is_rejected() {
    let bytes = sample();
    assert!(parse(&bytes, 11, 12).is_some());
    assert_eq!(parse(&bytes, 10, 12), None);
    assert_eq!(parse(&bytes, 11, 13), None);
    for len in 0..HEAD_BYTES + 5 {
        assert_eq!(parse(&bytes[..len], 11, 12), None, "{len} bytes");
    }
    assert_eq!(parse(&[0; 4096], 0, 0), None);
}

#[test]
fn mutated_frames_fail_or_are_unchanged() {
    let good = sample();
    let whole = parse(&good, 11, 12).unwrap();
    let used = HEAD_BYTES + whole.len;
    mutate::feed(1, 20_000, &[&good], |bytes| {
        if let Some(frame) = parse(bytes, 11, 12) {
            assert_eq!(bytes[..used], good[..used]);
            assert_eq!(frame, whole);
        }
    });
}

#[test]
fn header_parses_without_payload() {
    let good = sample();
    let mut bad = good.clone();
    bad[HEAD_BYTES] ^= 1;
    assert_eq!(parse(&bad, 11, 12), None);
    assert_eq!(parse_head(&bad, 11, 12), parse(&good, 11, 12));
    for at in 12..HEAD_BYTES {
        let mut bad = good.clone();
        bad[at] ^= 1;
        assert_eq!(parse_head(&bad, 11, 12), None, "byte {at}");
    }
    assert_eq!(parse_head(&good[..HEAD_BYTES - 1], 11, 12), None);
    assert_eq!(parse_head(&good, 11, 13), None);
}

#[test]
fn header_never_spans_sectors() {
    let places = [
        (0, 0),
        (440, 440),
        (448, 504),
        (496, 504),
        (504, 504),
        (952, 1008),
    ];
    for (after, expected) in places {
        assert_eq!(start(after), expected, "after {after}");
    }
}
