//! Background load for cluster tests and the `fail_over` bench: clients that write and read, and
//! one watcher per member. Checks that every response was durable and linearizable.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::RangeBounds;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use testkit::client::{Client, Status, create, pair, pb, put_op, run, txn};
use testkit::limit::WAIT_TIMEOUT;
use testkit::random::{Random, mix};
use testkit::target::Target;
use tokio::task::JoinSet;

use crate::history::{History, all_keys, replay};
use crate::linear::{self, OpKind, Operation};

/// Number of keys that all clients share. Every other key is put once.
const SHARED: u64 = 4;

/// Delay before reconnecting.
const PAUSE: Duration = Duration::from_millis(5);

/// Think time while no test waits for writes. At full speed, every wait for an election or a start
/// would take all the machine's CPU time from other tests.
const THINK: Duration = Duration::from_millis(50);

/// Writes at full speed after [`Clients::more`] returns, so that the next fault hits some.
const RUN_ON: usize = 30;

/// The recorded history of client requests and responses.
#[derive(Clone, Debug, Default)]
pub struct ClientLog {
    /// The write-once key that was put at each revision.
    pub acknowledged: BTreeMap<i64, String>,
    /// Acknowledgement time of each write, ascending.
    pub times: Vec<Instant>,
    operations: Vec<Operation>,
    /// Counter that makes every value unique.
    next: u64,
}

impl ClientLog {
    /// Checks that every member has all acknowledged writes and that the history is linearizable.
    ///
    /// # Errors
    /// Describes the lost write, divergence or linearizability violation.
    pub async fn check(&self, targets: &[Target]) -> Result<(), String> {
        let history = check(targets, &self.acknowledged).await?;
        linear::check(&history, &self.operations)
    }

    /// Checks only that `targets` have the acknowledged writes, since a jump compacts the history.
    pub async fn check_kept(&self, targets: &[Target]) -> Result<(), String> {
        check_kept(targets, &self.acknowledged).await.map(drop)
    }

    /// Returns the longest gap between consecutive acknowledged writes that ends within `span`.
    pub fn longest_pause(&self, span: impl RangeBounds<Instant>) -> Duration {
        let pairs = self.times.windows(2).filter(|pair| span.contains(&pair[1]));
        let pauses = pairs.map(|pair| pair[1] - pair[0]);
        pauses.max().unwrap_or_default()
    }
}

struct Shared {
    addrs: Vec<SocketAddr>,
    /// Request timeout, after which a client tries another member.
    patience: Duration,
    told: Mutex<ClientLog>,
    news: Condvar,
    /// The number of acknowledged writes up to which clients send without think time.
    busy_until: AtomicUsize,
    is_over: AtomicBool,
    /// The revision that watchers must reach; `i64::MAX` until the writers stop.
    last: AtomicI64,
}

/// Clients that run until [`Clients::end`]. They have their own thread, since starting and stopping
/// servers blocks.
pub struct Clients {
    shared: Arc<Shared>,
    thread: JoinHandle<Result<(), String>>,
}

impl Clients {
    /// Starts `writers` clients, each of which uses any member that responds.
    pub fn start(targets: &[Target], writers: u64, patience: Duration) -> Clients {
        /// First value for the next set of clients; earlier sets may have used the same store.
        static VALUES: AtomicU64 = AtomicU64::new(0);
        let told = ClientLog {
            next: VALUES.fetch_add(1 << 32, Ordering::Relaxed),
            ..ClientLog::default()
        };
        let shared = Arc::new(Shared {
            addrs: targets.iter().map(Target::addr).collect(),
            patience,
            told: Mutex::new(told),
            news: Condvar::new(),
            busy_until: AtomicUsize::new(0),
            is_over: AtomicBool::new(false),
            last: AtomicI64::new(i64::MAX),
        });
        let theirs = shared.clone();
        let thread = std::thread::spawn(move || run(theirs.all(writers)));
        Clients { shared, thread }
    }

    /// Keeps the clients at full speed throughout, to measure pauses in their writes.
    #[must_use]
    pub fn at_full_speed(self) -> Clients {
        self.shared.busy_until.store(usize::MAX, Ordering::Relaxed);
        self
    }

    /// Waits for `count` more acknowledged writes.
    ///
    /// # Errors
    /// On timeout.
    pub fn more(&self, count: usize) -> Result<(), String> {
        let told = self.shared.told();
        let goal = told.times.len() + count;
        let busy_until = &self.shared.busy_until;
        busy_until.fetch_max(goal + RUN_ON, Ordering::Relaxed);
        let waited = self
            .shared
            .news
            .wait_timeout_while(told, WAIT_TIMEOUT, |told| told.times.len() < goal);
        let (told, waited) = waited.unwrap_or_else(PoisonError::into_inner);
        if waited.timed_out() {
            let left = goal - told.times.len();
            return Err(format!("{left} of {count} writes were never acknowledged"));
        }
        Ok(())
    }

