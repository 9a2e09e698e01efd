//! Valid, invalid and randomly mutated request heads.
#![allow(clippy::unwrap_used)]

use testkit::random::Random;

use super::*;

fn head(text: &str) -> Result<Option<Head>, Refused> {
    take_head(&mut BytesMut::from(text.as_bytes()), &mut 0)
}

fn status(text: &str) -> u16 {
    head(text).unwrap_err().status.as_u16()
}

#[test]
fn complete_head_is_consumed_and_body_left() {
    let text = "POST /a/b?x=1&y HTTP/1.1\r\nHost: h\r\nContent-Length: 3\r\n\r\nabcREST";
    for cut in 0..text.find("abc").unwrap() {
        assert!(head(&text[..cut]).unwrap().is_none(), "{cut}");
    }
    let mut buf = BytesMut::from(text.as_bytes());
    let head = take_head(&mut buf, &mut 0).unwrap().unwrap();
    assert_eq!((head.path.as_str(), head.query.as_str()), ("/a/b", "x=1&y"));
    assert_eq!((head.framing, head.keep_alive), (Framing::Length(3), true));
    assert_eq!(buf, "abcREST");
}

#[test]
fn smuggling_and_malformed_heads_are_rejected() {
    let post = |headers: &str| format!("POST / HTTP/1.1\r\nHost: h\r\n{headers}\r\n");
    assert_eq!(
        status(&post("Content-Length: 1\r\nContent-Length: 2\r\n")),
        400
    );
    assert_eq!(status(&post("Content-Length: +1\r\n")), 400);
    assert_eq!(
        status(&post("Content-Length: 1\r\nTransfer-Encoding: chunked\r\n")),
        400
    );
    let chunked = head(&post("Transfer-Encoding: Chunked\r\n")).unwrap();
    assert_eq!(chunked.unwrap().framing, Framing::Chunked);
    for other in [
        "gzip",
        "gzip, chunked",
        "chunked\r\nTransfer-Encoding: chunked",
    ] {
        assert_eq!(
            status(&post(&format!("Transfer-Encoding: {other}\r\n"))),
            501
        );
    }
    let endless = head(&post("Content-Length: 99999999999999999999999\r\n"));
    let endless = endless.unwrap().unwrap();
    assert_eq!(endless.framing, Framing::Length(usize::MAX));
    assert_eq!(status(&post(&"A: b\r\n".repeat(10_001))), 431);
    assert_eq!(
        status(&format!("GET /{} HTTP/1.1\r\n", "x".repeat(HEAD_BYTES_MAX))),
        431
    );
    assert_eq!(status("GET / HTTP/3.0\r\n\r\n"), 505);
    assert_eq!(status("\u{1}\u{2}\r\n\r\n"), 400);
    assert_eq!(status("GET /%zz HTTP/1.0\r\n\r\n"), 400);
    assert_eq!(status("GET / HTTP/1.1\r\n\r\n"), 400);
    assert_eq!(status(&post("Host: other\r\n")), 400);
    assert!(head("GET / HTTP/1.0\r\n\r\n").unwrap().is_some());
}

#[test]
fn head_size_limit_matches_go() {
    let long = format!("A: {}\r\n", "b".repeat(1 << 20));
    for headers in [&long, &"A: b\r\n".repeat(5000)] {
        let text = format!("GET / HTTP/1.1\r\nHost: h\r\n{headers}\r\n");
        assert!(head(&text).unwrap().is_some());
        for cut in [1, 2, 1000, 10_000] {
            assert!(head(&text[..text.len() - cut]).unwrap().is_none());
        }
    }
    let longer = format!("GET / HTTP/1.1\r\nA: {}", "b".repeat(HEAD_BYTES_MAX));
    assert_eq!(status(&longer), 431);
}

#[test]
fn keep_alive_depends_on_http_version() {
    let keep = |version: &str, header: &str| {
        head(&format!("GET / HTTP/{version}\r\nHost: h\r\n{header}\r\n"))
            .unwrap()
            .unwrap()
            .keep_alive
    };
    assert!(keep("1.1", ""));
    assert!(!keep("1.1", "Connection: foo, Close\r\n"));
    assert!(!keep("1.0", ""));
    assert!(keep("1.0", "Connection: keep-alive\r\n"));
}

#[test]
fn mutated_requests_never_panic_and_stay_within_bounds() {
    let seeds: [&[u8]; 3] = [
        b"GET /health?serializable=true HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n",
        b"POST /v3/kv/range HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\n\
          Expect: 100-continue\r\n\r\n{}{}",
        b"HEAD http://h/x HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n",
    ];
    let mut random = Random(1);
    let mut taken = 0;
    for i in 0..30_000 {
        let mut buf = BytesMut::from(&random.mutate(seeds[i % 3])[..]);
        if let Ok(Some(_)) = take_head(&mut buf, &mut 0) {
            taken += 1;
        }
    }
    assert!(
        taken > 1000,
        "{taken}: the mutations are too wild to test anything"
    );
}

/// httparse skips them, so each further one would have all of them parsed again.
#[test]
fn endless_blank_lines_before_a_request_are_rejected() {
    let mut buf = BytesMut::from(&[b'\n'; SMALL_HEAD_BYTES + 1][..]);
    let refused = take_head(&mut buf, &mut 0).unwrap_err();
    assert_eq!(refused.status, StatusCode::BAD_REQUEST);
}

#[test]
fn a_large_head_sent_byte_by_byte_is_searched_once() {
    let text = format!(
        "GET /x HTTP/1.1\r\nHost: h\r\nX: {}\r\n\r",
        "x".repeat(2 * SMALL_HEAD_BYTES)
    );
    let (first, rest) = text.as_bytes().split_at(SMALL_HEAD_BYTES);
    let (mut buf, mut searched) = (BytesMut::from(first), 0);
    for byte in rest {
        buf.extend_from_slice(&[*byte]);
        assert!(take_head(&mut buf, &mut searched).unwrap().is_none());
        assert_eq!(searched, buf.len());
    }
    buf.extend_from_slice(b"\n");
    assert_eq!(
        take_head(&mut buf, &mut searched).unwrap().unwrap().path,
        "/x"
    );
    assert_eq!((buf.len(), searched), (0, 0));
}
