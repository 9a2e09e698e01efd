//! Validation and results of membership changes.

use super::*;

const LEADER: MemberId = MemberId(1);

fn set(ids: &[u64]) -> BTreeSet<MemberId> {
    ids.iter().copied().map(MemberId).collect()
}

/// Builds started voters `1..=voters`, plus learner 9 if `learns`.
fn members(voters: u64, learns: bool) -> Members {
    let peer = |id: u64| Peer {
        name: format!("m{id}"),
        peer_urls: vec![format!("http://h{id}:2380")],
        client_urls: Vec::new(),
        level: 8,
    };
    let ids: Vec<u64> = (1..=voters).collect();
    let all = ids.iter().copied().chain(learns.then_some(9));
    Members {
        voters: vec![set(&ids)],
        peers: all.map(|id| (MemberId(id), peer(id))).collect(),
        ..Members::default()
    }
}

fn add(member: u64, is_learner: bool) -> ChangeMembers {
    ChangeMembers::Add {
        member: MemberId(member),
        peer_urls: vec![format!("http://h{member}:2380")],
        is_learner,
    }
}

#[test]
fn added_voter_is_pending_until_caught_up() {
    let after = changed(&members(3, false), &add(4, false), 1).expect("it can be added");
    assert_eq!(after.last_voters(), set(&[1, 2, 3]));
    assert!(!after.is_learner(MemberId(4)));
    assert_eq!(
        changed(&after, &ChangeMembers::Promote(MemberId(4)), 1),
        Err(Error::NotLearner)
    );
    changed(&after, &add(5, true), 1).expect("a pending voter is not one of the learners");
    let publish = ChangeMembers::Describe(MemberId(4), after.peers[&MemberId(1)].clone());
    let after = changed(&after, &publish, 1).expect("it is a member");
    assert_eq!(after.last_voters(), set(&[1, 2, 3, 4]));
    let after = changed(&members(3, false), &add(4, true), 1).expect("it can be added");
    let after = changed(&after, &publish, 1).expect("it is a member");
    assert_eq!(after.last_voters(), set(&[1, 2, 3]));
    assert!(after.is_learner(MemberId(4)));
    let promoted = changed(&after, &ChangeMembers::Promote(MemberId(4)), 1).expect("it learns");
    assert_eq!(promoted.last_voters(), set(&[1, 2, 3, 4]));
}

#[test]
fn invalid_changes_fail_as_in_etcd() {
    let three = members(3, true);
    let refused = |change: &ChangeMembers| changed(&three, change, 1).expect_err("refused");
    assert_eq!(refused(&add(3, false)), Error::MemberExists);
    assert_eq!(refused(&add(4, true)), Error::TooManyLearners);
    assert_eq!(
        refused(&ChangeMembers::Remove(MemberId(7))),
        Error::MemberNotFound
    );
    assert_eq!(
        refused(&ChangeMembers::Promote(MemberId(7))),
        Error::MemberNotFound
    );
    assert_eq!(
        refused(&ChangeMembers::Promote(MemberId(2))),
        Error::NotLearner
    );
    let moved = ChangeMembers::Move {
        member: LEADER,
        peer_urls: vec!["http://h2:2380".to_owned()],
    };
    assert_eq!(refused(&moved), Error::PeerUrlExists);
}

#[test]
fn removed_member_id_cannot_be_reused() {
    let after =
        changed(&members(3, false), &ChangeMembers::Remove(MemberId(2)), 1).expect("it goes");
    assert_eq!(after.last_voters(), set(&[1, 3]));
    let again = changed(&after, &add(2, false), 1);
    assert_eq!(again, Err(Error::MemberNotFound));
}