    /// Stops the writers, then waits for the watchers to see every acknowledged write.
    ///
    /// # Errors
    /// If a revision was assigned twice, or a watcher missed one or saw a violation of etcd's watch
    /// guarantees.
    pub fn end(self) -> Result<ClientLog, String> {
        self.shared.is_over.store(true, Ordering::Relaxed);
        let ended = self.thread.join();
        ended.map_err(|_| "the clients panicked")??;
        Ok(std::mem::take(&mut *self.shared.told()))
    }
}

fn shared_key(number: u64) -> String {
    format!("r/{number}")
}

impl Shared {
    fn told(&self) -> MutexGuard<'_, ClientLog> {
        self.told.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn all(self: Arc<Shared>, writers: u64) -> Result<(), String> {
        let (mut writing, mut watching) = (JoinSet::new(), JoinSet::new());
        for seed in 0..writers {
            writing.spawn(self.clone().write(seed));
        }
        for addr in self.addrs.clone() {
            watching.spawn(self.clone().watch(addr));
        }
        while let Some(ended) = writing.join_next().await {
            ended.map_err(|e| e.to_string())??;
        }
        let last = self.told().acknowledged.keys().next_back().copied();
        self.last.store(last.unwrap_or(0), Ordering::Relaxed);
        while let Some(ended) = watching.join_next().await {
            ended.map_err(|e| e.to_string())??;
        }
        Ok(())
    }

