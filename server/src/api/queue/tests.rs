//! Tests of the queue key format.

use super::*;

#[test]
fn keys_match_etcd_client_format() {
    assert_eq!(key(b"vote", 0x32_69ab), "vote/3269ab");
    assert_eq!(key(b"", 10), "/a");
    // Go: fmt.Sprintf("%x", int64(-255)).
    assert_eq!(key(b"vote", -255), "vote/-ff");
    assert_eq!(key(b"a/b", i64::MIN), "a/b/-8000000000000000");
}

#[test]
fn queue_range_covers_only_its_prefix() {
    let range = all(b"vote");
    assert!(range.contains(b"vote/1") && range.contains(b"vote/"));
    assert!(!range.contains(b"vote") && !range.contains(b"vote1") && !range.contains(b"vote0"));
}
