//! Valid and malformed client frames.
#![allow(clippy::unwrap_used)]

use super::*;

fn masked(first: u8, content: &[u8]) -> Vec<u8> {
    let mask = [1u8, 2, 3, 4];
    let mut out = text(content);
    out[0] = first;
    out[1] |= 0x80;
    let head = out.len() - content.len();
    out.truncate(head);
    out.extend_from_slice(&mask);
    out.extend(content.iter().zip(mask.iter().cycle()).map(|(b, m)| b ^ m));
    out
}

fn read(max: usize, wire: &[u8]) -> (Vec<Received>, Option<End>) {
    let (mut reader, mut buf, mut said) = (Reader::new(max), BytesMut::new(), Vec::new());
    // Feed byte by byte, since a frame may be split anywhere.
    for byte in wire {
        buf.extend_from_slice(&[*byte]);
        match reader.take(&mut buf) {
            Ok(None) => {}
            Ok(Some(next)) => said.push(next),
            Err(end) => return (said, Some(end)),
        }
    }
    (said, None)
}

#[test]
fn handshake_matches_rfc_6455_example() {
    let mut headers = HeaderMap::new();
    assert_eq!(accept(&headers), None);
    headers.insert("sec-websocket-version", "13".try_into().unwrap());
    headers.insert(
        "sec-websocket-key",
        "dGhlIHNhbXBsZSBub25jZQ==".try_into().unwrap(),
    );
    let head = accept(&headers).unwrap();
    assert!(head.contains("Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n"));
    assert!(!head.contains("Bearer"));
    headers.insert(
        "sec-websocket-protocol",
        "Bearer, abc.1".try_into().unwrap(),
    );
    assert_eq!(bearer(&headers), Some("abc.1"));
    assert!(
        accept(&headers)
            .unwrap()
            .ends_with("Sec-WebSocket-Protocol: Bearer\r\n\r\n")
    );
}

#[test]
fn fragmented_messages_allow_interleaved_pings() {
    let long = vec![b'x'; 70_000];
    let wire = [
        masked(0x01, b"he"),
        masked(0x89, b"p"),
        masked(0x80, b"llo"),
        masked(0x8a, b""),
        masked(0x82, &long),
        masked(0x88, b""),
    ];
    let (said, end) = read(100_000, &wire.concat());
    let want = [
        Received::Ping("p".into()),
        Received::Message("hello".into()),
        Received::Message(long.into()),
        Received::Close,
    ];
    assert_eq!((&said[..], end), (&want[..], None));
}

#[test]
fn protocol_violations_close_websocket() {
    let cases = [
        (text(b"unmasked"), End::Protocol),
        (masked(0xc1, b"extension"), End::Protocol),
        (masked(0x80, b"no beginning"), End::Protocol),
        (masked(0x83, b"no kind"), End::Protocol),
        (masked(0x09, b"ping in pieces"), End::Protocol),
        (masked(0x89, &[0; 126]), End::Protocol),
        (
            [masked(0x01, b"a"), masked(0x81, b"b")].concat(),
            End::Protocol,
        ),
        (masked(0x81, &[0; 201]), End::TooLarge),
        (
            [masked(0x01, &[0; 150]), masked(0x80, &[0; 51])].concat(),
            End::TooLarge,
        ),
    ];
    for (wire, end) in cases {
        assert_eq!(read(200, &wire).1, Some(end), "{wire:?}");
    }
}
