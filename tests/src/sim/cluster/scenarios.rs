//! Scripted runs of situations that once went wrong. A seed does not keep a fault covered, because
//! any change to the engine's messages or timers gives it another course.

use engine::env::memory::OpKind;
use engine::group::Group;
use engine::group::message::LogMessage;
use engine::group::types::{Entry, Payload};
use engine::node::cores::message::{CheckpointFile, PeerMessage};
use engine::request::PutRequest;

use super::*;
use crate::sim::client;
use crate::sim::network::is_replication;
use crate::sim::workload::Request;

mod accounts;
mod admission;
mod age;
mod bad_sectors;
mod behind;
mod bounds;
mod calm;
mod cancelled;
mod catching_up;
mod checkpoints;
mod damage;
mod fail_over;
mod forced;
mod gets;
mod hangs;
mod healing;
mod lease_checkpoints;
mod leases;
mod liveness;
mod members;
mod mistakes;
mod outages;
mod promises;
mod queues;
mod reads;
mod resizes;
mod shares;
mod slowness;
mod stalls;
mod steps;
mod tokens;
mod transfers;
mod unread;
mod unsettled;

/// Runs `script` on `nodes` members with two shards, none started yet, under several schedules.
/// Afterwards the cluster must heal and pass the audit.
fn scenario(nodes: u64, script: impl Fn(&Cluster)) {
    (0..4).for_each(|seed| run_script(nodes, seed, |_| (), &script));
}

/// One run of a scenario, with a chance to change the members' `shape` first.
fn run_script(nodes: u64, seed: u64, shape: impl Fn(&mut Shape), script: impl Fn(&Cluster)) {
    let cluster = scripted(nodes, seed, shape);
    script(&cluster);
    cluster.heal_and_settle(Vec::new()).unwrap();
    cluster.audit(seed).unwrap();
}

/// A cluster without faults or clients.
fn scripted(nodes: u64, seed: u64, shape: impl Fn(&mut Shape)) -> Cluster {
    let cluster = without_observer(nodes, seed, shape);
    cluster.start_observer();
    cluster
}

/// The same without the observer, so that its shards make no events.
fn without_observer(nodes: u64, seed: u64, shape: impl Fn(&mut Shape)) -> Cluster {
    let plan = ClusterPlan {
        nodes,
        clients: 0,
        learners: false,
        ..ClusterPlan::new(seed)
    };
    let mut cluster = Cluster::new(&plan);
    cluster.shape.shards = Some(2);
    shape(&mut cluster.shape);
    cluster.kept_log_bytes.set(1 << 10);
    cluster.net.loss.set(u64::MAX);
    cluster.net.bytes_per_s.set(None);
    cluster
}

/// The same with a timer that lets its members boot.
fn unwatched(nodes: u64, seed: u64) -> Cluster {
    let cluster = without_observer(nodes, seed, |_| ());
    // A disk operation may last until the next timer, and a node that boots has none.
    drop(spawn_in(OUTSIDE, async {
        loop {
            tasks::sleep(Duration::from_millis(10)).await;
        }
    }));
    cluster
}

fn key_in(shard: u16) -> String {
    requests::key_in(shard, 2)
}

fn is_for_group(message: &PeerMessage) -> bool {
    matches!(message, PeerMessage::Log(..))
}

/// Whether a message carries entries of any log, or acknowledges them.
fn replicates(message: &PeerMessage) -> bool {
    matches!(message, PeerMessage::Log(_, it) if is_replication(it))
}

/// The shard of a message with entries, and the length of the log that it makes.
fn extends(message: &PeerMessage) -> Option<(u16, u64)> {
    match message {
        PeerMessage::Log(shard, LogMessage::Append { entries, .. }) => {
            Some((shard.0, entries.last()?.id.index + 1))
        }
        _ => None,
    }
}

/// A running member's Raft group 0.
fn group_0(member: &Member) -> Group {
    let cores = member.cores.borrow().clone().unwrap();
    cores[0].owned().next().unwrap().group.clone()
}