    async fn write(self: Arc<Shared>, seed: u64) -> Result<(), String> {
        let mut random = Random(mix(seed));
        let is_over = || self.is_over.load(Ordering::Relaxed);
        while !is_over() {
            if let Ok(client) = Client::connect(random.pick(&self.addrs)).await {
                let client = client.with_timeout(self.patience);
                while !is_over() && self.ask(&client, &mut random).await? {
                    if self.told().times.len() >= self.busy_until.load(Ordering::Relaxed) {
                        tokio::time::sleep(THINK).await;
                    }
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Sends a random request. Returns whether it got a response.
    async fn ask(&self, client: &Client, random: &mut Random) -> Result<bool, String> {
        let number = {
            let mut told = self.told();
            told.next += 1;
            told.next
        };
        let shared = shared_key(random.below(SHARED));
        match random.below(10) {
            0 | 1 => Ok(self.read(client, shared).await.is_some()),
            2 => match self.read(client, shared.clone()).await {
                Some(over) => self.put(client, shared, number, Some(over)).await,
                None => Ok(false),
            },
            3 => self.put(client, shared, number, None).await,
            4 => Ok(self.put_all(client, number).await),
            5 => Ok(self.read_all(client).await),
            _ => self.put(client, format!("w/{number}"), number, None).await,
        }
    }

    /// Returns the key's mod revision, 0 if it is absent, or `None` if the read failed.
    async fn read(&self, client: &Client, key: String) -> Option<i64> {
        let began = Instant::now();
        let answer = client.get(key.clone(), "").await.ok()?;
        let found = answer.kvs.first();
        let found = found.map(|kv| (kv.value.clone(), kv.mod_revision));
        let over = found.as_ref().map_or(0, |found| found.1);
        let revision = answer.header.unwrap_or_default().revision;
        self.note(began, true, &key, OpKind::Read { found, revision });
        Some(over)
    }

    /// Reads all shared keys in one range. Returns whether it got a response.
    async fn read_all(&self, client: &Client) -> bool {
        let began = Instant::now();
        let Ok(answer) = client.get("r/", "r0").await else {
            return false;
        };
        let revision = answer.header.unwrap_or_default().revision;
        for key in (0..SHARED).map(shared_key) {
            let found = answer.kvs.iter().find(|kv| kv.key == key);
            let found = found.map(|kv| (kv.value.clone(), kv.mod_revision));
            self.note(began, true, &key, OpKind::Read { found, revision });
        }
        true
    }

    /// Puts all shared keys in one transaction, which spans shards. Returns whether it got a
    /// response.
    async fn put_all(&self, client: &Client, number: u64) -> bool {
        let began = Instant::now();
        let of = |at| (shared_key(at).into(), format!("{number}.{at}").into());
        let pairs: Vec<(Bytes, Bytes)> = (0..SHARED).map(of).collect();
        let puts = pairs.iter().cloned();
        let puts = puts.map(|(key, value)| put_op(pair(key, value)));
        let answer = client.txn(&txn(puts.collect())).await.ok();
        let revision = answer.map(|answer| answer.header.unwrap_or_default().revision);
        let what = OpKind::PutAll { pairs, revision };
        self.note(began, revision.is_some(), "r/", what);
        revision.is_some()
    }

    /// Puts a key, conditional on mod revision `over` if given. Returns whether it got a response.
    async fn put(
        &self,
        client: &Client,
        key: String,
        number: u64,
        over: Option<i64>,
    ) -> Result<bool, String> {
        let began = Instant::now();
        let value = Bytes::from(number.to_string());
        let answer = match over {
            None => {
                let put = client.put_pair(key.clone(), value.clone()).await;
                put.map(|put| (put.header, true))
            }
            Some(over) => {
                let mut put = txn(vec![put_op(pair(key.clone(), value.clone()))]);
                put.compare = vec![pb::Compare {
                    target: pb::compare::CompareTarget::Mod.into(),
                    key: key.clone().into(),
                    target_union: Some(pb::compare::TargetUnion::ModRevision(over)),
                    ..Default::default()
                }];
                let put = client.txn(&put).await;
                put.map(|put| (put.header, put.succeeded))
            }
        };
        let answer = answer.map(|(header, is_put)| (header.unwrap_or_default().revision, is_put));
        if let (Ok((revision, false)), Some(over)) = (&answer, over) {
            let revision = *revision;
            self.note(began, true, &key, OpKind::Refused { over, revision });
            return Ok(true);
        }
        let revision = answer.ok().map(|(revision, _)| revision);
        let what = OpKind::Put {
            value,
            over,
            revision,
        };
        self.note(began, revision.is_some(), &key, what);
        let Some(revision) = revision else {
            return Ok(false);
        };
        let mut told = self.told();
        told.times.push(Instant::now());
        self.news.notify_all();
        let is_new = !key.starts_with("w/") || told.acknowledged.insert(revision, key).is_none();
        match is_new {
            true => Ok(true),
            false => Err(format!("revision {revision} was given out twice")),
        }
    }

    fn note(&self, began: Instant, is_answered: bool, key: &str, what: OpKind) {
        let operation = Operation {
            began,
            ended: is_answered.then(Instant::now),
            key: Bytes::copy_from_slice(key.as_bytes()),
            what,
        };
        self.told().operations.push(operation);
    }

    /// Watches all keys through one member, resuming after disconnects.
    async fn watch(self: Arc<Shared>, addr: SocketAddr) -> Result<(), String> {
        let mut history = History::default();
        while !self.has_all(&history) {
            if let Ok(client) = Client::connect(addr).await {
                self.follow(&client, &mut history).await?;
            }
            tokio::time::sleep(PAUSE).await;
        }
        history.dense(2, self.last.load(Ordering::Relaxed))
    }

    fn has_all(&self, history: &History) -> bool {
        history.last() >= self.last.load(Ordering::Relaxed)
    }

    async fn follow(&self, client: &Client, history: &mut History) -> Result<(), String> {
        let Ok((mut requests, mut responses)) = client.watch().await else {
            return Ok(());
        };
        let from = history.last().max(1) + 1;
        if requests.send(&create(all_keys(from))).is_err() {
            return Ok(());
        }
        while !self.has_all(history) {
            // Poll with a timeout: the last event may already have arrived.
            match tokio::time::timeout(PAUSE, responses.next()).await {
                Err(_) => {}
                Ok(Ok(Some(response))) if response.canceled => {
                    return Err(format!("the watch from {from} was ended: {response:?}"));
                }
                Ok(Ok(Some(response))) => history.add(&response)?,
                Ok(Ok(None) | Err(_)) => return Ok(()),
            }
        }
        Ok(())
    }
}

/// Checks that all members have every acknowledged write and the same history, and returns that
/// history.
///
/// # Errors
/// Describes the lost write or divergence.
pub async fn check(
    targets: &[Target],
    acknowledged: &BTreeMap<i64, String>,
) -> Result<History, String> {
    let said = |status: Status| status.to_string();
    let (clients, revision) = check_kept(targets, acknowledged).await?;
    let mut hashes = Vec::new();
    let mut whole = History::default();
    for client in clients {
        let path = "/etcdserverpb.Maintenance/HashKV";
        let hash = client.unary(path, &pb::HashKvRequest { revision }).await;
        let hash: pb::HashKvResponse = hash.map_err(said)?;
        hashes.push((hash.hash, hash.compact_revision));
        let history = replay(&client, 2, revision, WAIT_TIMEOUT).await?;
        history.dense(2, revision)?;
        whole = history;
    }
    match hashes.iter().all(|hash| *hash == hashes[0]) {
        true => Ok(whole),
        false => Err(format!("the members differ: {hashes:?}")),
    }
}

/// Checks that all `targets` have the `acknowledged` writes. Returns a client of each, and the
/// revision.
async fn check_kept(
    targets: &[Target],
    acknowledged: &BTreeMap<i64, String>,
) -> Result<(Vec<Client>, i64), String> {
    let said = |status: Status| status.to_string();
    let mut clients = Vec::new();
    let mut revision = 0;
    for target in targets {
        let client = Client::connect(target.addr()).await;
        let client = client.map_err(|e| e.to_string())?;
        let found = client.get("w/", "w0").await.map_err(said)?;
        revision = found.header.unwrap_or_default().revision;
        let found: BTreeMap<i64, &[u8]> = found
            .kvs
            .iter()
            .map(|kv| (kv.mod_revision, &kv.key[..]))
            .collect();
        for (revision, key) in acknowledged {
            if found.get(revision) != Some(&key.as_bytes()) {
                let addr = target.addr();
                return Err(format!("{key}, put at {revision}, is lost on {addr}"));
            }
        }
        clients.push(client);
    }
    Ok((clients, revision))
}
