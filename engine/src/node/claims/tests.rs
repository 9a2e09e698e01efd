//! Which claims wait for which.

use futures::FutureExt;

use super::Access::{Read, Write};
use super::*;

/// "a" is a key, "a-c" and "a-" are spans, and "7" is a lease.
fn on(what: &'static str, access: Access) -> Footprint {
    let resource = match (what.split_once('-'), what.parse()) {
        (Some((start, "")), _) => Resource::Span(start.into(), None),
        (Some((start, end)), _) => Resource::Span(start.into(), Some(end.into())),
        (None, Ok(lease)) => Resource::Lease(lease),
        (None, Err(_)) => Resource::Key(what.into()),
    };
    Footprint(vec![(resource, access)])
}

fn is_granted(claim: &Claim) -> bool {
    claim.granted().now_or_never() == Some(Ok(()))
}

#[test]
fn claims_conflict_if_they_overlap_and_one_writes() {
    for (a, b, overlap) in [
        ("a", "a", true),
        ("a", "aa", false),
        ("a-c", "a", true),
        ("a-c", "c", false),
        ("b-", "z", true),
        ("b-", "a", false),
        ("a-c", "b-", true),
        ("a-c", "c-d", false),
        ("7", "7", true),
        ("7", "8", false),
        ("7", "-", false),
    ] {
        for (first, second) in [(Read, Read), (Read, Write), (Write, Read), (Write, Write)] {
            for (a, b) in [(a, b), (b, a)] {
                let claims = Claims::default();
                let _held = claims.claim(on(a, first));
                let waits = claims.claim_if_taken(|| on(b, second)).is_some();
                assert_eq!(waits, overlap && (first, second) != (Read, Read), "{a} {b}");
            }
        }
    }
}

#[test]
fn writer_waits_for_all_earlier_readers_and_no_later_one() {
    let claims = Claims::default();
    let all = [("a", Read), ("b", Read), ("a-", Write), ("a", Read)];
    let [first, second, writer, late] = all.map(|(what, how)| claims.claim(on(what, how)));
    drop(second);
    assert!(!is_granted(&writer) && !is_granted(&late));
    drop(first);
    assert!(is_granted(&writer) && !is_granted(&late));
    drop(writer);
    assert!(is_granted(&late));
    drop(late);
    assert!(claims.0.borrow().queues.is_empty());
}

#[test]
fn step_down_fails_only_those_that_wait() {
    let claims = Claims::default();
    let [holder, gone, waiter] = [(); 3].map(|()| claims.claim(on("a", Write)));
    drop(gone);
    assert!(!is_granted(&waiter));
    claims.refuse_waiting();
    assert!(is_granted(&holder));
    drop(holder);
    assert_eq!(waiter.granted().now_or_never(), Some(Err(Error::NoLeader)));
}
