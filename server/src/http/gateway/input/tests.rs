//! JSON values split across reads.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::net::http_body::Framing;

/// Feeds `text` in `step`-byte pieces and returns everything found.
fn all(text: &str, step: usize) -> Vec<String> {
    let mut input = Input::new(Bytes::new(), Body::new(Framing::Length(text.len())), 64);
    let (mut buf, mut found) = (BytesMut::new(), Vec::new());
    for piece in text.as_bytes().chunks(step) {
        buf.extend_from_slice(piece);
        input.take(&mut buf).unwrap();
        loop {
            match input.next() {
                Next::Value(value) => {
                    let text = std::str::from_utf8(&value).unwrap();
                    found.push(text.trim().to_owned());
                }
                Next::NotYet => break,
                Next::End => {
                    found.push("end".to_owned());
                    return found;
                }
                Next::Malformed(_) => {
                    found.push("malformed".to_owned());
                    return found;
                }
            }
        }
    }
    found
}

#[test]
fn json_values_are_split_at_any_fragmentation() {
    let text = r#" {"a":"}{\"\\"} [1,[2]]{} "#;
    for step in 1..=text.len() {
        let found = all(text, step);
        assert_eq!(
            found,
            [r#"{"a":"}{\"\\"}"#, "[1,[2]]", "{}", "end"],
            "{step}"
        );
    }
}

#[test]
fn malformed_json_ends_input() {
    for text in [r#"{"a":1}x"#, r#"{"a":1}{"b"#, r#"{"a":1}{]"#] {
        assert_eq!(all(text, 1), [r#"{"a":1}"#, "malformed"], "{text}");
    }
    let large = format!(r#"{{"a":"{}"}}"#, "x".repeat(100));
    assert_eq!(all(&large, 10), ["malformed"]);
}
