//! Scripted runs of situations that once went wrong. A seed does not keep a fault covered, because
//! any change to the engine's messages or timers gives it another course.

use engine::env::memory::OpKind;
use engine::group::Group;
use engine::group::message::LogMessage;
use engine::group::types::{Entry, Payload};
use engine::node::message::{CheckpointFile, PeerMessage};
use engine::node::request::PutRequest;
use engine::node::route::shard_of;
use raft::Message;

use super::*;
use crate::sim::client;
use crate::sim::clock::SimEnv;
use crate::sim::node::SimCore;
use crate::sim::workload::Request;

mod bounds;
mod checkpoints;
mod leases;
mod mistakes;
mod resizes;
mod stalls;
mod transfers;

/// Runs `script` on `nodes` members with two shards, none started yet, under several schedules.
/// Afterwards the cluster must heal and pass the audit.
fn scenario(nodes: u64, script: impl Fn(&Cluster)) {
    for seed in 0..4 {
        let plan = ClusterPlan {
            nodes,
            clients: 0,
            learners: false,
            ..ClusterPlan::new(seed)
        };
        let mut cluster = Cluster::new(&plan);
        cluster.shape.shards = Some(2);
        cluster.kept_log_bytes.set(1 << 10);
        cluster.net.loss.set(u64::MAX);
        let clients = cluster.start_load(&plan);
        script(&cluster);
        cluster.heal_and_audit(clients, seed).unwrap();
    }
}

/// A running member's Raft group 0.
fn group_0(member: &Member) -> Group<SimEnv> {
    let cores = member.cores.borrow().clone().unwrap();
    cores[0].owned().next().unwrap().group().unwrap()
}

/// Makes `to` campaign although it lags, as it may when it wins an ordinary election.
fn force_transfer(leader: &SimCore, to: u64) {
    let term = leader.context().order.term();
    let take_over = PeerMessage::Election(Message::TakeOver { term });
    leader.context().peers.send(to, take_over);
}

impl Cluster {
    fn wait(&self, seconds: u64) {
        self.pass(Duration::from_secs(seconds)).unwrap();
    }

    /// Waits for an election. Returns the members: the leader first, stopped ones last.
    fn elected<const N: usize>(&self) -> [&Member; N] {
        self.wait(10);
        let (life, _) = self.net.choose(true).unwrap();
        let mut members: Vec<&Member> = self.members().collect();
        members.sort_by_key(|it| (it.life.get() != life, it.life.get() == 0));
        std::array::from_fn(|at| members[at])
    }

    fn started<const N: usize>(&self) -> [&Member; N] {
        self.start_all();
        self.elected()
    }

    /// Sends a request to the leader. Returns its revision if that arrives within a second.
    fn request(&self, request: Request) -> Option<i64> {
        let asked = self.begin_request(request)?;
        self.wait(1);
        asked.take().flatten()
    }

    fn begin_request(&self, request: Request) -> Option<JoinHandle<Option<i64>>> {
        let ((life, cores), book) = (self.net.choose(true)?, self.book.clone());
        let asked = async move { client::ask(&cores, 0, request, &book).await };
        Some(spawn_in(life, asked))
    }

    fn put(&self, shard: u16) -> Option<i64> {
        self.put_with_lease(shard, 0)
    }

    fn put_with_lease(&self, shard: u16, lease: i64) -> Option<i64> {
        let mut keys = (0..100).map(|number| format!("k{number:02}"));
        let key = keys.find(|key| shard_of(key.as_bytes(), 2).0 == shard)?;
        self.request(Request::Put(PutRequest {
            key: key.into(),
            value: vec![1; 4096].into(),
            lease,
            ..PutRequest::default()
        }))
    }

    /// Adds a member, and returns it along with the members to start it with.
    fn add(&self) -> (&Member, Members) {
        let is_spare = |it: &&Member| !it.is_member.get() && !it.joins.get();
        let spare = self.net.members.iter().find(is_spare).unwrap();
        self.change_members(spare.id, true);
        self.wait(1);
        (spare, self.changed().unwrap())
    }

    /// Adds and starts a learner.
    fn add_learner(&self) -> &Member {
        self.learners.set(true);
        let (learner, members) = self.add();
        self.start_added(learner, &members);
        self.wait(5);
        learner
    }

