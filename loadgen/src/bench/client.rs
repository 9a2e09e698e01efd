//! A benchmark client, which runs one operation at a time. Lease operations are in `leases`.

mod leases;
mod plain;

use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};

use super::check::Check;
use super::keys::{Keys, Space};
use super::load::{Load, Operation};
use crate::client::calls::{self, paths};
use crate::client::{Channel, Status, Stream, frame};
use crate::session::{Called, Caller, Schedule, Slot, Source};
use crate::threads::lock;

/// Length of the prefix that makes each value unique within a run.
const MARK_BYTES: usize = 16;

pub(super) struct Shared {
    pub load: Load,
    pub check: Check,
    pub keys: Keys,
    noise: Bytes,
    /// The keys that a client is deleting or putting back.
    deleting: Mutex<HashSet<u64>>,
    /// The next key of a sequential space in an open loop, whose clients vary in number and work.
    next_key: AtomicU64,
    /// Origin of the timestamps embedded in fan-out values.
    zero: Instant,
}

impl Shared {
    pub fn new(load: Load) -> Shared {
        let mut random = SmallRng::seed_from_u64(load.seed);
        let mut noise = vec![0; load.value_size.max(MARK_BYTES) * 2];
        random.fill_bytes(&mut noise);
        Shared {
            check: Check::new(load.check),
            noise: noise.into(),
            keys: load.own_keys(),
            deleting: Mutex::default(),
            next_key: AtomicU64::new(0),
            zero: Instant::now(),
            load,
        }
    }

    /// Decodes the due time embedded in a fan-out value. `None` if the value is not from this run.
    pub fn due_of(&self, value: &[u8]) -> Option<Instant> {
        let (due, rest) = value.split_first_chunk::<8>()?;
        let seed = &self.load.seed.to_be_bytes();
        // Reject values from other runs, provided the value is long enough to hold the seed.
        if rest.len() >= seed.len() && !rest.starts_with(seed) {
            return None;
        }
        self.zero
            .checked_add(Duration::from_nanos(u64::from_be_bytes(*due)))
    }

    /// Builds an incompressible value that no other `number` gives. In a fan-out it embeds `due`
    /// instead, and is only unique per operation.
    pub fn value(&self, number: u64, due: Instant) -> Bytes {
        let mut value = Vec::with_capacity(self.load.value_size);
        self.write_value(number, due, &mut value);
        value.into()
    }

    /// Appends it to `value`.
    fn write_value(&self, number: u64, due: Instant, value: &mut Vec<u8>) {
        let (size, mut first) = (self.load.value_size, number);
        let end = value.len() + size;
        if self.load.is_fanout() {
            let since = due.saturating_duration_since(self.zero);
            first = u64::try_from(since.as_nanos()).unwrap_or(u64::MAX);
        }
        let start = (number as usize).wrapping_mul(31) % (size.max(MARK_BYTES) + 1);
        let mark = u128::from(first) << 64 | u128::from(self.load.seed);
        value.extend_from_slice(&mark.to_be_bytes());
        value.truncate(end);
        let left = end - value.len();
        value.extend_from_slice(&self.noise[start..start + left]);
    }
}

impl Source for Shared {
    type Client = Client;

    fn client(self: &Arc<Self>, slot: &Rc<Slot>, number: u64) -> Client {
        Client::new(self, slot, number)
    }
}

