//! The loads of `scaling`: the same number of connections and requests in flight on every core.

use std::io;
use std::net::SocketAddr;

use engine::node::route::shard_of;
use prost::Message;
use testkit::client::{create, frame, pair, pb, put_op, txn};
use testkit::limit::Deadline;
use testkit::page::of_each_core;

use super::connection::{Burst, Connection};
use crate::side_by_side::workload::VALUE_BYTES;

pub const CONNECTIONS_PER_CORE: usize = 4;

/// Most requests in flight on a connection.
const BURST: usize = 64;

/// Keys of a connection: a whole number of bursts.
const KEYS: usize = 2 * BURST;

const TXN_KEYS: usize = 4;

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Load {
    Put,
    Get,
    /// Puts four keys, of as many shards as there are.
    Txn,
    KeepAlive,
    /// A put, and its event to a watcher on the same connection.
    Watch,
}

impl Load {
    /// In the order in which they must run: gets need the keys, and watchers stay.
    pub const ALL: [Self; 5] = [
        Self::Put,
        Self::Get,
        Self::Txn,
        Self::KeepAlive,
        Self::Watch,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Get => "get",
            Self::Txn => "transaction",
            Self::KeepAlive => "keep-alive",
            Self::Watch => "watched put",
        }
    }
}

/// A connection with keys and leases of its own.
pub struct Client {
    connection: Connection,
    number: usize,
    /// They go round the shards, so that every shard has the same work.
    keys: Vec<String>,
    bursts: Vec<Burst>,
}

/// Connects to a server of `cores` cores and as many shards, equally to each. The kernel picks a
/// connection's core, so surplus ones are dropped.
pub fn connect(addr: SocketAddr, cores: u16) -> io::Result<Vec<Client>> {
    let requests = || of_each_core(addr, "stoa_core_requests_total");
    let (mut before, mut on_core) = (requests()?, vec![0; usize::from(cores)]);
    let (mut clients, mut deadline) = (Vec::new(), Deadline::start());
    while clients.len() < on_core.len() * CONNECTIONS_PER_CORE {
        deadline.check();
        let mut connection = Connection::open(addr)?;
        connection.call(RANGE, &get("any"), true)?;
        let now = requests()?;
        let core = now.iter().zip(&before).position(|(now, then)| now > then);
        before = now;
        if let Some(core) = core.filter(|core| on_core[*core] < CONNECTIONS_PER_CORE) {
            on_core[core] += 1;
            clients.push(Client::new(connection, clients.len(), cores));
            deadline = Deadline::start();
        }
    }
    Ok(clients)
}

/// Has each client send bursts, the next as soon as it has read the answers to the last, until
/// `is_over` says so of the number of rounds. Returns the number of requests answered.
pub fn run(clients: &mut [Client], is_over: impl Fn(usize) -> bool) -> io::Result<usize> {
    let mut requests = 0;
    for round in (0..).take_while(|round| !is_over(*round)) {
        for client in &mut *clients {
            client.connection.wait()?;
            let next = round % client.bursts.len();
            requests += client.connection.send(&mut client.bursts[next])?;
        }
    }
    for client in clients {
        client.connection.wait()?;
    }
    Ok(requests)
}

impl Client {
    fn new(connection: Connection, number: usize, shards: u16) -> Self {
        let mut names = (0..).map(|n| format!("{number:05}/{n:026}"));
        let key = |at: usize| {
            let shard = (number + at) % usize::from(shards);
            names.find(|key| usize::from(shard_of(key.as_bytes(), shards).0) == shard)
        };
        Self {
            connection,
            number,
            keys: (0..KEYS).filter_map(key).collect(),
            bursts: Vec::new(),
        }
    }

    /// Sets up `load` on the server and encodes its requests. For puts, it writes every key once.
    pub fn prepare(&mut self, load: Load) -> io::Result<()> {
        let keys = self.keys.iter();
        let (path, messages): (_, Vec<_>) = match load {
            Load::Put | Load::Watch => (PUT, keys.map(|key| encode(&put(key))).collect()),
            Load::Get => (RANGE, keys.map(|key| get(key)).collect()),
            Load::Txn => {
                let puts = |keys: &[String]| keys.iter().map(|key| put_op(put(key))).collect();
                let txns = self.keys.chunks(TXN_KEYS).map(|it| encode(&txn(puts(it))));
                ("/etcdserverpb.KV/Txn", txns.collect())
            }
            Load::KeepAlive => ("/etcdserverpb.Lease/LeaseKeepAlive", self.grant()?),
        };
        if load == Load::Watch {
            self.watch()?;
        }
        let is_unary = load != Load::KeepAlive;
        self.connection.call(path, &messages[0], is_unary)?;
        let burst = |messages: &[Vec<u8>]| match is_unary {
            true => Burst::of_calls(messages.to_vec()),
            false => Burst::on_stream(messages.to_vec()),
        };
        self.bursts = messages.chunks(BURST).map(burst).collect();
        for burst in self.bursts.iter_mut().filter(|_| load == Load::Put) {
            self.connection.send(burst)?;
            self.connection.wait()?;
        }
        Ok(())
    }

    /// Grants a lease and returns a burst of its renewals.
    fn grant(&mut self) -> io::Result<Vec<Vec<u8>>> {
        let id = self.number as i64 + 1;
        let grant = encode(&pb::LeaseGrantRequest { id, ttl: 86_400 });
        self.connection
            .call("/etcdserverpb.Lease/LeaseGrant", &grant, true)?;
        Ok(vec![encode(&pb::LeaseKeepAliveRequest { id }); BURST])
    }

    fn watch(&mut self) -> io::Result<()> {
        let watch = create(pb::WatchCreateRequest {
            key: format!("{:05}/", self.number).into(),
            range_end: format!("{:05}0", self.number).into(),
            ..Default::default()
        });
        self.connection
            .call("/etcdserverpb.Watch/Watch", &encode(&watch), false)?;
        self.connection.ignore_stream();
        Ok(())
    }
}

fn put(key: &str) -> pb::PutRequest {
    pair(key, vec![b'v'; VALUE_BYTES])
}

fn get(key: &str) -> Vec<u8> {
    let key = key.to_owned().into();
    encode(&pb::RangeRequest {
        key,
        ..Default::default()
    })
}

fn encode(message: &impl Message) -> Vec<u8> {
    frame(message).to_vec()
}
