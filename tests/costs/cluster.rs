//! Simulated members behind the server's gRPC and API. Turns and disks take no time, so a latency
//! consists of round trips and timers alone.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use engine::env::MemoryDisk;
use engine::env::memory::OpKind;
use engine::format::identity::Identity;
use engine::group::types::Peer;
use engine::ids::MemberId;
use engine::limits;
use engine::node::startup::NodeOptions;
use engine::request::ChangeMembers;
use engine::request::origin::Warrant;
use engine::request::{Op, PutRequest, TxnRequest};
use testkit::random::Random;
use testkit::random::mix;
use tests::sim::boot::boot;
use tests::sim::executor::Executor;
use tests::sim::grpc::{Channel, Dial};
use tests::sim::links;
use tests::sim::member::{Member, Server};
use tests::sim::network::{Network, OUTSIDE};
use tests::sim::node::{self, RESERVE_BYTES, Shape, SimCore};
use tests::sim::tasks::{now, sleep, spawn_in};

use crate::client::Client;
use crate::work;

const FOUNDERS: [u64; 3] = [1, 2, 3];
const LEARNER: u64 = 4;

/// The server's defaults, but for small files.
const SHAPE: Shape = Shape {
    shards: Some(8),
    cores: 2,
    lanes: 1,
    segment_bytes: 256 << 10,
    queue_bytes: limits::WAL_QUEUE_BYTES,
    durable_writes: true,
    checkpoint_bytes: limits::CHECKPOINT_WAL_BYTES,
    seal_bytes: limits::SEAL_BYTES as u64,
    staged_bytes_max: limits::STAGED_BYTES_MAX as u64,
    reserve_bytes: RESERVE_BYTES,
    load_max: None,
    page_cache_bytes: 64 << 20,
};

/// The virtual time after which a task counts as hung.
const PATIENCE: Duration = Duration::from_secs(600);

/// Sums over all members, but for `turn`.
#[derive(Clone, Copy)]
pub struct Counts {
    /// Between members.
    pub messages: u64,
    /// Messages between cores.
    pub mail: u64,
    /// Device reads.
    pub reads: u64,
    pub work: u64,
    /// The work of the longest turn.
    pub turn: u64,
}

pub struct Cluster {
    /// A member's ID is also the life of its tasks.
    network: Rc<Network>,
    caches_pages: bool,
    work: Cell<u64>,
    turn: Cell<u64>,
    executor: Executor,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.network.members.iter().for_each(Member::forget_process);
    }
}

impl Cluster {
    /// Three voters that serve.
    pub fn new(round_trip: Duration, caches_pages: bool) -> Self {
        let members = (1..=LEARNER).map(|id| Member::new(MemberId(id), MemoryDisk::new(1)));
        let network = Network::new(members.collect(), Random(1));
        network.round_trip.set(round_trip);
        network.has_jitter.set(false);
        network.is_framed.set(true);
        let cluster = Self {
            network,
            caches_pages,
            work: Cell::new(0),
            turn: Cell::new(0),
            executor: Executor::with_turn_clock(1, work::clock_ns),
        };
        cluster.start(&FOUNDERS);
        cluster
    }

    /// Adds and starts a learner, and returns its ID.
    pub fn add_learner(&self) -> u64 {
        let change = ChangeMembers::Add {
            member: MemberId(LEARNER),
            peer_urls: options(LEARNER, true).peer.peer_urls,
            is_learner: true,
        };
        let core = self.core_0(self.leader());
        self.run_in(self.leader(), async move {
            core.cluster.change_members(change).await.unwrap()
        });
        self.start(&[LEARNER]);
        LEARNER
    }

    /// Starts members, and waits until they serve and have all their connections.
    fn start(&self, ids: &[u64]) {
        for id in ids {
            self.member(*id).life.set(*id);
            let network = self.network.clone();
            let options = options(*id, self.caches_pages);
            self.run_in(*id, async move {
                boot(
                    &network,
                    options,
                    limits::UNSETTLED_MAX,
                    0,
                    Default::default(),
                )
                .await
                .unwrap()
            });
        }
        for id in ids {
            let core = self.core_0(*id);
            self.run_in(*id, async move { core.cluster.catch_up().await.unwrap() });
            self.member(*id).serves.set(true);
        }
        for server in self.servers() {
            for other in self
                .network
                .members
                .iter()
                .filter(|it| it.id != server.core.about().member)
            {
                server.paths.path(other.id, false);
                server.paths.path(other.id, true);
            }
        }
        self.settle();
    }

    /// Kills a member's process. Its host closes the connections.
    pub fn kill(&self, id: u64) {
        self.executor.kill(self.member(id).life.replace(0));
        self.member(id).forget_process();
        for other in FOUNDERS {
            links::redial(&self.network, MemberId(other), MemberId(id));
        }
    }

    pub fn delay_syncs(&self, time: Duration) {
        for disk in self.disks() {
            disk.delay_syncs(Some(Rc::new(move || Box::pin(sleep(time)))));
        }
    }