thread_local! {
    /// All clients of a thread make their keys here, so it stays in the CPU's cache.
    static KEY: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

impl Caller for Client {
    async fn call(&mut self, due: Instant) -> Called {
        let operation = self.choose();
        self.chosen = Some(operation);
        let channel = self.slot.usable();
        let channel = channel.filter(|_| operation != Operation::CompareAndPut);
        let mut frame = Vec::new();
        let plain = channel.and_then(|it| Some((it, self.request(due, &mut frame)?)));
        (self.due, self.chosen) = (due, None);
        let done = match plain {
            Some((channel, path)) => channel.count(path, frame.into()).await.map(|_| due),
            // Boxed, since hundreds of clients must fit the CPU's cache.
            None => Box::pin(self.make(operation)).await,
        };
        Called {
            name: operation.name(),
            // In a fan-out the watchers record the latency, per event.
            result: done.map(|since| (operation != Operation::WatchFanout).then_some(since)),
        }
    }

    fn request(&mut self, due: Instant, frame: &mut Vec<u8>) -> Option<&'static str> {
        let operation = self.choose();
        self.chosen = Some(operation);
        let (path, number, mod_revision) = match operation {
            _ if self.shared.check.is_on() => return None,
            Operation::Put => (paths::PUT, self.draw(), None),
            Operation::Get | Operation::SerializableGet => (paths::RANGE, self.draw(), None),
            Operation::CompareAndPut => {
                // It is unknown from here on, unless the swap is seen to succeed.
                let known = self.own.take()?;
                (paths::TXN, self.own_number(operation), Some(known))
            }
            _ => return None,
        };
        KEY.with_borrow_mut(|key| {
            key.clear();
            self.shared.keys.write(number, key);
            if let Operation::Get | Operation::SerializableGet = operation {
                return plain::get(frame, key, operation == Operation::SerializableGet);
            }
            plain::begin_put(frame, key, self.shared.load.value_size, mod_revision);
            self.last_value += 1;
            self.shared.write_value(self.last_value, due, frame);
        });
        (self.requested, self.chosen) = (operation, None);
        Some(path)
    }

    fn answered(&mut self, start: &[u8]) -> Result<&'static str, Status> {
        if self.requested == Operation::CompareAndPut {
            self.own = Some(plain::swapped_at(start).ok_or_else(interfered)?);
        }
        Ok(self.requested.name())
    }

    async fn restore(&mut self) {
        let Some(number) = self.deleted.take() else {
            return;
        };
        // If this fails, the next delete of the key puts it first.
        let put = async { self.put_key(&self.slot.channel().await?, number).await };
        let _ = Box::pin(put).await;
        lock(&self.shared.deleting).remove(&number);
    }
}

pub(super) struct Client {
    shared: Arc<Shared>,
    slot: Rc<Slot>,
    random: SmallRng,
    /// An operation that was drawn from the mix, and is still to be made.
    chosen: Option<Operation>,
    /// That of the last [`Caller::request`].
    requested: Operation,
    /// The next key of a sequential space in a closed loop.
    next_key: u64,
    /// The number of its last value. Each client has a range of its own.
    last_value: u64,
    /// The key to put back.
    deleted: Option<u64>,
    number: u64,
    /// Last known mod revision of this client's compare-and-put key.
    own: Option<i64>,
    lease: Option<i64>,
    session_began: Instant,
    /// Lease of a failed session, which may still hold a lock.
    stale: Option<i64>,
    renewals: Option<Stream<pb::LeaseKeepAliveResponse>>,
    last_revision: Cell<i64>,
    due: Instant,
}

impl Client {
    fn new(shared: &Arc<Shared>, slot: &Rc<Slot>, number: u64) -> Client {
        let load = &shared.load;
        let seed = load.seed ^ number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        Client {
            next_key: shared.keys.count() / (load.clients as u64).max(1) * number,
            last_value: (number + 1) << 40,
            chosen: None,
            requested: Operation::Get,
            deleted: None,
            shared: shared.clone(),
            slot: slot.clone(),
            random: SmallRng::seed_from_u64(seed),
            number,
            own: None,
            lease: None,
            session_began: Instant::now(),
            stale: None,
            renewals: None,
            last_revision: Cell::new(0),
            due: Instant::now(),
        }
    }

    fn choose(&mut self) -> Operation {
        if let Some(chosen) = self.chosen {
            return chosen;
        }
        match self.shared.load.mix.0.as_slice() {
            [(only, _)] => *only,
            _ => {
                let place = self.random.random();
                self.shared.load.mix.at(place)
            }
        }
    }

