//! Each row matches its own difference and no other.
#![allow(clippy::unwrap_used)]

use testkit::client::{Status, put_op, range_op, txn};

use super::order::{FUTURE, KEY, LEASE};
use super::*;
use crate::differ::contest::Watched;

fn put(lease: i64, ignore_value: bool) -> pb::RequestOp {
    put_op(pb::PutRequest {
        lease,
        ignore_value,
        ..Default::default()
    })
}

fn refused(message: &str) -> Outcome {
    Outcome::Refused(Status {
        code: 5,
        message: message.into(),
    })
}

fn is_explained(version: &str, success: Vec<pb::RequestOp>, ours: &str, theirs: &str) -> bool {
    let txn = txn(success);
    let case = Case::Answer {
        step: &Step::Call(Call::Txn(txn)),
        ours: &refused(ours),
        theirs: &refused(theirs),
    };
    explain(Some(version), &case).is_some()
}

#[test]
fn known_difference_covers_only_txn_check_order() {
    let read = range_op(pb::RangeRequest {
        revision: 9,
        ..Default::default()
    });
    let both = vec![read.clone(), put(1, false)];
    let turned = vec![put(1, false), read];
    assert!(is_explained("3.5.1", both.clone(), FUTURE, LEASE));
    assert!(!is_explained("3.6.0", both, FUTURE, LEASE));
    assert!(is_explained("3.6.0", vec![put(1, true)], LEASE, KEY));
    assert!(!is_explained("3.7.0", vec![put(1, true)], LEASE, KEY));
    assert!(!is_explained("3.5.1", turned.clone(), FUTURE, LEASE));
    assert!(!is_explained("3.5.1", turned, LEASE, FUTURE));
    assert!(!is_explained("3.5.1", vec![put(1, true)], KEY, LEASE));
    let apart = vec![put(1, false), put(0, true)];
    assert!(!is_explained("3.5.1", apart, LEASE, KEY));
    assert!(!is_explained("3.5.1", vec![put(1, false)], KEY, LEASE));
    assert!(!is_explained("3.5.1", vec![put(1, true)], LEASE, "other"));
}

fn told(events: &[(i32, i64)]) -> Vec<pb::WatchResponse> {
    let event = |(kind, mod_revision): &(i32, i64)| pb::Event {
        r#type: *kind,
        kv: Some(pb::KeyValue {
            mod_revision: *mod_revision,
            ..Default::default()
        }),
        prev_kv: None,
    };
    let response = pb::WatchResponse {
        events: events.iter().map(event).collect(),
        ..Default::default()
    };
    vec![response]
}

#[test]
fn known_difference_covers_only_compacted_deletes() {
    let lacks = |start_revision, ours: &[_], theirs: &[_]| {
        let create = pb::WatchCreateRequest {
            start_revision,
            ..Default::default()
        };
        let watched = Watched {
            create,
            compacted: 5,
            revision: 9,
            loose: false,
        };
        let (ours, theirs) = (told(ours), told(theirs));
        let case = Case::Watch {
            watched: &watched,
            ours: &ours,
            theirs: &theirs,
        };
        explain(Some("3.5.1"), &case).is_some()
    };
    assert!(lacks(5, &[(1, 5), (0, 6)], &[(0, 6)]));
    assert!(!lacks(4, &[(1, 5), (0, 6)], &[(0, 6)]));
    assert!(!lacks(5, &[(0, 5), (0, 6)], &[(0, 6)]));
    assert!(!lacks(5, &[(1, 5), (1, 6)], &[(1, 5)]));
}

#[test]
fn etcd_may_send_only_its_first_history_without_fragments() {
    let whole = |revision| told(&[(0, revision), (0, revision + 1)]);
    let parts = |revision| {
        let mut parts = [told(&[(0, revision)]), told(&[(0, revision + 1)])].concat();
        parts[0].fragment = true;
        parts
    };
    let is_known = |fragment, ours: Vec<_>, theirs: Vec<_>| {
        let create = pb::WatchCreateRequest {
            fragment,
            ..Default::default()
        };
        let watched = Watched {
            create,
            compacted: 1,
            revision: 9,
            loose: false,
        };
        let case = Case::Watch {
            watched: &watched,
            ours: &ours,
            theirs: &theirs,
        };
        explain(Some("3.7.3"), &case).is_some()
    };
    assert!(is_known(true, parts(5), whole(5)));
    assert!(!is_known(false, parts(5), whole(5)), "not asked for");
    assert!(!is_known(true, whole(5), parts(5)), "Stoa must cut");
    assert!(!is_known(true, parts(5), whole(6)), "other events");
    assert!(!is_known(true, parts(10), whole(10)), "live events");
    assert!(!is_known(
        true,
        [parts(5), parts(7)].concat(),
        [parts(5), whole(7)].concat()
    ));
}

#[test]
fn referenced_golden_scripts_exist() {
    for row in TABLE {
        if let Handling::Golden(name) = row.met {
            let path = crate::differ::golden::dir().join(format!("{name}.txt"));
            assert!(path.exists(), "{}: no {}", row.what, path.display());
        }
    }
}