    /// Puts `keys` keys below `k/` in no order, with the lease 1.
    pub fn fill(&self, keys: usize) {
        let core = self.core_0(self.leader());
        let put = |number: usize| {
            Op::Put(PutRequest {
                key: format!("k/{:016x}", mix(number as u64)).into(),
                value: number.to_string().into(),
                lease: 1,
                ..PutRequest::default()
            })
        };
        self.run_in(self.leader(), async move {
            core.leases.grant(1, 3600, None).await.unwrap();
            for first in (0..keys).step_by(1000) {
                let success = (first..keys.min(first + 1000)).map(put).collect();
                let plan = core
                    .writes
                    .plan(
                        TxnRequest {
                            success,
                            ..TxnRequest::default()
                        },
                        1000,
                    )
                    .unwrap();
                core.writes
                    .run(&plan.into(), Warrant::default())
                    .await
                    .unwrap();
            }
        });
    }

    fn member(&self, id: u64) -> &Member {
        self.network.member(MemberId(id)).unwrap()
    }

    pub fn core_0(&self, id: u64) -> SimCore {
        self.member(id).servers.borrow()[0].core.clone()
    }

    fn servers(&self) -> impl Iterator<Item = Rc<Server>> {
        self.network
            .members
            .iter()
            .flat_map(|it| it.servers.borrow().clone())
    }

    fn disks(&self) -> impl Iterator<Item = MemoryDisk> {
        self.network
            .members
            .iter()
            .map(|it| it.disk.borrow().clone())
    }

    pub fn leader(&self) -> u64 {
        self.core_0(FOUNDERS[0])
            .context()
            .status
            .leader()
            .unwrap()
            .0
    }

    pub fn follower(&self) -> u64 {
        FOUNDERS
            .into_iter()
            .find(|id| *id != self.leader())
            .unwrap()
    }

    pub fn connect(&self, member: u64, core: usize) -> Client {
        let dial = Dial {
            core,
            ..Dial::default()
        };
        Client::new(Channel::connect(self.member(member), dial).unwrap())
    }

    /// Runs the cluster until a task of the clients ends.
    pub fn run<T: 'static>(&self, task: impl Future<Output = T> + 'static) -> T {
        self.run_in(OUTSIDE, task)
    }

    fn run_in<T: 'static>(&self, life: u64, task: impl Future<Output = T> + 'static) -> T {
        let (task, deadline) = (spawn_in(life, task), now() + PATIENCE);
        let ended = |life| {
            let work = work::take();
            if life != OUTSIDE {
                self.work.set(self.work.get() + work);
                self.turn.set(self.turn.get().max(work));
            }
        };
        loop {
            if let Some(output) = task.take() {
                return output;
            }
            work::take();
            if !self.executor.run_ready(ended) && !self.disks().any(|it| it.step()) {
                assert!(self.executor.jump() && now() < deadline, "a call hangs");
            }
        }
    }

    /// Whether the members stay silent for the next round trip.
    fn is_silent(&self) -> bool {
        let before = self.network.frames.get();
        self.run(sleep(self.network.round_trip.get()));
        self.network.frames.get() == before
    }

    /// Waits until nothing is on its way.
    pub fn settle(&self) {
        assert!(
            (0..1000).any(|_| self.is_silent()),
            "the members never fall silent"
        );
    }

    /// Lets a heartbeat pass, so that the next is far: it then neither counts as a call's cost, nor
    /// hides that a call waits for it. So is the followers' next look at their lag.
    pub fn pass_heartbeat(&self) {
        let heartbeat = self.core_0(self.leader()).context().timing.heartbeat();
        // Only such a look, which comes once in five heartbeats, cuts a silence short.
        let is_cut = || self.pass_silence() <= heartbeat / 2;
        self.pass_silence();
        // With longer round trips, the loads last for many heartbeats anyway.
        if 10 * self.network.round_trip.get() < heartbeat {
            assert!((0..1000).any(|_| is_cut()), "no follower looks at its lag");
            assert!((0..1000).any(|_| !is_cut()), "no silence is whole");
        }
    }

    /// Waits through a silence and the messages that end it. Returns the length of the silence.
    fn pass_silence(&self) -> Duration {
        self.settle();
        let silent = (0..1000).find(|_| !self.is_silent());
        self.settle();
        self.network.round_trip.get() * silent.expect("there is a heartbeat")
    }

    /// The counts since the last call.
    pub fn take_counts(&self) -> Counts {
        let cores = self.servers();
        let transfers = self.disks().flat_map(|it| it.take_transfers());
        Counts {
            messages: self.network.frames.take(),
            mail: cores.map(|it| it.core.context().counts.mail.take()).sum(),
            reads: transfers.filter(|it| it.kind == OpKind::Read).count() as u64,
            work: self.work.take(),
            turn: self.turn.take(),
        }
    }
}

fn options(id: u64, caches_pages: bool) -> NodeOptions {
    let peer = |id: u64| Peer {
        name: id.to_string(),
        peer_urls: vec![format!("http://member{id}:2380")],
        ..Peer::default()
    };
    let mut options = node::options(&SHAPE);
    let others = FOUNDERS.into_iter().filter(|other| *other != id);
    options.others = others.map(|other| (MemberId(other), peer(other))).collect();
    options.identity = Identity::new(7, id).with_store(options.identity.store);
    options.peer = Peer {
        level: options.peer.level,
        ..peer(id)
    };
    options.joins_existing = !FOUNDERS.contains(&id);
    options
        .learners
        .extend(options.joins_existing.then_some(MemberId(id)));
    options.limits.batch_bytes_max = SHAPE.segment_bytes as usize / 2;
    options.page_cache_bytes *= u64::from(caches_pages);
    options.watch = engine::watch::Settings::default();
    options
}
