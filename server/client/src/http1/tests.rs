//! Tests of where a head ends.

use super::*;

#[test]
fn reading_a_head_leaves_the_body() {
    let sent = response("200 OK", &[("X-One", "1")], "text");
    let mut stream = &sent[..];
    let head = read_head(&mut stream, Duration::MAX).unwrap();
    assert_eq!(stream, b"text");
    let read = Response::parse(&head).unwrap().unwrap();
    assert_eq!((read.code, read.header("x-one")), (200, Some("1")));
    assert_eq!(read.header("content-length"), Some("4"));
}

#[test]
fn an_endless_or_truncated_head_is_no_request() {
    let whole = get("host", "/page?query");
    assert_eq!(method_and_path(&whole), Some(("GET", "/page")));
    let endless = read_head(io::repeat(b'A'), Duration::MAX).unwrap();
    let truncated = read_head(&whole[..whole.len() - 2], Duration::MAX).unwrap();
    assert_eq!(method_and_path(&endless), None);
    assert_eq!(method_and_path(&truncated), None);
}
