//! A known difference excuses no other.

use super::*;
use crate::differ::contest::Watched;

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
            revision: 9,
            loose: false,
        };
        let case = Case {
            watched: &watched,
            ours: &ours,
            theirs: &theirs,
        };
        explain(&case).is_some()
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