    fn changed(&self) -> Result<Members, Error> {
        self.drive("the change", self.changing.take().unwrap())
            .unwrap()
            .1
    }

    /// Makes every member purge the start of its logs, so that an empty one needs a checkpoint.
    fn purge_logs(&self) {
        for _ in 0..3 {
            assert!(self.put(0).is_some() && self.put(1).is_some());
            self.members().for_each(|member| self.checkpoint(member));
        }
    }

    fn checkpoint(&self, member: &Member) {
        let cores = self.net.serving(member.id).unwrap();
        let written = async move { cores[0].checkpoint_now().await };
        let written = self.drive("a checkpoint", spawn_in(member.life.get(), written));
        written.unwrap().unwrap();
    }

    fn wipe(&self, member: &Member) {
        self.crash(member, true);
        self.replace_disk(member, 0);
    }

    fn isolate(&self, member: &Member) {
        let links = |it: &Member| [(member.id, it.id), (it.id, member.id)];
        self.net
            .cut
            .replace(self.members().flat_map(links).collect());
    }

    /// Drops the entries of shard `shard` that are sent to `member`, for each pair in `missed`, and
    /// all offers of a checkpoint.
    fn withhold(&self, missed: &[(&Member, u16)]) {
        let missed: Vec<(u64, u16)> = missed.iter().map(|(it, shard)| (it.id, *shard)).collect();
        self.drop_if(move |to, message| match message {
            PeerMessage::Log(shard, LogMessage::Entries { .. }) => missed.contains(&(to, shard.0)),
            message => matches!(message, PeerMessage::NeedsCheckpoint),
        });
    }

    fn drop_if(&self, drops: impl Fn(u64, &PeerMessage) -> bool + 'static) {
        self.net.drops.replace(Some(Box::new(drops)));
    }
}

#[test]
fn a_wiped_member_regains_what_it_helped_commit_beyond_the_settled_revision() {
    // The shard of a message that carries a put.
    let put_in = |message: &PeerMessage| match message {
        PeerMessage::Log(shard, LogMessage::Entries { entries, .. }) => {
            let is_put = |it: &Entry| matches!(&it.payload, Payload::Batch(it) if it.len() > 4096);
            entries.iter().any(is_put).then_some(shard.0)
        }
        _ => None,
    };
    scenario(3, |cluster| {
        let [_, wiped, _] = cluster.started();
        let id = wiped.id;
        // The first put stays on the leader. The second commits, but cannot settle.
        cluster.drop_if(move |to, it| put_in(it).is_some_and(|shard| shard == 0 || to != id));
        assert_eq!((cluster.put(0), cluster.put(1)), (None, None));
        cluster.drop_if(move |_, it| put_in(it).is_some());
        cluster.wipe(wiped);
        cluster.wait(10);
        assert!(!wiped.serves.get(), "it votes without the second put");
    });
}

#[test]
fn a_removal_does_not_leave_the_quorum_to_a_member_that_has_not_caught_up() {
    scenario(3, |cluster| {
        let [_, wiped, other] = cluster.started();
        // The leader has heard from both within its timeout.
        cluster.wipe(wiped);
        cluster.change_members(other.id, false);
        assert_eq!(cluster.changed(), Err(Error::Unhealthy));
    });
}

#[test]
fn a_leader_that_is_cut_off_does_not_say_how_long_a_lease_lives() {
    scenario(3, |cluster| {
        let [leader] = cluster.started();
        let cores = cluster.net.serving(leader.id).unwrap();
        cluster.isolate(leader);
        let asked = async move { cores[0].lease_time_to_live(7, false).await };
        let told = cluster.drive("the call", spawn_in(leader.life.get(), asked));
        assert!(told.unwrap().is_err());
    });
}

#[test]
fn a_single_member_writes_until_its_second_has_caught_up_and_then_needs_it() {
    scenario(1, |cluster| {
        let [first] = cluster.started();
        let (second, members) = cluster.add();
        cluster.crash(first, true);
        cluster.started::<1>();
        assert!(cluster.put(0).is_some());
        cluster.start_added(second, &members);
        cluster.wait(10);
        assert!(second.serves.get());
        cluster.crash(second, true);
        assert_eq!(cluster.put(0), None);
    });
}

