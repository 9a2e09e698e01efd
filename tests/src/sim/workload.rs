//! Generates seeded client requests of every kind the engine supports. Keys are few, so that
//! requests conflict, and each value identifies the request that wrote it. `client` sends them.

use bytes::Bytes;
use engine::error::Error;
use engine::keys::KeyRange;
use engine::request::origin::Warrant;
use engine::request::{
    Compare, CompareResult, CompareTarget, DeleteRequest, Op as TxnOp, PutRequest, RangeRequest,
    TxnRequest,
};
use testkit::random::Random;

/// Keys in use, in directories so small that most leave out some shard.
pub const KEYS: u64 = 24;
const DIRECTORY_KEYS: u64 = 3;

/// Each client has this many lease ids. Those of scripted trials lie outside.
const LEASES_EACH: i64 = 1_000_000;

/// Several clients try to grant the ids from here on. None is revoked, so none is granted twice.
const CONTESTED: i64 = 1000 * LEASES_EACH;

/// For [`Workload::draw_except`]: leaves puts, deletes and transactions that may write.
pub const ALL_BUT_KEY_WRITES: u16 = !0b11;

/// For [`Workload::draw_except`]: leaves all but compactions, checkpoints and defragmentations.
pub const UPKEEP: u16 = 0b111 << 7;

/// The errors that depend on the store's contents.
pub const REFUSALS: [Error; 5] = [
    Error::KeyNotFound,
    Error::LeaseNotFound,
    Error::LeaseExists,
    Error::Compacted,
    Error::FutureRevision,
];

/// One request of a client.
#[derive(Clone, Debug)]
pub enum Request {
    Put(PutRequest),
    Delete(DeleteRequest),
    Txn(TxnRequest),
    /// A read. The client maps a nonzero revision to one in or near the history.
    Range(RangeRequest),
    ReadTxn(TxnRequest),
    Grant {
        id: i64,
        ttl_s: i64,
    },
    Revoke(i64),
    KeepAlive(i64),
    /// Compacts, keeping `share`/256 of the current history.
    Compact {
        share: u64,
        physical: bool,
    },
    Checkpoint,
    /// Rewrites pages, then makes a checkpoint.
    Defragment,
}

impl Request {
    /// A bit for its kind, or 0 for a put.
    fn kind_bit(&self) -> u16 {
        match self {
            Self::Put(_) => 0,
            Self::Delete(_) => 1,
            Self::Txn(_) => 1 << 1,
            Self::Range(_) => 1 << 2,
            Self::ReadTxn(_) => 1 << 3,
            Self::Grant { .. } => 1 << 4,
            Self::Revoke(_) => 1 << 5,
            Self::KeepAlive(_) => 1 << 6,
            Self::Compact { .. } => 1 << 7,
            Self::Checkpoint => 1 << 8,
            Self::Defragment => 1 << 9,
        }
    }

    /// Whether any member runs it by itself. The others are for the leader.
    pub fn is_local(&self) -> bool {
        matches!(
            self,
            Self::Range(_) | Self::ReadTxn(_) | Self::Checkpoint | Self::Defragment
        )
    }
}

/// One client's request generator.
pub struct Workload {
    random: Random,
    /// Largest length of an ordinary value.
    value_bytes: u64,
    /// Leases that may exist.
    leases: Vec<i64>,
    shared: Option<i64>,
    /// Number of the next request, over all lives.
    next: u64,
    client: u64,
}

pub fn key(number: u64) -> Bytes {
    format!(
        "k{:02}/{}",
        number / DIRECTORY_KEYS,
        number % DIRECTORY_KEYS
    )
    .into()
}

/// The directory of a key.
pub fn directory(key: u64) -> KeyRange {
    let name = key / DIRECTORY_KEYS;
    KeyRange::Span(format!("k{name:02}/").into(), format!("k{name:02}0").into())
}

impl Workload {
    /// The workload of one client in one life; request numbers begin at `first`.
    pub fn new(
        random: Random,
        client: u64,
        first: u64,
        leases: Vec<i64>,
        value_bytes: u64,
    ) -> Self {
        Self {
            random,
            value_bytes,
            leases,
            shared: None,
            next: first,
            client,
        }
    }

    /// Think time before the next request.
    pub fn pause_ns(&mut self) -> u64 {
        match self.random.below(8) {
            0..5 => 0,
            5..7 => self.random.below(3_000_000),
            _ => self.random.below(60_000_000),
        }
    }

    /// Lets this client use and revoke the newest of all clients' `alive` leases.
    pub fn share_lease(&mut self, alive: &[i64]) {
        self.shared = alive
            .iter()
            .copied()
            .filter(|id| (LEASES_EACH..100 * LEASES_EACH).contains(id))
            .max_by_key(|id| id % LEASES_EACH);
    }

