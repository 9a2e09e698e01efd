//! One life of a node: boots the production engine on the in-memory disk and delivers inter-core
//! messages in a seeded order. `world` boots and kills it.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

use engine::env::{Mail, MemoryDisk, NoPeers, Peers};
use engine::format::identity::Identity;
use engine::group::Timing;
use engine::group::types::Peer;
use engine::ids::{CoreId, StoreId};
use engine::node::cores::message::{Message, PeerMessage};
use engine::node::cores::shared::Shared;
use engine::node::frontend::Core;
use engine::node::options::{Limits, LoadMax};
use engine::node::startup::prepare::prepare;
use engine::node::startup::{self, BootError, CoreEnv, NodeOptions};
use engine::wal::LaneOptions;

use crate::sim::clock::{SimClock, SimEntropy};
use crate::sim::executor;
use crate::sim::tasks::spawn;

/// Disk reserve for tests that do not depend on it; small, so that it is quick to create.
pub const RESERVE_BYTES: u64 = 64 << 10;

pub type SimCore = Rc<Core>;

/// The configuration of a simulated node.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// Shard count at creation; `None` for one per core.
    pub shards: Option<u16>,
    pub cores: u16,
    /// Most WAL lanes, which the cores share if they are more.
    pub lanes: u16,
    /// Size of a log segment.
    pub segment_bytes: u64,
    /// Bytes that may be queued for the log before backpressure applies.
    pub queue_bytes: usize,
    /// Whether the log is written with durable writes, or written and synced.
    pub durable_writes: bool,
    /// Bytes logged after which a checkpoint is made.
    pub checkpoint_bytes: u64,
    /// Value bytes staged on a shard after which they are sealed.
    pub seal_bytes: u64,
    /// Value bytes staged on a shard at which changes have to wait.
    pub staged_bytes_max: u64,
    /// Disk space reserved for a full disk.
    pub reserve_bytes: u64,
    /// Per-core limit on requests in flight; `None` for its share of the node's limit.
    pub load_max: Option<LoadMax>,
    /// Page cache size for all shards together.
    pub page_cache_bytes: u64,
}

/// Messages in flight from one core to another.
#[derive(Default)]
struct Queue {
    messages: RefCell<VecDeque<Message>>,
    mailman: RefCell<Option<Waker>>,
}

/// All message queues of a node, indexed as `bags[from][to]`.
type Queues = Rc<Vec<Vec<Queue>>>;

struct SimMail {
    from: usize,
    bags: Queues,
}

impl Mail<Message> for SimMail {
    fn send(&self, to: CoreId, message: Message) {
        let bag = &self.bags[self.from][to.0 as usize];
        bag.messages.borrow_mut().push_back(message);
        if let Some(mailman) = bag.mailman.borrow_mut().take() {
            mailman.wake();
        }
    }
}

/// Delivers one queue's messages forever, one per executor step.
async fn deliver(bags: Queues, from: usize, to: usize, core: SimCore) {
    loop {
        let bag = &bags[from][to];
        let mut rested = false;
        let message = poll_fn(|cx| {
            // Yield before each message, so that other queues can interleave.
            let next = if rested {
                bag.messages.borrow_mut().pop_front()
            } else {
                None
            };
            match next {
                Some(message) => Poll::Ready(message),
                None => {
                    if !bag.messages.borrow().is_empty() {
                        cx.waker().wake_by_ref();
                    }
                    rested = true;
                    *bag.mailman.borrow_mut() = Some(cx.waker().clone());
                    Poll::Pending
                }
            }
        })
        .await;
        core.receive(message);
    }
}