    /// Runs any operation. Returns the start time for its latency.
    async fn make(&mut self, operation: Operation) -> Result<Instant, Status> {
        let channel = &self.slot.channel().await?;
        match operation {
            Operation::Put | Operation::WatchFanout => {
                let number = self.draw();
                self.put_key(channel, number).await?;
            }
            Operation::Get => self.get(channel, false).await?,
            Operation::SerializableGet => self.get(channel, true).await?,
            Operation::Range => self.range(channel, paths::RANGE).await?,
            Operation::RangeStream => self.range(channel, paths::RANGE_STREAM).await?,
            Operation::CompareAndPut => self.compare_and_put(channel).await?,
            Operation::Delete => self.delete(channel).await?,
            Operation::Txn => self.txn(channel).await?,
            Operation::WatchChurn => self.watch_churn(channel).await?,
            Operation::LeaseGrant => self.grant_and_revoke(channel).await?,
            Operation::LeaseKeepalive => self.renew(channel).await?,
            Operation::LeaseExpiry => return self.let_expire(channel).await,
            Operation::Lock => self.lock(channel).await?,
            Operation::Election => self.elect(channel).await?,
        }
        Ok(self.due)
    }

    fn draw(&mut self) -> u64 {
        let load = &self.shared.load;
        if load.key_space == Space::Sequential && load.schedule != Schedule::Closed {
            self.next_key = self.shared.next_key.fetch_add(1, Ordering::Relaxed);
        }
        self.shared.keys.draw(&mut self.random, &mut self.next_key)
    }

    fn value(&mut self) -> Bytes {
        self.last_value += 1;
        self.shared.value(self.last_value, self.due)
    }

    async fn put_key(&mut self, channel: &Channel, number: u64) -> Result<(), Status> {
        let request = calls::put(self.shared.keys.key(number), self.value());
        let answer = channel.put(&request).await;
        self.changed(&request.key, Some(&request.value), answer.map(|a| a.header))
    }

    fn changed(
        &self,
        key: &Bytes,
        value: Option<&Bytes>,
        answer: Result<Option<pb::ResponseHeader>, Status>,
    ) -> Result<(), Status> {
        let check = &self.shared.check;
        match answer {
            Ok(header) => {
                let revision = header.unwrap_or_default().revision;
                check.in_order(&self.last_revision, revision);
                check.acknowledged(key, value, revision);
                Ok(())
            }
            Err(status) => {
                check.unknown(key, value);
                Err(status)
            }
        }
    }

    async fn get(&mut self, channel: &Channel, serializable: bool) -> Result<(), Status> {
        let number = self.draw();
        let request = pb::RangeRequest {
            serializable,
            ..calls::read(self.shared.keys.key(number))
        };
        let header = channel.range(&request).await?.header.unwrap_or_default();
        if !serializable {
            self.shared
                .check
                .in_order(&self.last_revision, header.revision);
        }
        Ok(())
    }

    /// Builds a request for up to `range_keys` keys. If keys sort numerically, the range ends right
    /// after the last one, because servers count all keys in the range beyond the limit.
    fn some(&mut self) -> pb::RangeRequest {
        let wanted = self.shared.load.range_keys;
        let number = self.draw();
        // Start early enough to get a full result.
        let number = number.min(self.shared.keys.count().saturating_sub(wanted));
        let range_end = match self.shared.load.key_space {
            Space::Kubernetes => self.shared.keys.whole().1,
            _ => self.shared.keys.key(number + wanted),
        };
        pb::RangeRequest {
            range_end,
            limit: i64::try_from(wanted).unwrap_or(i64::MAX),
            ..calls::read(self.shared.keys.key(number))
        }
    }

    async fn range(&mut self, channel: &Channel, path: &str) -> Result<(), Status> {
        let request = self.some();
        let asked = frame(&mut BytesMut::new(), &request);
        channel.count(path, asked).await.map(drop)
    }

    /// A key private to this client and operation type, so that in a mix one type does not mistake
    /// another's write for interference by another client.
    fn own_key(&self, operation: Operation) -> Bytes {
        self.shared.keys.key(self.own_number(operation))
    }

    fn own_number(&self, operation: Operation) -> u64 {
        let kind = match operation {
            Operation::WatchChurn => 1,
            Operation::LeaseExpiry => 2,
            Operation::Delete => 3,
            _ => 0,
        };
        self.shared.keys.count() + self.number * OWN_KINDS + kind
    }

