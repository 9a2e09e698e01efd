//! Round trips of everything a group logs.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;

use testkit::mutate;

use super::*;

const AT: LogId = LogId { term: 4, index: 9 };

const VOTE_OF_7: Vote = Vote {
    term: 4,
    member: MemberId(7),
};

fn members() -> Members {
    let peer = Peer {
        name: "a".into(),
        peer_urls: vec!["http://localhost:2380".into()],
        client_urls: vec!["http://localhost:2379".into(), "x".into()],
        level: 8,
    };
    Members {
        voters: vec![BTreeSet::from([MemberId(7)])],
        peers: BTreeMap::from([(MemberId(7), peer)]),
        pending_voters: BTreeSet::new(),
        lineage: 0,
        version: 3,
        removed: BTreeSet::from([MemberId(5), MemberId(6)]),
        level: 8,
        downgrade: 7,
    }
}

#[test]
fn entries_round_trip() {
    let payloads = [
        Payload::Blank,
        Payload::Batch("batch".into()),
        Payload::Members(members().into()),
        Payload::Members(Arc::new(Members {
            pending_voters: BTreeSet::from([MemberId(7)]),
            ..members()
        })),
        Payload::Members(Arc::new(Members {
            lineage: 5,
            ..members()
        })),
    ];
    for payload in payloads {
        let entry = Entry { id: AT, payload };
        let (head, bytes) = entry_frame(GroupId(2), &entry);
        assert_eq!((head.group, head.term, head.index), (GroupId(2), 4, 9));
        assert_eq!(read_entry(&head, bytes.to_bytes()).unwrap(), entry);
    }
}

/// Those are the founders, whatever has changed since.
#[test]
fn format_2_members_above_group_0_are_ignored() {
    let (group, image) = (GroupId(1), put_members(&members()));
    let entry = read_entry(&head(group, MEMBERSHIP, AT), image.clone()).unwrap();
    assert_eq!(entry.payload, Payload::Blank);
    assert_eq!(read_checkpointed(group, &image), None);
    assert_eq!(read_checkpointed(GroupId(0), &image), Some(members()));
    let own = put_checkpointed(group, &members());
    assert_eq!(read_checkpointed(group, &own), Some(members()));
}

#[test]
fn votes_round_trip() {
    let (head, mut bytes) = vote_frame(GroupId(1), VOTE_OF_7);
    assert_eq!(read_vote(&head, &bytes), Some((VOTE_OF_7, false)));
    // Early versions set this byte if the candidate had won.
    bytes[8] = 1;
    assert_eq!(read_vote(&head, &bytes), Some((VOTE_OF_7, true)));
    assert_eq!(read_vote(&head, b"short"), None);
}

#[test]
fn truncated_membership_is_rejected() {
    let members = members();
    let bytes = put_members(&members);
    // Records from early versions end at these two offsets.
    let second = bytes.len() - 3 * size_of::<u16>();
    let first = second - (size_of::<u64>() + size_of::<u32>() + 2 * size_of::<u64>());
    for cut in (0..bytes.len()).filter(|cut| ![first, second].contains(cut)) {
        assert_eq!(read_members(bytes.slice(..cut)), None, "cut at {cut}");
    }
    for end in [first, second] {
        let read = read_members(bytes.slice(..end)).unwrap();
        assert_eq!(
            read.peers[&MemberId(7)].peer_urls,
            members.peers[&MemberId(7)].peer_urls
        );
    }
}

#[test]
fn mutated_payloads_fail_or_round_trip() {
    let members = put_members(&members());
    let (_, vote) = vote_frame(GroupId(1), VOTE_OF_7);
    mutate::feed(13, 20_000, &[&members, &vote], |bytes| {
        for kind in 0..=9 {
            let head = head(GroupId(1), kind, AT);
            if let Some(entry) = read_entry(&head, Bytes::copy_from_slice(bytes)) {
                assert!([NORMAL, BLANK, MEMBERSHIP, VOTERS].contains(&kind));
                assert_eq!(entry.id, AT);
            }
            if let Some((vote, _)) = read_vote(&head, bytes) {
                assert_eq!(vote_frame(GroupId(1), vote).1[..8], bytes[..8]);
            }
        }
        if let Some(read) = read_members(Bytes::copy_from_slice(bytes)) {
            assert_eq!(read_members(put_members(&read)), Some(read));
        }
    });
}