    pub fn draw(&mut self) -> Request {
        self.next += 1;
        match self.random.below(100) {
            0..5 => Request::Txn(self.lock()),
            5..9 => Request::Txn(self.hand_off()),
            9..11 => self.contested_grant(),
            11..38 => {
                let key = self.key();
                Request::Put(self.put(key))
            }
            38..48 => Request::Delete(self.delete()),
            48..66 => {
                let mut keys = self.distinct(10);
                Request::Txn(self.txn(&mut keys, 0))
            }
            66..76 => Request::Range(self.range()),
            76..79 => Request::ReadTxn(self.read_txn()),
            79..85 => self.grant(),
            85..89 => match self.lease() {
                0 | CONTESTED.. => self.grant(),
                id => Request::Revoke(id),
            },
            89..91 => match self.lease() {
                0 => self.grant(),
                id => Request::KeepAlive(id),
            },
            91..94 => Request::Compact {
                share: self.random.below(256),
                physical: self.random.one_in(2),
            },
            94..98 => Request::Checkpoint,
            _ => Request::Defragment,
        }
    }

    /// As [`Workload::draw`], but each bit of `kinds` rules out a kind of request other than puts.
    pub fn draw_except(&mut self, kinds: u16) -> Request {
        loop {
            let request = self.draw();
            if request.kind_bit() & kinds == 0 {
                return request;
            }
        }
    }

    /// As [`Workload::draw`], but half of the requests use, revoke or replace `lease`.
    pub fn draw_for_lease(&mut self, lease: i64) -> Request {
        self.shared = Some(lease);
        if self.random.one_in(2) {
            return self.draw();
        }
        self.next += 1;
        match (self.random.below(12), lease) {
            (0, 1..CONTESTED) => Request::Revoke(lease),
            (0 | 1, _) => self.grant(),
            _ => {
                let key = self.key();
                Request::Put(PutRequest {
                    lease,
                    ..self.put(key)
                })
            }
        }
    }

    fn key(&mut self) -> Bytes {
        key(self.random.below(KEYS))
    }

    /// Different keys in a random order.
    fn distinct(&mut self, count: usize) -> Vec<Bytes> {
        let mut all: Vec<u64> = (0..KEYS).collect();
        let mut take = || key(all.swap_remove(self.random.below(all.len() as u64) as usize));
        (0..count).map(|_| take()).collect()
    }

    fn lease(&mut self) -> i64 {
        if let Some(shared) = self.shared.filter(|_| self.random.one_in(2)) {
            return shared;
        }
        match self.leases.len() as u64 {
            0 => 0,
            n => self.leases[self.random.below(n) as usize],
        }
    }

    fn grant(&mut self) -> Request {
        let id = (self.client as i64 + 1) * LEASES_EACH + self.next as i64;
        self.leases.push(id);
        let ttl_s = if self.random.one_in(3) { 2 } else { 100_000 };
        Request::Grant { id, ttl_s }
    }

    fn contested_grant(&mut self) -> Request {
        let id = CONTESTED + self.next as i64 / 64;
        self.leases.push(id);
        Request::Grant { id, ttl_s: 100_000 }
    }

    fn put(&mut self, key: Bytes) -> PutRequest {
        let lease = if self.random.one_in(4) {
            self.lease()
        } else {
            0
        };
        let len = match self.random.below(16) {
            0 => self.random.below(8 * self.value_bytes),
            _ => self.random.below(self.value_bytes),
        };
        let mut value = format!("{}.{}.{key:?}.", self.client, self.next).into_bytes();
        let fill = self.random.bits() as u8;
        value.extend((0..len).map(|at| fill.wrapping_add(at as u8)));
        let ignore_value = self.random.one_in(16);
        PutRequest {
            key,
            value: if ignore_value {
                Bytes::new()
            } else {
                value.into()
            },
            ignore_value,
            lease,
            prev_kv: self.random.one_in(4),
            ..PutRequest::default()
        }
    }

    fn span(&mut self) -> KeyRange {
        let from = self.random.below(KEYS);
        let len = self.random.between(1, KEYS / 2);
        match self.random.below(6) {
            0 => KeyRange::From(key(from)),
            1..3 => directory(from),
            _ => KeyRange::Span(key(from), key(from + len)),
        }
    }

    fn delete(&mut self) -> DeleteRequest {
        let range = match self.random.below(3) {
            0 => self.span(),
            _ => KeyRange::One(self.key()),
        };
        DeleteRequest {
            range,
            prev_kv: self.random.one_in(2),
            warrant: Warrant::default(),
        }
    }

    fn range(&mut self) -> RangeRequest {
        let range = match self.random.below(3) {
            0 => KeyRange::One(self.key()),
            1 => KeyRange::From(key(0)),
            _ => self.span(),
        };
        let mut request = RangeRequest::all(range);
        if self.random.one_in(3) {
            request.limit = self.random.between(1, 5) as i64;
        }
        // A placeholder that the client maps to a revision.
        request.revision = if self.random.one_in(2) {
            1 + self.random.below(1 << 20) as i64
        } else {
            0
        };
        request.serializable = self.random.one_in(4);
        request.count_only = self.random.one_in(8);
        request
    }

