//! The loads of `scaling`: the same number of connections on every core, which send bursts.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;

use engine::node::route::shard_of;
use loadgen::client::calls::{self, paths};
use prost::Message;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use testkit::client::{create, frame, pair, pb, put_op, txn};
use testkit::limit::Deadline;
use testkit::page::of_each_core;

use super::connection::{Burst, Connection};
use crate::requests::{self, Read, SWAP_BYTES};
use crate::side_by_side::workload::VALUE_BYTES;

/// Of all members together, rounded down to the same number on each.
pub const CONNECTIONS_PER_CORE: usize = 4;

/// The usual number of requests in flight on a connection.
const BURST: usize = 64;

/// Keys of a connection: a whole number of bursts.
const KEYS: usize = 2 * BURST;

const TXN_KEYS: usize = 4;

/// In the order in which they must run: watchers stay, and the last four make the store large.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Load {
    /// Puts of 256 B, 64 in flight on each connection
    Put,
    /// One put in flight in all
    #[value(name = "put-1")]
    Put1,
    /// 64 puts in flight in all
    #[value(name = "put-64")]
    Put64,
    /// 512 puts in flight in all
    #[value(name = "put-512")]
    Put512,
    /// Gets the keys of the puts
    Get,
    /// Puts four keys, of as many shards as there are
    Transaction,
    /// Renews a lease
    KeepAlive,
    /// Locks and unlocks a mutex that nobody else wants
    Mutex,
    /// Grants a lease, puts a key with it, and revokes it
    LeaseLife,
    /// Compares a key's mod_revision and puts 2 KiB
    #[value(name = "swap-2k")]
    Swap,
    /// A put, and its event to the key's only watcher, which is on the same connection
    WatchedPut,
    /// Gets one of 40,000 values of 2 KiB
    #[value(name = "get-2k")]
    LargeGet,
    /// Reads a prefix with five of them
    #[value(name = "prefix-5")]
    Prefix,
    /// Reads a page with 500 of them
    #[value(name = "page-500")]
    Page,
    /// Reads 10,000 of 150,000 values of 2,500 B, one page in flight in all
    #[value(name = "page-10000")]
    LargePage,
}

impl Load {
    pub fn name(self) -> String {
        let value = clap::ValueEnum::to_possible_value(&self).expect("no load is hidden");
        value.get_name().to_owned()
    }

    pub fn read(self) -> Option<Read> {
        match self {
            Self::LargeGet => Some(Read::Get),
            Self::Prefix => Some(Read::Prefix),
            Self::Page => Some(Read::Page),
            Self::LargePage => Some(Read::LargePage),
            _ => None,
        }
    }

    /// The operations in flight in all, unless they grow with the connections.
    pub fn fixed_depth(self) -> Option<usize> {
        match self {
            Self::Put1 | Self::LargePage => Some(1),
            Self::Put64 => Some(64),
            Self::Put512 => Some(512),
            _ => None,
        }
    }

    /// The operations in flight on connection `number` of `all`.
    fn depth(self, number: usize, all: usize) -> usize {
        match (self.fixed_depth(), self) {
            (Some(depth), _) => depth / all + usize::from(number < depth % all),
            (_, Self::Transaction) => KEYS / TXN_KEYS,
            (_, Self::Mutex | Self::LeaseLife | Self::Swap | Self::Prefix) => BURST / 4,
            (_, Self::Page) => 1,
            _ => BURST,
        }
    }

    /// The requests of one operation.
    fn steps(self) -> usize {
        match self {
            Self::Mutex => 2,
            Self::LeaseLife => 3,
            _ => 1,
        }
    }

    /// The fewest operations that are counted, so that timers hardly show.
    pub fn enough(self) -> usize {
        match self {
            Self::LargePage => 2,
            Self::Page => 16,
            Self::Put1 => 128,
            _ => 1024 / self.steps(),
        }
    }
}

/// A connection with keys and leases of its own.
pub struct Client {
    connection: Connection,
    number: usize,
    /// They go round the shards, so that every shard has the same work.
    keys: Vec<String>,
    /// Sent in turn.
    bursts: VecDeque<Burst>,
}

/// Connects equally to each of the `cores` of all `members`, and writes the clients' keys. The
/// kernel picks a connection's core, so surplus ones are dropped.
pub fn connect(members: &[SocketAddr], cores: u16, shards: u16) -> io::Result<Vec<Client>> {
    let (mut clients, each) = (Vec::new(), (CONNECTIONS_PER_CORE / members.len()).max(1));
    for addr in members {
        let requests = || of_each_core(*addr, "stoa_core_requests_total");
        let (mut before, mut on_core) = (requests()?, vec![0; usize::from(cores)]);
        let mut deadline = Deadline::start();
        while on_core.iter().any(|count| *count < each) {
            deadline.check();
            let mut connection = Connection::open(*addr)?;
            catch_up(&mut connection)?;
            let now = requests()?;
            let core = now.iter().zip(&before).position(|(now, then)| now > then);
            before = now;
            if let Some(core) = core.filter(|core| on_core[*core] < each) {
                on_core[core] += 1;
                clients.push(Client::new(connection, clients.len(), shards));
                deadline = Deadline::start();
            }
        }
    }
    prepare(&mut clients, Load::Put)?;
    run(&mut clients, Load::Put, |round| round == KEYS / BURST)?;
    Ok(clients)
}

/// Returns once the member has applied every acknowledged write.
pub fn catch_up(connection: &mut Connection) -> io::Result<()> {
    connection.call(paths::RANGE, &get("any"), true)
}

