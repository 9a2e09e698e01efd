//! Requests that are malformed under RFC 9113 must not reach the handler.

use super::*;
use crate::hpack::{Encoder, Field};

fn block(fields: &[(&str, &str)]) -> Vec<u8> {
    let (mut encoder, mut out) = (Encoder::default(), Vec::new());
    for (name, value) in fields {
        encoder.unique(Field::new(name.as_bytes(), value.as_bytes()), &mut out);
    }
    out
}

/// Encodes valid request headers, omitting `without` and appending `with`.
fn request(without: &str, with: &[(&str, &str)]) -> Vec<u8> {
    let good = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", "/a"),
        (":authority", "http://any:text"),
    ];
    let kept = good.iter().filter(|(name, _)| *name != without);
    block(&kept.chain(with).copied().collect::<Vec<_>>())
}

const OPEN: u8 = flag::END_HEADERS;
const WHOLE: u8 = flag::END_HEADERS | flag::END_STREAM;

#[test]
fn malformed_headers_reset_stream() {
    let cases = [
        ("good", request("", &[]), true),
        ("no authority", request(":authority", &[]), true),
        (
            "a length of 0",
            request("", &[("content-length", "0")]),
            true,
        ),
        ("no method", request(":method", &[]), false),
        ("no scheme", request(":scheme", &[]), false),
        ("no path", request(":path", &[]), false),
        ("an empty path", request(":path", &[(":path", "")]), false),
        ("two methods", request("", &[(":method", "POST")]), false),
        ("two schemes", request("", &[(":scheme", "http")]), false),
        ("two paths", request("", &[(":path", "/a")]), false),
        (
            "two authorities",
            request("", &[(":authority", "a")]),
            false,
        ),
        ("an answer's", request("", &[(":status", "200")]), false),
        ("an unknown one", request("", &[(":any", "1")]), false),
        ("a length", request("", &[("content-length", "1")]), false),
        ("no length", request("", &[("content-length", "-0")]), false),
    ];
    for (name, fields, good) in cases {
        let mut server = Side::new(Role::Server, Config::default());
        server.hear(PREFACE, 24).unwrap();
        server.hear(&frame(kind::SETTINGS, 0, 0, &[]), 9).unwrap();
        server.take();
        let open = frame(kind::HEADERS, WHOLE, 1, &fields);
        server.hear(&open, usize::MAX).unwrap();
        assert_eq!(server.notes.opened.len(), usize::from(good), "{name}");
        let reset = frame(kind::RST_STREAM, 0, 1, &[0, 0, 0, 1]);
        let want = if good { vec![] } else { reset };
        assert_eq!(server.take(), want, "{name}");
    }
}

#[test]
fn content_length_mismatch_resets_stream() {
    let length = |n: &str| {
        frame(
            kind::HEADERS,
            OPEN,
            1,
            &request("", &[("content-length", n)]),
        )
    };
    let data = |end: u8, bytes: &[u8]| frame(kind::DATA, end, 1, bytes);
    let trailers = || frame(kind::HEADERS, WHOLE, 1, &block(&[("x", "1")]));
    let padded = frame(kind::DATA, flag::PADDED | 1, 1, &[2, b'a', b'b', 0, 0]);
    let good = Ok(vec![]);
    let bad = Ok(vec![Code::PROTOCOL_ERROR.0]);
    let cases: Vec<Case> = vec![
        ("as said", vec![length("2"), data(1, b"ab")], good.clone()),
        (
            "in two",
            vec![length("2"), data(0, b"a"), data(1, b"b")],
            good.clone(),
        ),
        ("padded", vec![length("2"), padded], good.clone()),
        (
            "with trailers",
            vec![length("2"), data(0, b"ab"), trailers()],
            good.clone(),
        ),
        ("not ended", vec![length("3"), data(0, b"ab")], good),
        ("too long", vec![length("1"), data(0, b"ab")], bad.clone()),
        ("too short", vec![length("3"), data(1, b"ab")], bad.clone()),
        (
            "in two",
            vec![length("3"), data(0, b"a"), data(1, b"b")],
            bad.clone(),
        ),
        (
            "trailers too soon",
            vec![length("3"), data(0, b"ab"), trailers()],
            bad,
        ),
    ];
    for (name, frames, want) in cases {
        assert_eq!(hear(&frames), want, "{name}");
    }
}

#[test]
fn trailer_pseudo_headers_and_self_dependency_fail() {
    let open = || frame(kind::HEADERS, OPEN, 1, &request("", &[]));
    let trailers = |fields: &[(&str, &str)]| frame(kind::HEADERS, WHOLE, 1, &block(fields));
    let priority = |on: u32, id| [&u32::to_be_bytes(on)[..], &[id]].concat();
    let own = [priority(1, 0), request("", &[])].concat();
    let other = [priority(3, 0), request("", &[])].concat();
    let with_priority = OPEN | flag::PRIORITY;
    let bad = Ok(vec![Code::PROTOCOL_ERROR.0]);
    let cases: Vec<Case> = vec![
        (
            "trailers",
            vec![open(), trailers(&[("x", "1")])],
            Ok(vec![]),
        ),
        (
            "a path",
            vec![open(), trailers(&[(":path", "/")])],
            bad.clone(),
        ),
        (
            "a method",
            vec![open(), trailers(&[(":method", "POST")])],
            bad.clone(),
        ),
        (
            "on itself",
            vec![frame(kind::HEADERS, with_priority, 1, &own)],
            bad.clone(),
        ),
        (
            "on another",
            vec![frame(kind::HEADERS, with_priority, 1, &other)],
            Ok(vec![]),
        ),
        (
            "later on itself",
            vec![
                open(),
                frame(kind::PRIORITY, 0, 1, &priority(0x8000_0001, 9)),
            ],
            bad,
        ),
        (
            "on itself, never opened",
            vec![frame(kind::PRIORITY, 0, 1, &priority(1, 9))],
            Err(Code::PROTOCOL_ERROR),
        ),
    ];
    for (name, frames, want) in cases {
        assert_eq!(hear(&frames), want, "{name}");
    }
}

#[test]
fn late_headers_on_reset_stream_are_ignored() {
    let bad = frame(kind::HEADERS, OPEN, 1, &request(":path", &[]));
    let late = frame(kind::HEADERS, WHOLE, 1, &block(&[("x", "1")]));
    assert_eq!(hear(&[bad, late]), Ok(vec![Code::PROTOCOL_ERROR.0]));
}