#[test]
fn two_empty_members_do_not_bootstrap_while_the_one_with_the_data_is_down() {
    scenario(3, |cluster| {
        cluster.members().take(2).for_each(|it| cluster.start(it));
        let [leader, wiped, late] = cluster.elected();
        assert!(cluster.put(0).is_some());
        cluster.crash(leader, true);
        let disk = wiped.disk.borrow().clone();
        cluster.wipe(wiped);
        cluster.start(late);
        cluster.wait(10);
        assert!(cluster.net.choose(true).is_none());
        cluster.crash(wiped, true);
        wiped.disk.replace(disk);
    });
}

#[test]
fn a_member_that_starts_on_a_full_disk_catches_up_once_there_is_space() {
    for free in [0, 64 << 10, 256 << 10] {
        scenario(3, |cluster| {
            let [_, full] = cluster.started();
            cluster.crash(full, true);
            (0..40).for_each(|_| assert!(cluster.put(0).is_some()));
            full.disk.borrow().set_free_bytes(free);
            cluster.summary.borrow_mut().filled += 1;
            cluster.start(full);
            cluster.wait(10);
        });
    }
}

#[test]
fn a_member_whose_disk_fails_while_it_joins_exits() {
    scenario(3, |cluster| {
        // It waits for its peers, and then has to remove its marker file.
        let first = &cluster.net.members[0];
        cluster.start(first);
        cluster.wait(5);
        first.disk_fails.set(true);
        first.disk.borrow().fail_next("", OpKind::SyncDir);
        cluster.started::<1>();
        assert_eq!(first.life.get(), 0);
    });
}

#[test]
fn a_checkpoint_is_copied_from_another_member_when_the_first_has_left() {
    scenario(5, |cluster| {
        let [source, wiped] = cluster.started();
        cluster.purge_logs();
        let id = source.id;
        cluster.drop_if(move |to, it| to == id && matches!(it, PeerMessage::ReadCheckpoint { .. }));
        cluster.wipe(wiped);
        cluster.wait(5);
        assert!(!wiped.serves.get());
        cluster.crash(source, true);
        cluster.wait(60);
        assert!(wiped.serves.get());
    });
}

