//! Node state round-trips through its checkpoint encoding, and malformed input is rejected.
#![allow(clippy::unwrap_used)]

use testkit::mutate;

use super::*;

fn node_state() -> NodeState {
    let mut node_state = NodeState::new(2);
    node_state.commit(Meta::Compact { revision: 70 }, 0);
    node_state.commit(Meta::Grant { id: 5, ttl_s: 60 }, 0);
    for (member, kind) in [(9, ALARM_NO_SPACE), (9, ALARM_CORRUPT), (3, ALARM_CORRUPT)] {
        let alarm = Meta::Alarm {
            member,
            kind,
            on: true,
        };
        node_state.commit(alarm, 0);
    }
    node_state
}

#[test]
fn state_round_trip() {
    let bytes = node_state().encode();
    let read = NodeState::decode(&bytes, 2).unwrap();
    assert_eq!(read.alarms, node_state().alarms);
    assert_eq!(read.compacted, 70);
    assert_eq!(read.encode(), bytes);
    for cut in 0..bytes.len() {
        assert!(NodeState::decode(&bytes[..cut], 2).is_err(), "cut at {cut}");
    }
}

#[test]
fn unknown_alarm_type_is_rejected() {
    // Sorted `(member, kind)` pairs follow the compaction revision and the alarm count.
    let good = node_state().encode();
    for kind in [0, 3, 257, u64::MAX] {
        let mut bytes = good.clone();
        bytes[24..32].copy_from_slice(&u64::to_le_bytes(kind));
        assert!(NodeState::decode(&bytes, 2).is_err(), "kind {kind}");
    }
}

#[test]
fn mutated_states_fail_or_round_trip() {
    let good = node_state().encode();
    mutate::feed(15, 10_000, &[&good], |bytes| {
        let Ok(read) = NodeState::decode(bytes, 2) else {
            return;
        };
        let again = read.encode();
        assert_eq!(again.len(), bytes.len());
        assert_eq!(again[..16], bytes[..16]);
    });
}