/// Makes `to` campaign although it lags in a log above 0, as it may
/// when it wins an ordinary election.
fn force_transfer(leader: &SimCore, to: MemberId) {
    let term = leader.context().status.term();
    let take_over = LogMessage::TakeOver { term, last: None };
    let take_over = PeerMessage::Log(engine::ids::ShardId(0), take_over);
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

    /// Begins a call on core 0 of `member`. The model does not learn of it.
    fn begin_call<T: 'static>(
        &self,
        member: &Member,
        call: impl AsyncFnOnce(SimCore) -> T + 'static,
    ) -> JoinHandle<T> {
        let core = self.net.serving(member.id).unwrap()[0].clone();
        spawn_in(member.life.get(), async move { call(core).await })
    }

    /// The same, and waits for its end.
    fn call<T: 'static>(
        &self,
        member: &Member,
        call: impl AsyncFnOnce(SimCore) -> T + 'static,
    ) -> T {
        self.drive("a call", self.begin_call(member, call)).unwrap()
    }

    fn put(&self, shard: u16) -> Option<i64> {
        self.put_with_lease(shard, 0)
    }

    fn put_with_lease(&self, shard: u16, lease: i64) -> Option<i64> {
        let asked = self.begin_put(shard, lease)?;
        self.wait(1);
        asked.take().flatten()
    }

    fn begin_put(&self, shard: u16, lease: i64) -> Option<JoinHandle<Option<i64>>> {
        self.begin_request(Request::Put(PutRequest {
            key: key_in(shard).into(),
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
        let written = async move { cores[0].maintenance.checkpoint_now().await };
        let written = self.drive("a checkpoint", spawn_in(member.life.get(), written));
        written.unwrap().unwrap();
    }

    fn wipe(&self, member: &Member) {
        self.crash(member, true);
        self.replace_disk(member, 0);
    }

    /// Drops the entries of shard `shard` that are sent to `member`, for each pair in `missed`, and
    /// all offers of a checkpoint.
    fn withhold(&self, missed: &[(&Member, u16)]) {
        let missed: Vec<(MemberId, u16)> =
            missed.iter().map(|(it, shard)| (it.id, *shard)).collect();
        self.drop_if(move |to, message| match message {
            PeerMessage::Log(shard, LogMessage::Append { .. }) => missed.contains(&(to, shard.0)),
            message => matches!(message, PeerMessage::NeedsCheckpoint),
        });
    }

    fn drop_if(&self, drops: impl Fn(MemberId, &PeerMessage) -> bool + 'static) {
        self.net.drops.replace(Some(Box::new(drops)));
    }
}

#[test]
fn wiped_member_needs_unsettled_entries_before_voting() {
    // The shard of a message that carries a put.
    let put_in = |message: &PeerMessage| match message {
        PeerMessage::Log(shard, LogMessage::Append { entries, .. }) => {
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
fn removal_is_rejected_if_quorum_needs_lagging_member() {
    scenario(3, |cluster| {
        let [_, wiped, other] = cluster.started();
        // The leader has heard from both within its timeout.
        cluster.withhold(&[(wiped, 1)]);
        cluster.wipe(wiped);
        cluster.change_members(other.id, false);
        assert_eq!(cluster.changed(), Err(Error::Unhealthy));
    });
}

#[test]
fn isolated_leader_rejects_lease_time_to_live() {
    scenario(3, |cluster| {
        let [leader] = cluster.started();
        let cores = cluster.net.serving(leader.id).unwrap();
        cluster.isolate(leader);
        let asked = async move { cores[0].leases.time_to_live(7, false, None).await };
        let told = cluster.drive("the call", spawn_in(leader.life.get(), asked));
        assert!(told.unwrap().is_err());
    });
}

#[test]
fn second_member_joins_quorum_after_catching_up() {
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
fn empty_majority_does_not_bootstrap_again() {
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
fn checkpoint_copy_switches_source_after_crash() {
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
fn log_started_from_checkpoint_survives_next_checkpoint() {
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
            cores[0].receive_peer(MemberId(99), read)
        }));
        cluster.wait(1);
        let learner = cluster.add_learner();
        // It stops between its own first checkpoint and the log write that follows.
        learner.disk_fails.set(true);
        learner.disk.borrow().fail_next("wal/", OpKind::Write);
        let cores = cluster.net.serving(learner.id).unwrap();
        drop(spawn_in(learner.life.get(), async move {
            cores[0].maintenance.checkpoint_now().await
        }));
        cluster.wait(1);
        assert_eq!(learner.life.get(), 0);
    });
}