    async fn compare_and_put(&mut self, channel: &Channel) -> Result<(), Status> {
        let key = self.own_key(Operation::CompareAndPut);
        let known = match self.own {
            Some(revision) => revision,
            None => {
                let there = channel.range(&calls::read(key.clone())).await?;
                there.kvs.first().map_or(0, |kv| kv.mod_revision)
            }
        };
        let value = self.value();
        let put = calls::put(key.clone(), value.clone());
        let request = pb::TxnRequest {
            compare: vec![calls::unchanged(&key, known)],
            success: vec![calls::op(Request::RequestPut(put))],
            failure: Vec::new(),
        };
        self.own = None;
        let answer = channel.txn(&request).await;
        let held = answer.as_ref().is_ok_and(|answer| !answer.succeeded);
        if held {
            return Err(interfered());
        }
        let header = answer.map(|answer| answer.header);
        let revision = header.as_ref().ok().and_then(Option::as_ref);
        let revision = revision.map(|header| header.revision);
        self.changed(&key, Some(&value), header)?;
        self.own = revision;
        Ok(())
    }

    /// Succeeds only if the server has deleted a key.
    async fn delete(&mut self, channel: &Channel) -> Result<(), Status> {
        let drawn = self.draw();
        let number = match lock(&self.shared.deleting).insert(drawn) {
            true => drawn,
            false => self.own_number(Operation::Delete),
        };
        self.deleted = Some(number);
        let request = pb::DeleteRangeRequest {
            key: self.shared.keys.key(number),
            ..Default::default()
        };
        let mut answer = channel.delete(&request).await;
        if answer.as_ref().is_ok_and(|answer| answer.deleted == 0) {
            self.put_key(channel, number).await?;
            answer = channel.delete(&request).await;
        }
        match answer {
            Ok(answer) if answer.deleted == 0 => Err(Status::new(
                Status::ABORTED,
                "another writer deleted this client's key",
            )),
            answer => self.changed(&request.key, None, answer.map(|a| a.header)),
        }
    }

    async fn txn(&mut self, channel: &Channel) -> Result<(), Status> {
        let mut pairs: Vec<(Bytes, Bytes)> = Vec::new();
        for _ in 0..self.shared.load.txn_keys {
            let number = self.draw();
            let key = self.shared.keys.key(number);
            if pairs.iter().all(|(other, _)| *other != key) {
                pairs.push((key, self.value()));
            }
        }
        let put = |(key, value): &(Bytes, Bytes)| {
            calls::op(Request::RequestPut(calls::put(key.clone(), value.clone())))
        };
        let request = pb::TxnRequest {
            success: pairs.iter().map(put).collect(),
            ..Default::default()
        };
        let asked = frame(&mut BytesMut::new(), &request);
        if !self.shared.check.is_on() {
            return channel.count(paths::TXN, asked).await.map(drop);
        }
        let answer: Result<pb::TxnResponse, _> = channel.unary(paths::TXN, asked).await;
        let header = answer.map(|answer| answer.header);
        for (key, value) in &pairs {
            let _ = self.changed(key, Some(value), header.clone());
        }
        header.map(drop)
    }

    async fn watch_churn(&mut self, channel: &Channel) -> Result<(), Status> {
        let key = self.own_key(Operation::WatchChurn);
        let create = pb::WatchCreateRequest {
            key: key.clone(),
            ..Default::default()
        };
        let mut stream = channel.watch(create)?;
        let created = or_ended(stream.next().await?)?;
        if !created.created || created.canceled {
            return Err(Status::new(Status::ABORTED, created.cancel_reason));
        }
        let put = calls::put(key, self.value());
        let revision = channel.put(&put).await?.header.unwrap_or_default().revision;
        loop {
            let response = or_ended(stream.next().await?)?;
            let kvs = response.events.iter().filter_map(|e| e.kv.as_ref());
            if kvs.map(|kv| kv.mod_revision).any(|r| r >= revision) {
                break;
            }
        }
        use pb::watch_request::RequestUnion::CancelRequest;
        stream.send(&pb::WatchRequest {
            request_union: Some(CancelRequest(pb::WatchCancelRequest {
                watch_id: created.watch_id,
            })),
        })?;
        while !or_ended(stream.next().await?)?.canceled {}
        Ok(())
    }
}

/// Number of operation types that use a per-client key.
const OWN_KINDS: u64 = 4;

fn interfered() -> Status {
    Status::new(Status::ABORTED, "another writer changed this client's key")
}

fn or_ended<A>(answer: Option<A>) -> Result<A, Status> {
    answer.ok_or_else(|| Status::unavailable("the server ended the stream"))
}