#[test]
fn a_member_that_was_removed_from_two_exits_when_it_starts_again() {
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

/// The other member exits as soon as it hears of the activation, which a crash may still take from
/// the leader's log.
#[test]
fn the_survivor_of_two_needs_only_the_decision_to_remove_the_other() {
    scenario(2, |cluster| {
        let [survivor, removed] = cluster.started();
        cluster.drop_if(|_, it| matches!(it, PeerMessage::Log(_, LogMessage::Has { .. })));
        cluster.change_members(removed.id, false);
        cluster.wait(1);
        cluster.retire(removed);
        cluster.crash(survivor, true);
        cluster.start(survivor);
        cluster.wait(10);
        assert!(cluster.put(0).is_some());
    });
}

#[test]
fn a_removal_that_was_truncated_sends_nobody_away() {
    scenario(3, |cluster| {
        let [leader] = cluster.started();
        let (added, members) = cluster.add();
        cluster.isolate(leader);
        cluster.change_members(added.id, false);
        cluster.wait(10);
        // It hears no leader, so it asks everybody for the members.
        let id = added.id;
        cluster.net.cut.take();
        cluster.drop_if(move |to, it| to == id && matches!(it, PeerMessage::Election(_)));
        cluster.start_added(added, &members);
        cluster.wait(10);
        assert!(added.is_member.get());
    });
}

#[test]
fn a_restarted_leader_does_not_take_a_removal_in_its_log_for_committed() {
    scenario(3, |cluster| {
        let [leader] = cluster.started();
        let learner = cluster.add_learner();
        cluster.drop_if(|_, it| matches!(it, PeerMessage::Log(..)));
        cluster.change_members(learner.id, false);
        cluster.wait(1);
        cluster.crash(leader, true);
        cluster.net.drops.take();
        cluster.wait(10);
        // Neither hears the successor, so the learner asks everybody for the members.
        let ids = [leader.id, learner.id];
        cluster.drop_if(move |to, it| {
            ids.contains(&to) && matches!(it, PeerMessage::Election(_) | PeerMessage::Log(..))
        });
        cluster.start(leader);
        cluster.wait(10);
        assert!(learner.is_member.get());
    });
}

#[test]
fn a_leader_that_was_elected_without_a_new_members_entry_replicates_to_it() {
    scenario(3, |cluster| {
        let [leader, behind, _] = cluster.started();
        let id = behind.id;
        cluster.drop_if(move |to, it| to == id && matches!(it, PeerMessage::Log(..)));
        let (added, members) = cluster.add();
        let cores = cluster.net.serving(leader.id).unwrap();
        let term = cores[0].context().order.term();
        cluster.drop_if(move |to, it| {
            matches!(it, PeerMessage::Log(_, LogMessage::Entries { term: of, .. }) if *of == term)
                && to == id
        });
        force_transfer(&cores[0], id);
        assert_eq!(cluster.elected::<1>()[0].id, id);
        cluster.start_added(added, &members);
    });
}

/// It writes one barrier for the new member and one for the removal, which may end in either order.
#[test]
fn a_leader_that_finds_an_addition_and_a_removal_in_its_log_can_change_voters_again() {
    scenario(3, |cluster| {
        let [leader, behind, other] = cluster.started();
        let cores = cluster.net.serving(leader.id).unwrap();
        let (id, term) = (behind.id, cores[0].context().order.term());
        cluster.drop_if(move |to, it| to == id && matches!(it, PeerMessage::Log(..)));
        let (added, members) = cluster.add();
        // The decision reaches the other member, but cannot commit in this term.
        cluster.drop_if(move |to, it| match it {
            PeerMessage::Log(_, LogMessage::Entries { term: of, .. }) => *of == term && to == id,
            PeerMessage::Log(_, LogMessage::Has { term: of, .. }) => *of == term,
            _ => false,
        });
        cluster.change_members(other.id, false);
        cluster.pass(Duration::from_millis(100)).unwrap();
        force_transfer(&cores[0], id);
        assert_eq!(cluster.elected::<1>()[0].id, id);
        cluster.start_added(added, &members);
        cluster.wait(10);
        assert!(added.serves.get());
    });
}

#[test]
fn a_member_that_joins_after_the_founders_have_left_keeps_its_peers_through_a_restart() {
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
            cluster.drop_if(move |_, it| {
                matches!(it, PeerMessage::Log(_, LogMessage::Entries { window, .. })
                    if window.end > entries)
            });
            cluster.start_added(third, &members);
            cluster.wait(5);
            cluster.crash(third, true);
            // As with the real flags, from which the ID of an added member cannot be derived.
            third.named.replace(Some(vec![99]));
        });
    }
}

#[test]
fn a_wiped_learner_is_not_promoted_into_a_quorum_that_needs_it() {
    scenario(1, |cluster| {
        cluster.started::<1>();
        let learner = cluster.add_learner();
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
        cluster.drop_if(move |to, it| to != id && matches!(it, PeerMessage::Log(..)));
        cluster.change_members(id, true);
        cluster.wait(1);
        cluster.crash(leader, true);
        cluster.crash(learner, true);
        cluster.net.drops.take();
        cluster.wait(10);
    });
}

#[test]
fn a_log_that_began_at_a_sole_members_checkpoint_is_readable_after_the_next_one() {
    scenario(1, |cluster| {
        let [founder] = cluster.started();
        assert!(cluster.put(0).is_some());
        // This makes it write a checkpoint now, and keep that one for the next transfer.
        let read = PeerMessage::ReadCheckpoint {
            token: 0,
            generation: 0,
            file: CheckpointFile::Manifest,
            offset: 0,
        };
        let cores = cluster.net.serving(founder.id).unwrap();
        drop(spawn_in(founder.life.get(), async move {
            cores[0].receive_peer(99, read)
        }));
        cluster.wait(1);
        let learner = cluster.add_learner();
        // It stops between its own first checkpoint and the log write that follows.
        learner.disk_fails.set(true);
        learner.disk.borrow().fail_next("wal/", OpKind::Write);
        let cores = cluster.net.serving(learner.id).unwrap();
        drop(spawn_in(learner.life.get(), async move {
            cores[0].checkpoint_now().await
        }));
        cluster.wait(1);
        assert_eq!(learner.life.get(), 0);
    });
}
