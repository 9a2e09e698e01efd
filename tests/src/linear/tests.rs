//! Each kind of violation is detected.
#![allow(clippy::unwrap_used)]

use std::time::{Duration, Instant};

use super::*;

/// A store in which `k` is written at revisions 2, 3 and 4.
fn history() -> History {
    let put = |value: &'static str| vec![(Bytes::from("k"), Some(Bytes::from(value)))];
    let mut history = History::default();
    history.revisions = BTreeMap::from([(2, put("a")), (3, put("b")), (4, put("c"))]);
    history
}

fn asked(from: u64, to: Option<u64>, what: OpKind) -> Operation {
    static BEGAN: std::sync::OnceLock<Instant> = std::sync::OnceLock::new();
    let at = |second| *BEGAN.get_or_init(Instant::now) + Duration::from_secs(second);
    Operation {
        began: at(from),
        ended: to.map(at),
        key: "k".into(),
        what,
    }
}

fn put(value: &'static str, revision: Option<i64>) -> OpKind {
    let (value, over) = (value.into(), None);
    OpKind::Put {
        value,
        over,
        revision,
    }
}

fn read(value: &'static str, at: i64, revision: i64) -> OpKind {
    let found = Some((value.into(), at));
    OpKind::Read { found, revision }
}

#[test]
fn linearizable_history_passes() {
    let over = |over, value: &'static str, revision| OpKind::Put {
        value: value.into(),
        over: Some(over),
        revision,
    };
    let answers = [
        asked(0, Some(9), put("a", Some(2))),
        // Unacknowledged puts may or may not have taken effect.
        asked(1, None, put("b", None)),
        asked(1, None, put("never", None)),
        asked(2, Some(3), read("a", 2, 2)),
        asked(4, Some(5), over(3, "c", Some(4))),
        asked(
            4,
            Some(6),
            OpKind::Refused {
                over: 2,
                revision: 3,
            },
        ),
        asked(7, Some(8), read("c", 4, 4)),
    ];
    check(&history(), &answers).unwrap();
}

#[test]
fn non_linearizable_histories_are_detected() {
    let over = |over, revision| OpKind::Put {
        value: "c".into(),
        over: Some(over),
        revision,
    };
    let wrong: [(&str, &[Operation]); 8] = [
        ("lost", &[asked(0, Some(1), put("d", Some(5)))]),
        ("elsewhere", &[asked(0, Some(1), put("a", Some(3)))]),
        ("not what was there", &[asked(0, Some(1), read("a", 2, 3))]),
        (
            "nothing where something was",
            &[asked(
                0,
                Some(1),
                OpKind::Read {
                    found: None,
                    revision: 2,
                },
            )],
        ),
        ("over another", &[asked(0, Some(1), over(2, Some(4)))]),
        (
            "refused though it was so",
            &[asked(
                0,
                Some(1),
                OpKind::Refused {
                    over: 3,
                    revision: 3,
                },
            )],
        ),
        (
            "stale",
            &[
                asked(0, Some(1), put("c", Some(4))),
                asked(2, Some(3), read("b", 3, 3)),
            ],
        ),
        (
            "done before it was asked",
            &[
                asked(0, Some(1), read("b", 3, 3)),
                asked(2, None, put("b", None)),
            ],
        ),
    ];
    for (what, answers) in wrong {
        assert!(check(&history(), answers).is_err(), "{what}");
    }
    let mut twice = history();
    let again = twice.revisions[&2].clone();
    twice.revisions.insert(5, again);
    assert!(check(&twice, &[]).is_err());
}

#[test]
fn partial_txn_is_detected() {
    let both = |revision| OpKind::PutAll {
        pairs: vec![("j".into(), "x".into()), ("k".into(), "b".into())],
        revision,
    };
    let mut whole = history();
    let changes = whole.revisions.get_mut(&3).unwrap();
    changes.push(("j".into(), Some("x".into())));
    for revision in [None, Some(3)] {
        let operations = [asked(0, None, both(revision))];
        check(&whole, &operations).unwrap();
        assert!(check(&history(), &operations).is_err());
    }
}
