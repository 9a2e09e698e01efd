//! Members for unit tests, started as the server starts them. Each has two cores with a shard each.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use futures::StreamExt;
use futures::channel::mpsc::{UnboundedSender, unbounded};
use futures::future::try_join_all;

use crate::env::task::spawn;
use crate::env::tests::{TestEnv, kill_tasks, pass_ms, run};
use crate::env::{Mail, MemoryDisk, Peers};
use crate::error::Error;
use crate::format::kv_wire::KvFields;
use crate::ids::{CoreId, MemberId};
use crate::keys::KeyRange;
use crate::node::cores::message::{Message, PeerMessage};
use crate::node::cores::shared::Shared;
use crate::node::frontend::Core;
use crate::node::shard::Shard;
use crate::node::startup::prepare::prepare;
use crate::node::startup::{CoreEnv, NodeOptions, read_node};
use crate::request::route::shard_of;
use crate::request::{PutReply, PutRequest, RangeRequest};

pub const CORES: u16 = 2;

/// Starts a new cluster. The leader comes first.
pub fn cluster<const N: usize>() -> [Node; N] {
    start(std::array::from_fn(|at| {
        (MemberId(at as u64 + 1), MemoryDisk::new(1))
    }))
}

/// Cuts the power of all members, and starts them again. The leader comes first.
pub fn restart<const N: usize>(nodes: [Node; N]) -> [Node; N] {
    kill_tasks();
    nodes.iter().for_each(|node| node.disk.crash());
    start(nodes.map(|node| (node.id, node.disk)))
}

/// The key that tests use on `shard`.
pub fn key(shard: u16) -> Bytes {
    let mut keys = (b'a'..=b'z').map(|letter| Bytes::from(vec![letter]));
    keys.find(|key| shard_of(key, CORES).0 == shard).unwrap()
}

pub struct Node {
    pub id: MemberId,
    pub disk: MemoryDisk,
    pub cores: Vec<Rc<Core>>,
    link: Rc<Link>,
}

impl Node {
    pub fn shard(&self, shard: usize) -> &Shard {
        self.cores[shard].owned().next().unwrap()
    }

    pub async fn put(&self, shard: u16, value: &str) -> Result<PutReply, Error> {
        let request = PutRequest {
            key: key(shard),
            value: value.to_owned().into(),
            prev_kv: true,
            ..PutRequest::default()
        };
        self.cores[0].writes.put(&request).await
    }

    /// The value that a serializable read finds, which is empty if there is none.
    pub fn get(&self, shard: u16) -> Result<String, Error> {
        let mut request = RangeRequest::all(KeyRange::One(key(shard)));
        request.serializable = true;
        let entry = run(self.cores[0].reads.range(&request))?.joined_kvs();
        let pair = KvFields::read_entry(&entry).unwrap_or_default();
        Ok(String::from_utf8_lossy(pair.value).into_owned())
    }

    pub fn checkpoint(&self) {
        run(self.cores[0].maintenance.checkpoint_now()).unwrap();
    }

    /// From now on, `filter` may change what this member sends, or lose it by returning `false`.
    pub fn send_if(&self, filter: impl Fn(MemberId, &mut PeerMessage) -> bool + 'static) {
        *self.link.filter.borrow_mut() = Box::new(filter);
    }
}

fn start<const N: usize>(disks: [(MemberId, MemoryDisk); N]) -> [Node; N] {
    serve(boot_all(disks))
}

/// Starts the members, and does not wait for a leader.
pub fn boot_all<const N: usize>(disks: [(MemberId, MemoryDisk); N]) -> [Node; N] {
    let network = Network::default();
    disks.map(|(id, disk)| boot(&options(id, N as u64), disk, &network))
}

/// Waits until all members can serve. The leader comes first.
pub fn serve<const N: usize>(mut nodes: [Node; N]) -> [Node; N] {
    run(try_join_all(
        nodes.iter().map(|it| it.cores[0].cluster.catch_up()),
    ))
    .unwrap();
    pass_ms(500);
    nodes.sort_by_key(|node| !node.shard(0).leads());
    nodes
}

pub fn options(id: MemberId, members: u64) -> NodeOptions {
    let mut options = super::options::for_tests();
    let others = (1..=members).map(MemberId).filter(|other| *other != id);
    options.others = others.map(|other| (other, options.peer.clone())).collect();
    options.identity.member = id;
    options.peer.level = crate::level::LEVEL;
    (options.cores, options.new_shards) = (CORES, CORES);
    options.lane.segment_bytes = 256 << 10;
    options.limits.batch_bytes_max = 64 << 10;
    options.limits.reserve_bytes = 0;
    options.limits.reserve_checkpoint_bytes = 0;
    options
}

fn boot(options: &NodeOptions, disk: MemoryDisk, network: &Network) -> Node {
    disk.set_immediate(true);
    let (id, shared) = (
        options.identity.member,
        Shared::new(CORES, 0, Default::default()),
    );
    let (senders, mailboxes): (_, Vec<_>) = (0..CORES).map(|_| unbounded()).unzip();
    network.borrow_mut().insert(id, senders);
    let link = Rc::new(Link {
        from: id,
        network: network.clone(),
        filter: RefCell::new(Box::new(|_, _| true)),
    });
    let mut cores = Vec::new();
    for image in run(read_node(&disk, options)).unwrap().split(options) {
        let outside = CoreEnv {
            disk: disk.shared(),
            shared: shared.clone(),
            mail: link.clone(),
            peers: link.clone(),
            clock: Rc::new(TestEnv),
            entropy: Rc::new(TestEnv),
        };
        cores.push(run(prepare(image, outside, options)).unwrap());
    }
    for (core, mailbox) in cores.iter().cloned().zip(mailboxes) {
        core.run();
        // As in the server, a core takes all its mail before the tasks that this has spawned run.
        spawn(mailbox.map(move |it| core.receive(it)).collect());
    }
    Node {
        id,
        disk,
        cores,
        link,
    }
}

/// The mailboxes of each member's cores.
type Network = Rc<RefCell<BTreeMap<MemberId, Vec<UnboundedSender<Message>>>>>;
type Filter = Box<dyn Fn(MemberId, &mut PeerMessage) -> bool>;

/// A member's way to its own cores and to its peers.
struct Link {
    from: MemberId,
    network: Network,
    filter: RefCell<Filter>,
}

impl Mail<Message> for Link {
    fn send(&self, to: CoreId, message: Message) {
        let cores = &self.network.borrow()[&self.from];
        cores[usize::from(to.0)].unbounded_send(message).unwrap();
    }
}

impl Peers<PeerMessage> for Link {
    fn send(&self, to: MemberId, mut message: PeerMessage) {
        if self.filter.borrow()(to, &mut message)
            && let Some(cores) = self.network.borrow().get(&to)
        {
            let from = self.from;
            cores[0]
                .unbounded_send(Message::Peer { from, message })
                .unwrap();
        }
    }
}
