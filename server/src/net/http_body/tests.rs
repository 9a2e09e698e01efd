//! Bodies decoded whole and byte by byte, and malformed bodies.
#![allow(clippy::unwrap_used)]

use testkit::random::Random;

use super::*;

/// Decodes `wire` in `step`-byte pieces. Returns the content, whether it ended and the bytes left.
fn taken(framing: Framing, wire: &[u8], step: usize) -> Result<(String, bool, usize), StatusCode> {
    let (mut body, mut buf, mut out) = (Body::new(framing), BytesMut::new(), BytesMut::new());
    for piece in wire.chunks(step) {
        buf.extend_from_slice(piece);
        body.take(&mut buf, &mut out, usize::MAX)?;
    }
    let out = String::from_utf8_lossy(&out).into_owned();
    Ok((out, body.is_ended(), buf.len()))
}

#[test]
fn body_survives_any_fragmentation() {
    let chunked: &[u8] = b"3\r\nabc\r\n0A ;x=\"y\"\r\n0123456789\r\n0\r\nA: b\r\n\r\nREST";
    for step in 1..=chunked.len() {
        let found = taken(Framing::Chunked, chunked, step).unwrap();
        assert_eq!(found, ("abc0123456789".to_owned(), true, 4), "{step}");
        let found = taken(Framing::Length(5), b"abcdeREST", step).unwrap();
        assert_eq!(found, ("abcde".to_owned(), true, 4), "{step}");
    }
    assert!(taken(Framing::Length(0), b"", 1).unwrap().1);
    assert!(!taken(Framing::Chunked, b"3\r\nab", 1).unwrap().1);
}

#[test]
fn malformed_chunks_are_rejected() {
    let long = format!("1;{}\r\n", "x".repeat(SIZE_LINE_MAX));
    let trailers = format!("0\r\nA: {}\r\n\r\n", "x".repeat(TRAILERS_MAX));
    for wire in [
        "\r\n",
        "x\r\n",
        "-1\r\n",
        "+1\r\n",
        "1\n",
        "0x1\r\n",
        " 1\r\n",
        "1\r\nab\r\n",
        "1\r\na\n",
        "fffffffffffffffff\r\n",
        &long,
        &trailers,
    ] {
        for step in [1, wire.len()] {
            let found = taken(Framing::Chunked, wire.as_bytes(), step);
            assert_eq!(found, Err(StatusCode::BAD_REQUEST), "{wire:?}");
        }
    }
}

#[test]
fn body_read_respects_output_limit() {
    let mut body = Body::new(Framing::Chunked);
    let (mut buf, mut out) = (
        BytesMut::from(&b"4\r\nabcd\r\n0\r\n\r\n"[..]),
        BytesMut::new(),
    );
    body.take(&mut buf, &mut out, 3).unwrap();
    assert_eq!((&out[..], body.wants_room()), (&b"abc"[..], true));
    body.take(&mut buf, &mut out, 1).unwrap();
    assert_eq!((&out[..], body.is_ended()), (&b"abcd"[..], true));
}

#[test]
fn mutated_bodies_never_panic() {
    let seed = b"3\r\nabc\r\n0a;x\r\n0123456789\r\n0\r\nA: b\r\n\r\n";
    let mut random = Random(3);
    for _ in 0..20_000 {
        let wire = random.mutate(seed);
        let _ = taken(Framing::Chunked, &wire, 1 + wire.len() / 3);
    }
}
