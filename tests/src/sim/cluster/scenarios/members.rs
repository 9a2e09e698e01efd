//! Changes of the membership that meet a change of leader, a restart or a lost disk.

use super::*;

#[test]
fn member_removed_from_pair_exits_on_restart() {
    scenario(2, |cluster| {
        let [_, removed] = cluster.started();
        cluster.change_members(removed.id, false);
        cluster.wait(5);
        cluster.changed().unwrap();
        assert!(!removed.is_member.replace(true));
        cluster.started::<1>();
        assert!(!removed.is_member.get());
    });
}

#[test]
fn truncated_removal_evicts_no_member() {
    scenario(3, |cluster| {
        let [leader] = cluster.started();
        let (added, members) = cluster.add();
        cluster.isolate(leader);
        cluster.change_members(added.id, false);
        cluster.wait(10);
        // It hears no leader, so it asks everybody for the members.
        let id = added.id;
        cluster.net.cut.take();
        cluster.drop_if(move |to, it| to == id && is_for_group(it));
        cluster.start_added(added, &members);
        cluster.wait(10);
        assert!(added.is_member.get());
    });
}

#[test]
fn restarted_leader_ignores_uncommitted_removal() {
    scenario(3, |cluster| {
        let [leader] = cluster.started();
        let learner = cluster.add_learner();
        cluster.drop_if(|_, it| replicates(it));
        cluster.change_members(learner.id, false);
        cluster.wait(1);
        cluster.crash(leader, true);
        cluster.net.drops.take();
        cluster.wait(10);
        // Neither hears the successor, so the learner asks everybody for the members.
        let ids = [leader.id, learner.id];
        cluster.drop_if(move |to, it| ids.contains(&to) && is_for_group(it));
        cluster.start(leader);
        cluster.wait(10);
        assert!(learner.is_member.get());
    });
}

#[test]
fn new_leader_replicates_to_member_added_before_it() {
    scenario(3, |cluster| {
        let [leader, behind, _] = cluster.started();
        cluster.withhold(&[(behind, 1)]);
        let (added, members) = cluster.add();
        force_transfer(&cluster.net.serving(leader.id).unwrap()[0], behind.id);
        cluster.pass(Duration::from_millis(200)).unwrap();
        cluster.net.drops.take();
        assert_eq!(cluster.elected::<1>()[0].id, behind.id);
        cluster.start_added(added, &members);
    });
}

#[test]
fn new_leader_completes_inherited_voter_changes() {
    scenario(3, |cluster| {
        let [leader, next, other] = cluster.started();
        let cores = cluster.net.serving(leader.id).unwrap();
        let term = cores[0].context().status.term();
        let (added, members) = cluster.add();
        // The joint configuration reaches the other members, but cannot commit in this term.
        cluster.drop_if(move |_, it| {
            matches!(it, PeerMessage::Log(shard, LogMessage::Appended { term: of, .. })
                if shard.0 == 0 && *of == term)
        });
        cluster.change_members(other.id, false);
        cluster.pass(Duration::from_millis(100)).unwrap();
        force_transfer(&cores[0], next.id);
        assert_eq!(cluster.elected::<1>()[0].id, next.id);
        cluster.start_added(added, &members);
        cluster.wait(10);
        assert!(added.serves.get());
    });
}

#[test]
fn late_joiner_keeps_peers_across_restart() {
    // It restarts with no entries, or with only the founders' membership.
    for entries in [0, 1] {
        scenario(1, |cluster| {
            let [founder] = cluster.started();
            let (second, members) = cluster.add();
            cluster.start_added(second, &members);
            // The first request only makes the founder hand over.
            for _ in 0..2 {
                cluster.wait(5);
                cluster.change_members(founder.id, false);
                let _ = cluster.changed();
            }
            cluster.wait(5);
            assert!(!founder.is_member.get());
            let (third, members) = cluster.add();
            cluster.drop_if(move |_, it| extends(it).is_some_and(|(_, len)| len > entries));
            cluster.start_added(third, &members);
            cluster.wait(5);
            cluster.crash(third, true);
            // As with the real flags, from which the ID of an added member cannot be derived.
            third.named.replace(Some(vec![MemberId(99)]));
        });
    }
}

#[test]
fn wiped_learner_cannot_be_promoted() {
    scenario(1, |cluster| {
        cluster.started::<1>();
        let learner = cluster.add_learner();
        cluster.withhold(&[(learner, 1)]);
        cluster.wipe(learner);
        cluster.change_members(learner.id, true);
        assert_eq!(cluster.changed(), Err(Error::LearnerNotReady));
    });
}

#[test]
fn a_learner_serves_again_after_its_promotion_was_truncated() {
    scenario(3, |cluster| {
        let [leader] = cluster.started();
        let learner = cluster.add_learner();
        let id = learner.id;
        cluster.drop_if(move |to, it| to != id && replicates(it));
        cluster.change_members(id, true);
        cluster.wait(1);
        cluster.crash(leader, true);
        cluster.crash(learner, true);
        cluster.net.drops.take();
        cluster.wait(10);
    });
}