    fn read_txn(&mut self) -> TxnRequest {
        let reads = |this: &mut Self| {
            let mut range = this.range();
            range.revision = 0;
            range.serializable = false;
            TxnOp::Range(range)
        };
        TxnRequest {
            compare: (0..self.random.below(3)).map(|_| self.compare()).collect(),
            success: (0..self.random.between(1, 3))
                .map(|_| reads(self))
                .collect(),
            failure: (0..self.random.between(0, 2))
                .map(|_| reads(self))
                .collect(),
        }
    }

    fn compare(&mut self) -> Compare {
        let range = match self.random.below(6) {
            0 => self.span(),
            _ => KeyRange::One(self.key()),
        };
        let result = match self.random.below(4) {
            0 => CompareResult::Equal,
            1 => CompareResult::NotEqual,
            2 => CompareResult::Greater,
            _ => CompareResult::Less,
        };
        let target = match self.random.below(5) {
            4 => CompareTarget::Value(Bytes::from(vec![b'0' + self.random.below(4) as u8])),
            0 => CompareTarget::Version(self.random.below(4) as i64),
            1 => CompareTarget::Create(self.random.below(100) as i64),
            2 => CompareTarget::Mod(self.random.below(200) as i64),
            _ => CompareTarget::Lease(self.lease()),
        };
        Compare {
            range,
            result,
            target,
        }
    }

    /// Creates a key and reads its directory, as a lock does, or else empties that.
    fn lock(&mut self) -> TxnRequest {
        let number = self.random.below(2 * DIRECTORY_KEYS);
        let is_new = Compare {
            range: KeyRange::One(key(number)),
            result: CompareResult::Equal,
            target: CompareTarget::Create(0),
        };
        let range = directory(number);
        let holder = RangeRequest {
            limit: 1,
            ..RangeRequest::all(range.clone())
        };
        let request = DeleteRequest {
            range,
            ..self.delete()
        };
        TxnRequest {
            compare: vec![is_new],
            success: vec![TxnOp::Put(self.put(key(number))), TxnOp::Range(holder)],
            failure: vec![TxnOp::Delete(request)],
        }
    }

    /// Moves a token between a key and another directory, or touches the key if that directory is
    /// empty. Where the two are read in different states, the token can seem to be in neither.
    fn hand_off(&mut self) -> TxnRequest {
        let (home, away) = (key(KEYS - 1), KEYS + self.random.below(DIRECTORY_KEYS));
        let delete = |range: KeyRange| {
            TxnOp::Delete(DeleteRequest {
                range,
                prev_kv: false,
                warrant: Warrant::default(),
            })
        };
        let is_empty = Compare {
            range: directory(away),
            result: CompareResult::Equal,
            target: CompareTarget::Create(0),
        };
        let touch = PutRequest {
            key: home.clone(),
            ignore_value: true,
            ..PutRequest::default()
        };
        let (compare, success) = match self.random.below(3) {
            0 => (
                None,
                vec![TxnOp::Put(self.put(key(away))), delete(KeyRange::One(home))],
            ),
            1 => (
                None,
                vec![TxnOp::Put(self.put(home)), delete(directory(away))],
            ),
            _ => (Some(is_empty), vec![TxnOp::Put(touch)]),
        };
        TxnRequest {
            compare: Vec::from_iter(compare),
            success,
            ..TxnRequest::default()
        }
    }

    /// A transaction that writes each key at most once, as etcd demands.
    fn txn(&mut self, keys: &mut Vec<Bytes>, depth: u64) -> TxnRequest {
        let branch = |this: &mut Self, keys: &mut Vec<Bytes>| -> Vec<TxnOp> {
            let count = this.random.between(u64::from(depth == 0), 3);
            (0..count)
                .filter_map(|_| this.txn_op(keys, depth))
                .collect()
        };
        TxnRequest {
            compare: (0..self.random.below(3)).map(|_| self.compare()).collect(),
            success: branch(self, keys),
            failure: branch(self, keys),
        }
    }

    fn txn_op(&mut self, keys: &mut Vec<Bytes>, depth: u64) -> Option<TxnOp> {
        match self.random.below(8) {
            0..4 => Some(TxnOp::Put({
                let key = keys.pop()?;
                self.put(key)
            })),
            4..6 => Some(TxnOp::Delete(DeleteRequest {
                range: KeyRange::One(keys.pop()?),
                prev_kv: self.random.one_in(2),
                warrant: Warrant::default(),
            })),
            6 if depth < 2 => Some(TxnOp::Txn(Box::new(self.txn(keys, depth + 1)))),
            _ => {
                let mut range = self.range();
                (range.revision, range.serializable) = (0, false);
                Some(TxnOp::Range(range))
            }
        }
    }
}
