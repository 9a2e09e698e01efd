//! Linearizable reads on core 1, whose own group confirms the leader.

use engine::keys::KeyRange;
use engine::request::RangeRequest;

use super::*;

impl Cluster {
    fn started_on_two_cores(&self) -> [&Member; 3] {
        self.members().for_each(|it| it.executors.set((2, 1)));
        let members = self.started();
        assert!(self.put(1).is_some());
        for member in members {
            assert_eq!(self.read_on_core_1(member), Some(self.revision_of(member)));
        }
        members
    }

    fn revision_of(&self, member: &Member) -> i64 {
        self.net.serving(member.id).unwrap()[0].revision()
    }

    /// The revision of a read's response, if that arrives well within an election timeout.
    fn read_on_core_1(&self, member: &Member) -> Option<i64> {
        let cores = self.net.serving(member.id).unwrap();
        let patience = cores[0].context().timing.election() / 3;
        let request = RangeRequest::all(KeyRange::One(key_in(1).into()));
        let read = async move { cores[1].reads.range(&request).await };
        let read = spawn_in(member.life.get(), read);
        self.pass(patience).unwrap();
        Some(read.take()?.ok()?.revision)
    }
}

#[test]
fn reads_need_no_message_of_group_0() {
    scenario(3, |cluster| {
        for member in cluster.started_on_two_cores() {
            let written = cluster.put(1).unwrap();
            cluster.drop_if(|_, message| message.shard().0 == 0);
            assert_eq!(cluster.read_on_core_1(member), Some(written));
            cluster.net.drops.take();
        }
    });
}

#[test]
fn isolated_leader_answers_no_read() {
    scenario(3, |cluster| {
        let [leader, ..] = cluster.started_on_two_cores();
        cluster.isolate(leader);
        assert_eq!(cluster.read_on_core_1(leader), None);
    });
}

#[test]
fn follower_of_an_isolated_leader_answers_no_read() {
    scenario(5, |cluster| {
        let [leader, follower, _] = cluster.started_on_two_cores();
        let pair = [leader.id, follower.id];
        cluster.drop_if(move |to, _| !pair.contains(&to));
        assert_eq!(cluster.read_on_core_1(follower), None);
    });
}

#[test]
fn voter_of_three_confirms_the_leader_by_asking() {
    scenario(3, |cluster| {
        // The third core has no shard.
        cluster.members().for_each(|it| it.executors.set((3, 1)));
        let [leader, follower] = cluster.started();
        cluster.drop_if(|_, it| matches!(it, PeerMessage::Log(_, LogMessage::Heard { .. })));
        assert_eq!(cluster.answers_in_pair(leader, follower), Ok(vec![true; 6]));
    });
}

#[test]
fn learner_confirms_nothing_by_asking() {
    scenario(3, |cluster| {
        let [leader] = cluster.started();
        let answers = cluster
            .answers_in_pair(leader, cluster.add_learner())
            .unwrap();
        assert_eq!(answers.into_iter().max(), Some(false));
    });
}

#[test]
fn later_confirmation_answers_a_read_whose_question_was_lost() {
    scenario(3, |cluster| {
        let [_, follower, _] = cluster.started_on_two_cores();
        cluster.drop_if(|_, it| matches!(it, PeerMessage::ReadRevision { .. }));
        let first = cluster.send_get(follower, 1, false);
        cluster.pass(Duration::from_millis(10)).unwrap();
        cluster.net.drops.take();
        assert!(!first.get());
        assert!(cluster.read_on_core_1(follower).is_some() && first.get());
    });
}

/// It could be a change of the reader's permissions.
#[test]
fn read_waits_for_a_change_without_a_revision() {
    scenario(3, |cluster| {
        let [_, follower, _] = cluster.started_on_two_cores();
        cluster.withhold(&[(follower, 0)]);
        let (id, ttl_s) = (1, 100_000);
        cluster.request(Request::Grant { id, ttl_s });
        assert_eq!(cluster.read_on_core_1(follower), None);
        cluster.net.drops.take();
        cluster.wait(2);
        assert!(cluster.read_on_core_1(follower).is_some());
    });
}

#[test]
fn follower_refuses_a_revision_once_its_compaction_is_acknowledged() {
    scenario(3, |cluster| {
        let [_, follower, _] = cluster.started_on_two_cores();
        let revision = cluster.put(1).unwrap();
        // The follower learns of the compaction while the reads already wait for it.
        cluster.withhold(&[(follower, 0)]);
        let (share, physical) = (0, false);
        cluster.request(Request::Compact { share, physical });
        let reads = [0, 1].map(|core| {
            let cores = cluster.net.serving(follower.id).unwrap();
            let mut request = RangeRequest::all(KeyRange::One(key_in(1).into()));
            request.revision = revision - 1;
            let read = async move { cores[core].reads.range(&request).await.err() };
            spawn_in(follower.life.get(), read)
        });
        cluster.net.drops.take();
        for read in reads {
            assert_eq!(
                cluster.drive("the read", read).unwrap(),
                Some(Error::Compacted)
            );
        }
    });
}

#[test]
fn no_read_is_behind_a_follower_that_applies_faster_than_its_leader() {
    for shard in [0, 1] {
        scenario(3, |cluster| {
            let apply_step_bytes = 1;
            cluster.settings.update(|it| Settings {
                apply_step_bytes,
                ..it
            });
            let [leader, follower] = cluster.started();
            cluster
                .read_during_backlog(leader, follower, shard)
                .unwrap();
            assert_eq!(cluster.summary.borrow().backlogs, 1);
        });
    }
}
