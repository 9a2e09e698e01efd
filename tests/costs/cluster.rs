//! Simulated members behind the server's gRPC and API. Turns and disks take no time, so a latency
//! consists of round trips and timers alone.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use engine::env::MemoryDisk;
use engine::env::memory::OpKind;
use engine::env::task::now_ns;
use engine::format::identity::Identity;
use engine::group::types::Peer;
use engine::ids::MemberId;
use engine::limits;
use engine::node::startup::NodeOptions;
use runtime::seam::Time;
use server::api::{Api, forwarded};
use server::auth::{Authenticator, Passwords};
use server::grpc::context::Node;
use server::grpc::{Limits, conn};
use server::net::drain::Drain;
use tests::sim::clock::SimClock;
use tests::sim::executor::Executor;
use tests::sim::network::OUTSIDE;
use tests::sim::node::{self, RESERVE_BYTES, Shape};
use tests::sim::tasks::{Sleep, sleep, spawn_in};

use crate::client::Client;
use crate::network::{End, Links, Network, PIPE_BYTES, now};
use crate::work;

const FOUNDERS: [u64; 3] = [1, 2, 3];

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

#[derive(Clone)]
struct SimTime;

impl Time for SimTime {
    type Sleep = Sleep;

    fn now_ns(&self) -> u64 {
        now_ns()
    }

    fn sleep(&self, duration: Duration) -> Sleep {
        sleep(duration)
    }
}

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

struct Core {
    end: End,
    node: Rc<Node<Api, SimTime>>,
}

pub struct Cluster {
    /// By ID, which is also the life of a member's tasks.
    members: BTreeMap<u64, Vec<Core>>,
    disks: Vec<MemoryDisk>,
    caches_pages: bool,
    network: Network,
    work: Cell<u64>,
    turn: Cell<u64>,
    executor: Executor,
}

impl Cluster {
    /// Three voters that serve.
    pub fn new(round_trip: Duration, caches_pages: bool) -> Self {
        let messages = Rc::default();
        let mut cluster = Self {
            members: BTreeMap::new(),
            disks: Vec::new(),
            caches_pages,
            network: Network {
                round_trip,
                messages,
            },
            work: Cell::new(0),
            turn: Cell::new(0),
            executor: Executor::new(1),
        };
        cluster.start(&FOUNDERS);
        cluster
    }

    /// Starts members, and waits until they serve.
    pub fn start(&mut self, ids: &[u64]) {
        for id in ids {
            let disk = MemoryDisk::new(1);
            self.disks.push(disk.clone());
            let cores = self.run_in(*id, boot(options(*id, self.caches_pages), disk));
            for (one, other) in self.members.values().flat_map(|it| it.iter().zip(&cores)) {
                self.network.connect(&one.end, &other.end);
            }
            self.members.insert(*id, cores);
        }
        for id in ids {
            let core = self.members[id][0].end.core.clone();
            self.run_in(*id, async move { core.cluster.catch_up().await.unwrap() });
        }
        self.settle();
    }

    pub fn leader(&self) -> u64 {
        self.members[&FOUNDERS[0]][0]
            .end
            .core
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
        let (here, there) = tokio::io::duplex(PIPE_BYTES);
        let node = self.members[&member][core].node.clone();
        drop(spawn_in(
            member,
            conn::serve(node, &[], there, None.into(), Drain::new(), None),
        ));
        self.run(Client::new(here))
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
            if !self.executor.run_ready(ended) && !self.disks.iter().any(MemoryDisk::step) {
                assert!(self.executor.jump() && now() < deadline, "a call hangs");
            }
        }
    }

    /// Whether the members stay silent for the next round trip.
    fn is_silent(&self) -> bool {
        let before = self.network.messages.get();
        self.run(sleep(self.network.round_trip));
        self.network.messages.get() == before
    }

    /// Waits until nothing is on its way.
    pub fn settle(&self) {
        assert!(
            (0..1000).any(|_| self.is_silent()),
            "the members never fall silent"
        );
    }

    /// Lets a heartbeat pass, so that the next is far: it then neither counts as a call's cost, nor
    /// hides that a call waits for it.
    pub fn pass_heartbeat(&self) {
        self.settle();
        assert!(
            (0..1000).any(|_| !self.is_silent()),
            "there is no heartbeat"
        );
        self.settle();
    }

    /// The counts since the last call.
    pub fn take_counts(&self) -> Counts {
        let cores = self.members.values().flatten();
        let transfers = self.disks.iter().flat_map(MemoryDisk::take_transfers);
        Counts {
            messages: self.network.messages.take(),
            mail: cores
                .map(|it| it.end.core.context().counts.mail.take())
                .sum(),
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
    options.identity = Identity::new(7, id);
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

async fn boot(options: NodeOptions, disk: MemoryDisk) -> Vec<Core> {
    let links: Vec<Rc<Links>> = (0..SHAPE.cores).map(|_| Rc::default()).collect();
    let clock = SimClock::default();
    let started = node::start(disk, options, limits::UNSETTLED_MAX, &clock, |core| {
        links[usize::from(core.0)].clone()
    });
    let auth = Arc::new(Authenticator {
        jwt: None,
        has_simple_tokens: true,
        passwords: Passwords::new(4).inline(),
    });
    let cores = started.await.unwrap().into_iter().zip(links);
    let cores = cores.map(|(core, links)| {
        let bytes_max = limits::REQUEST_BYTES_DEFAULT;
        let api = Api::new(core.clone(), bytes_max, auth.clone());
        let api = api.with_links(links.clone(), Arc::default());
        let limits = Limits::default().shared_by(SHAPE.cores.into(), Default::default());
        let calls = forwarded::server(core.clone(), bytes_max, auth.clone());
        Core {
            node: Node::new(api, SimTime, limits),
            end: End { core, links, calls },
        }
    });
    cores.collect()
}