#[test]
fn change_that_loses_quorum_is_rejected() {
    let check = |members: &Members, heard: &[u64], change: &ChangeMembers| {
        check_health(
            members,
            LEADER,
            &Vec::from_iter(set(heard)),
            1 + heard.len(),
            change,
        )
    };
    // A single-member cluster may always add a second member.
    assert_eq!(check(&members(1, false), &[], &add(2, false)), Ok(()));
    let sole = check(&members(1, false), &[], &ChangeMembers::Remove(MemberId(1)));
    assert_eq!(sole, Err(Error::NotEnoughStarted));
    let three = members(3, true);
    assert_eq!(check(&three, &[2, 3], &add(4, false)), Ok(()));
    let lame = check(&three, &[2], &add(4, false));
    assert_eq!(lame, Err(Error::Unhealthy));
    // An unreachable member may be removed; one needed for quorum may not.
    assert_eq!(
        check(&three, &[2], &ChangeMembers::Remove(MemberId(3))),
        Ok(())
    );
    let needed = check(&three, &[2], &ChangeMembers::Remove(MemberId(2)));
    assert_eq!(needed, Err(Error::Unhealthy));
    assert_eq!(
        check(&three, &[2], &ChangeMembers::Remove(MemberId(9))),
        Ok(())
    );
    // Members that have only just connected do not count as healthy.
    let early =
        |change: &ChangeMembers| check_health(&three, LEADER, &[2, 3].map(MemberId), 1, change);
    assert_eq!(early(&add(4, false)), Err(Error::Unhealthy));
    assert_eq!(
        early(&ChangeMembers::Remove(MemberId(2))),
        Err(Error::Unhealthy)
    );
    // A member that never started counts as down.
    let mut unstarted = members(2, false);
    unstarted
        .peers
        .get_mut(&MemberId(2))
        .expect("a member")
        .name
        .clear();
    let third = check(&unstarted, &[2], &add(3, false));
    assert_eq!(third, Err(Error::NotEnoughStarted));
}

#[test]
fn cluster_level_follows_upgrade_and_downgrade() {
    let describe = |before: &Members, member: u64, level: u16| {
        let member = MemberId(member);
        let peer = Peer {
            level,
            ..before.peers[&member].clone()
        };
        changed(before, &ChangeMembers::Describe(member, peer), 1)
    };
    let downgrade = |before: &Members, to| changed(before, &ChangeMembers::Downgrade(to), 1);
    let mut members = members(3, false);
    for member in 1..=3 {
        assert_eq!(members.level(), 8);
        assert_eq!(downgrade(&members, 7), Err(Error::InvalidDowngrade));
        members = describe(&members, member, 9).unwrap();
    }
    assert_eq!(members.level(), 9);
    assert!(matches!(describe(&members, 1, 8), Err(Error::Outdated(_))));
    // A member that has not published its level blocks the upgrade.
    let more = changed(&members, &add(4, false), 1).unwrap();
    let more = (1..=3).fold(more, |more, id| describe(&more, id, 10).unwrap());
    assert_eq!(more.level(), 9);
    let fewer = changed(&more, &ChangeMembers::Remove(MemberId(4)), 1).unwrap();
    assert_eq!(fewer.level(), 10);

    assert_eq!(downgrade(&members, 7), Err(Error::InvalidDowngrade));
    let back = downgrade(&members, 8).unwrap();
    assert_eq!((back.level(), back.downgrade), (8, 8));
    let off = downgrade(&back, 0).unwrap();
    assert_eq!((off.level(), off.downgrade), (9, 0));
    // The downgrade ends once all members run the older release. They may then upgrade again.
    let back = (1..=3).fold(back, |back, id| describe(&back, id, 8).unwrap());
    assert_eq!((back.level(), back.downgrade), (8, 0));
    let again = (1..=3).fold(back, |back, id| describe(&back, id, 9).unwrap());
    assert_eq!(again.level(), 9);
}

#[test]
fn stored_level_below_the_oldest_counts_as_the_oldest_and_rises() {
    for (level, downgrade) in [(0, 0), (7, 0), (7, 7)] {
        let mut members = Members {
            level,
            downgrade,
            ..members(3, false)
        };
        members.peers.values_mut().for_each(|it| it.level = level);
        for member in (1..=3).map(MemberId) {
            assert_eq!(members.level(), 8);
            let peer = Peer {
                level: 9,
                ..members.peers[&member].clone()
            };
            members = changed(&members, &ChangeMembers::Describe(member, peer), 1).unwrap();
        }
        assert_eq!((members.level(), members.downgrade), (9, 0));
    }
}