pub fn options(shape: &Shape) -> NodeOptions {
    NodeOptions {
        identity: Identity::new(7, 9).with_store(StoreId(1)),
        wal_dir: None,
        peer: Peer {
            level: engine::level::LEVEL,
            ..Peer::default()
        },
        others: Default::default(),
        learners: Default::default(),
        joins_existing: false,
        is_reduced: false,
        reduced_term: 0,
        shards: shape.shards,
        new_shards: shape.cores,
        cores: shape.cores,
        lanes: shape.lanes.min(shape.cores),
        created_by: "sim".to_owned(),
        limits: Limits {
            txn_ops_max: 128,
            checkpoint_bytes: shape.checkpoint_bytes,
            seal_bytes: shape.seal_bytes,
            staged_bytes_max: shape
                .staged_bytes_max
                .min(Limits::default().staged_bytes_max),
            load_max: shape.load_max,
            // A start reads most of its log twice.
            replay_bytes: 2 << 10,
            // A node that seals at once also takes every range delete and revoke for a large one.
            large_delete_keys: match shape.seal_bytes <= 2 << 10 {
                true => 1,
                false => Limits::default().large_delete_keys,
            },
            kept_log_bytes: 1 << 30,
            reserve_bytes: shape.reserve_bytes,
            reserve_checkpoint_bytes: 0,
            ..Limits::default()
        },
        timing: Timing {
            heartbeat_ms: 100,
            election_ms: 1000,
        },
        ttl_min_s: 2,
        lane: LaneOptions {
            segment_bytes: shape.segment_bytes,
            durable_writes: shape.durable_writes,
            writes_zeros: true,
            spare_segments: 1,
            keep_segments: 3,
            queue_bytes: shape.queue_bytes,
        },
        watch: engine::watch::Settings {
            stream_bytes: 32 << 10,
            recent_bytes: 16 << 10,
            fragment_bytes: 8 << 10,
            catch_up_revisions: 7,
            catch_up_bytes: 8 << 10,
            ..engine::watch::Settings::default()
        },
        page_cache_bytes: shape.page_cache_bytes,
        batch_delay: std::time::Duration::ZERO,
    }
}

/// Boots a single-member node the way the server does.
pub async fn boot(disk: MemoryDisk, shape: Shape) -> Result<Vec<SimCore>, BootError> {
    let (options, clock) = (options(&shape), SimClock::default());
    let shared = Shared::new(options.cores, 0, Default::default());
    let cores = start(disk, options, shared, &clock, |_| Rc::new(NoPeers)).await?;
    cores[0].cluster.catch_up().await?;
    Ok(cores)
}

/// Starts a node's cores. `peers` creates each core's transport to the other members.
pub async fn start(
    disk: MemoryDisk,
    options: NodeOptions,
    shared: Shared,
    clock: &SimClock,
    peers: impl Fn(CoreId) -> Rc<dyn Peers<PeerMessage>>,
) -> Result<Vec<SimCore>, BootError> {
    let options = Rc::new(options);
    let cores = options.cores;
    let image = startup::read_node(&disk, &options).await?;
    let row = || (0..cores).map(|_| Queue::default()).collect();
    let bags: Queues = Rc::new((0..cores).map(|_| row()).collect());
    let preparing: Vec<_> = image
        .split(&options)
        .into_iter()
        .map(|image| {
            let place: CoreEnv = CoreEnv {
                disk: disk.shared(),
                shared: shared.clone(),
                mail: Rc::new(SimMail {
                    from: image.core.0 as usize,
                    bags: bags.clone(),
                }),
                peers: peers(image.core),
                clock: Rc::new(clock.clone()),
                entropy: Rc::new(SimEntropy),
            };
            let (options, core) = (options.clone(), usize::from(image.core.0));
            let prepared = async move { prepare(image, place, &options).await };
            executor::current().on_core(core, || spawn(prepared))
        })
        .collect();
    let mut nodes: Vec<SimCore> = Vec::new();
    for prepared in preparing {
        let gone = |_| BootError::Broken("the node crashed while it booted".to_owned());
        nodes.push(prepared.await.map_err(gone)??);
    }
    for (to, core) in nodes.iter().enumerate() {
        executor::current().on_core(to, || {
            for from in 0..nodes.len() {
                drop(spawn(deliver(bags.clone(), from, to, core.clone())));
            }
            core.run();
        });
    }
    Ok(nodes)
}
