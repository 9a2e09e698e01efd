//! A connection with keys and leases of its own. It sends bursts of requests that are encoded
//! beforehand, so that the server gets most of the CPUs.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use engine::request::route::shard_of;
use futures::future::try_join_all;
use loadgen::client::calls::{self, paths};
use loadgen::client::{Channel, Status, Stream, frame, within};
use prost::Message;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use testkit::client::{Client as HeaderClient, pair, pb, put_op, txn};
use testkit::limit::WAIT_TIMEOUT;

use super::apiserver::Apiserver;
use super::load::{BURST, KEYS, Load, TXN_KEYS};
use crate::Failure;
use crate::requests::{self, SWAP_BYTES};
use crate::side_by_side::workload::VALUE_BYTES;

/// A method, and the requests that are in flight together.
type Burst = (&'static str, Vec<Bytes>);

pub struct Client {
    channel: Channel,
    /// A second connection, for a load with headers that a [`Channel`] cannot send.
    second: Option<HeaderClient>,
    pub number: usize,
    /// They go round the shards, so that every shard has the same work.
    keys: Vec<String>,
    /// Sent in turn.
    bursts: VecDeque<Burst>,
    renewals: Option<(i64, Stream<pb::LeaseKeepAliveResponse>)>,
    events: Option<Stream<pb::WatchResponse>>,
    apiserver: Option<Apiserver>,
}

/// Returns once the member has applied every acknowledged write.
pub async fn catch_up(channel: &Channel) -> Result<(), Status> {
    within(WAIT_TIMEOUT, channel.count(paths::RANGE, get("any")))
        .await
        .map(drop)
}

impl Client {
    pub fn new(channel: Channel, second: Option<HeaderClient>, number: usize, shards: u16) -> Self {
        let mut names = (0..).map(|n| format!("{number:05}/{n:026}"));
        let key = |at: usize| {
            let shard = (number + at) % usize::from(shards);
            names.find(|key| usize::from(shard_of(key.as_bytes(), shards).0) == shard)
        };
        Self {
            channel,
            second,
            number,
            keys: (0..KEYS).filter_map(key).collect(),
            bursts: VecDeque::new(),
            renewals: None,
            events: None,
            apiserver: None,
        }
    }

    /// Sends a burst for each step of `load`. Returns the number of operations.
    pub async fn round(&mut self, load: Load) -> Result<usize, Status> {
        if let Some(apiserver) = &mut self.apiserver {
            return apiserver.round().await.map_err(failed);
        }
        if let Some((id, renewals)) = &mut self.renewals {
            (0..BURST).try_for_each(|_| renewals.send(&pb::LeaseKeepAliveRequest { id: *id }))?;
            return receive(renewals, BURST, |_| 1).await;
        }
        let mut sent = 0;
        for _ in 0..load.steps().min(self.bursts.len()) {
            sent = self.send(&self.bursts[0]).await?;
            self.bursts.rotate_left(1);
        }
        match &mut self.events {
            Some(events) => receive(events, sent, |response| response.events.len()).await,
            None => Ok(sent),
        }
    }

    async fn send(&self, (path, requests): &Burst) -> Result<usize, Status> {
        let calls = requests
            .iter()
            .map(|it| self.channel.count(path, it.clone()));
        Ok(within(WAIT_TIMEOUT, try_join_all(calls)).await?.len())
    }

    /// Prepares its part of `load`, as one of `all` clients.
    pub async fn prepare(&mut self, load: Load, all: usize) -> Result<(), Status> {
        (self.bursts, self.renewals, self.events, self.apiserver) = Default::default();
        let depth @ 1.. = load.depth(self.number, all) else {
            return Ok(());
        };
        let keys = self.keys.iter().cycle().take(KEYS.next_multiple_of(depth));
        let (path, messages): Burst = match (load, load.read()) {
            (Load::KeepAlive | Load::Mutex | Load::LeaseLife, _) => {
                return self.lease(load, depth).await;
            }
            (Load::ApiserverSwap, _) => return self.start_apiserver(depth, SWAP_BYTES).await,
            (Load::LargeSwap, _) => return self.start_apiserver(depth, 16_000).await,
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
        self.bursts = messages
            .chunks(depth)
            .map(|it| (path, it.to_vec()))
            .collect();
        // A follower that lags would also report earlier puts.
        catch_up(&self.channel).await?;
        if load == Load::WatchedPut {
            let watch = self.channel.watch(pb::WatchCreateRequest {
                key: format!("{:05}/", self.number).into(),
                range_end: format!("{:05}0", self.number).into(),
                ..Default::default()
            })?;
            receive(self.events.insert(watch), 1, |_| 1).await?;
        }
        Ok(())
    }

    async fn start_apiserver(&mut self, depth: usize, bytes: usize) -> Result<(), Status> {
        let client = self.second.clone().expect("it was opened for this load");
        let prefix = format!("{:05}/", self.number);
        let started = Apiserver::start(
            client,
            &prefix,
            &self.keys[..depth],
            vec![b'v'; bytes].into(),
        )
        .await;
        self.apiserver = Some(started.map_err(failed)?);
        Ok(())
    }

    /// Prepares one of the loads that have leases.
    async fn lease(&mut self, load: Load, depth: usize) -> Result<(), Status> {
        let first = ((load as i64) << 32) + (self.number * depth) as i64;
        let step = |path, message: &dyn Fn(i64) -> Bytes| -> Burst {
            (path, (first..).take(depth).map(message).collect())
        };
        let grant = |id| encode(&pb::LeaseGrantRequest { id, ttl: 86_400 });
        match load {
            Load::KeepAlive => {
                self.send(&(paths::GRANT, vec![grant(first)])).await?;
                let (_, renewals) = self
                    .renewals
                    .insert((first, self.channel.keep_alive(first)?));
                receive(renewals, 1, |_| 1).await?;
            }
            Load::Mutex => {
                self.send(&step(paths::GRANT, &grant)).await?;
                let mutex = |id| requests::mutex(id as u64, id);
                let lock = step(paths::TXN, &|id| encode(&mutex(id).0));
                self.bursts = [lock, step(paths::DELETE, &|id| encode(&mutex(id).1))].into();
            }
            _ => {
                let leased = |lease| pb::PutRequest {
                    lease,
                    ..put(&format!("/leased/{lease:024}"))
                };
                let put = step(paths::PUT, &|id| encode(&leased(id)));
                let revoke = step(paths::REVOKE, &|id| encode(&pb::LeaseRevokeRequest { id }));
                self.bursts = [step(paths::GRANT, &grant), put, revoke].into();
            }
        }
        Ok(())
    }
}

/// An error that can leave a sender's thread.
pub fn failed(why: Failure) -> Status {
    Status::unavailable(why.to_string())
}

/// Reads responses until they `count` as `wanted`.
async fn receive<A: Message + Default>(
    stream: &mut Stream<A>,
    wanted: usize,
    count: fn(A) -> usize,
) -> Result<usize, Status> {
    let (mut received, ended) = (0, || Status::unavailable("the server ended a stream"));
    let all = async {
        while received < wanted {
            received += count(stream.next().await?.ok_or_else(ended)?);
        }
        Ok(received)
    };
    within(WAIT_TIMEOUT, all).await
}

fn put(key: &str) -> pb::PutRequest {
    pair(key, vec![b'v'; VALUE_BYTES])
}

fn get(key: &str) -> Bytes {
    encode(&calls::read(key.to_owned()))
}

/// A request encoded beforehand cannot know the key's revision, so it accepts any above 0.
fn swap(key: &str) -> Bytes {
    let put = pair(key, vec![b'v'; SWAP_BYTES]);
    let mut exists = calls::unchanged(&put.key, 0);
    exists.result = pb::compare::CompareResult::Greater as i32;
    encode(&pb::TxnRequest {
        compare: vec![exists],
        ..txn(vec![put_op(put)])
    })
}

fn encode(message: &impl Message) -> Bytes {
    frame(&mut BytesMut::new(), message)
}