/// Sets up `load` on the server, except for the stock of a read, and encodes its requests.
pub fn prepare(clients: &mut [Client], load: Load) -> io::Result<()> {
    let all = clients.len();
    for client in clients {
        client.bursts = match load.depth(client.number, all) {
            0 => VecDeque::new(),
            depth => client.prepare(load, depth)?,
        };
    }
    Ok(())
}

/// Has each client send bursts, the next as soon as it has read the answers to the last, until
/// `is_over` says so of the number of rounds. Returns the number of operations completed.
pub fn run(
    clients: &mut [Client],
    load: Load,
    is_over: impl Fn(usize) -> bool,
) -> io::Result<usize> {
    let (mut requests, steps) = (0, load.steps());
    if clients.iter().all(|it| it.bursts.is_empty()) {
        return Ok(0);
    }
    for _ in (0..).take_while(|step| step % steps != 0 || !is_over(step / steps)) {
        for client in clients.iter_mut().filter(|it| !it.bursts.is_empty()) {
            client.connection.wait()?;
            let sent = client.connection.send(&mut client.bursts[0])?;
            client.bursts.rotate_left(1);
            if load == Load::WatchedPut {
                client.connection.expect_events(sent);
            }
            requests += sent;
        }
    }
    for client in clients {
        client.connection.wait()?;
    }
    Ok(requests / steps)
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
            bursts: VecDeque::new(),
        }
    }

    fn prepare(&mut self, load: Load, depth: usize) -> io::Result<VecDeque<Burst>> {
        let keys = self.keys.iter().cycle().take(KEYS.next_multiple_of(depth));
        let (path, messages): (_, Vec<_>) = match (load, load.read()) {
            (Load::KeepAlive | Load::Mutex | Load::LeaseLife, _) => return self.lease(load, depth),
            (_, Some(read)) => {
                let mut random = SmallRng::seed_from_u64(self.number as u64);
                let reads = keys.map(|_| encode(&read.request(random.random())));
                (paths::RANGE, reads.collect())
            }
            (Load::Get, _) => (paths::RANGE, keys.map(|key| get(key)).collect()),
            (Load::Swap, _) => (paths::TXN, keys.map(|key| swap(key)).collect()),
            (Load::Transaction, _) => {
                let puts = |keys: &[String]| keys.iter().map(|key| put_op(put(key))).collect();
                let txns = self.keys.chunks(TXN_KEYS).map(|it| encode(&txn(puts(it))));
                (paths::TXN, txns.collect())
            }
            _ => (paths::PUT, keys.map(|key| encode(&put(key))).collect()),
        };
        if load == Load::WatchedPut {
            self.watch()?;
            self.connection.expect_events(1);
        }
        self.connection.call(path, &messages[0], true)?;
        let burst = |messages: &[Vec<u8>]| Burst::of_calls(None, messages.to_vec());
        Ok(messages.chunks(depth).map(burst).collect())
    }

    /// Prepares one of the loads that have leases.
    fn lease(&mut self, load: Load, depth: usize) -> io::Result<VecDeque<Burst>> {
        let first = ((load as i64) << 32) + (self.number * depth) as i64;
        let step = |path, message: &dyn Fn(i64) -> Vec<u8>| {
            Burst::of_calls(Some(path), (first..).take(depth).map(message))
        };
        let grant = |id| encode(&pb::LeaseGrantRequest { id, ttl: 86_400 });
        Ok(match load {
            Load::KeepAlive => {
                let renewal = encode(&pb::LeaseKeepAliveRequest { id: first });
                self.connection.call(paths::GRANT, &grant(first), true)?;
                self.connection.call(paths::KEEP_ALIVE, &renewal, false)?;
                [Burst::on_stream(vec![renewal; depth])].into()
            }
            Load::Mutex => {
                self.connection.send(&mut step(paths::GRANT, &grant))?;
                self.connection.wait()?;
                let mutex = |id| requests::mutex(id as u64, id);
                let lock = step(paths::TXN, &|id| encode(&mutex(id).0));
                [lock, step(paths::DELETE, &|id| encode(&mutex(id).1))].into()
            }
            _ => {
                let leased = |lease| pb::PutRequest {
                    lease,
                    ..put(&format!("/leased/{lease:024}"))
                };
                let put = step(paths::PUT, &|id| encode(&leased(id)));
                let revoke = step(paths::REVOKE, &|id| encode(&pb::LeaseRevokeRequest { id }));
                [step(paths::GRANT, &grant), put, revoke].into()
            }
        })
    }

    fn watch(&mut self) -> io::Result<()> {
        // A follower that lags would also report earlier puts.
        catch_up(&mut self.connection)?;
        let watch = create(pb::WatchCreateRequest {
            key: format!("{:05}/", self.number).into(),
            range_end: format!("{:05}0", self.number).into(),
            ..Default::default()
        });
        self.connection.call(paths::WATCH, &encode(&watch), false)?;
        self.connection.set_watch();
        Ok(())
    }
}

fn put(key: &str) -> pb::PutRequest {
    pair(key, vec![b'v'; VALUE_BYTES])
}

fn get(key: &str) -> Vec<u8> {
    encode(&calls::read(key.to_owned()))
}

/// A request encoded beforehand cannot know the key's revision, so it accepts any above 0.
fn swap(key: &str) -> Vec<u8> {
    let put = pair(key, vec![b'v'; SWAP_BYTES]);
    let mut exists = calls::unchanged(&put.key, 0);
    exists.result = pb::compare::CompareResult::Greater as i32;
    encode(&pb::TxnRequest {
        compare: vec![exists],
        ..txn(vec![put_op(put)])
    })
}

fn encode(message: &impl Message) -> Vec<u8> {
    frame(message).to_vec()
}
