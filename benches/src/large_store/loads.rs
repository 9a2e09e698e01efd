//! The requests of `large_store`.

use std::cell::Cell;
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::try_join_all;
use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};
use testkit::client::{Client, Status, create, pb, put_op, run as wait, txn};

const CONNECTIONS: usize = 8;
const CLIENTS: usize = 64;
const KEYS_PER_TXN: u64 = 100;
const RANGE_BYTES: u64 = 5_000_000;
const RANGE_READERS: usize = 4;
/// Time between the puts whose events are timed.
const EVENT_INTERVAL: Duration = Duration::from_millis(5);
/// HashKV reads the whole store.
const TIMEOUT: Duration = Duration::from_secs(600);

/// The keys of the store.
pub struct Keys {
    count: u64,
    value: Bytes,
}

fn key(number: u64) -> Bytes {
    format!("/large-store/{number:019}").into()
}

async fn connect(addr: SocketAddr) -> Result<Client, Status> {
    let client = Client::connect(addr).await.map_err(Status::transport)?;
    Ok(client.with_timeout(TIMEOUT))
}

/// Has `clients` repeat `call` until it returns false. Returns how often it returned true.
async fn repeat(
    addr: SocketAddr,
    clients: usize,
    call: impl AsyncFn(&Client, &mut SmallRng) -> Result<bool, Status>,
) -> Result<u64, Status> {
    let connections = try_join_all((0..CONNECTIONS).map(|_| connect(addr))).await?;
    let client = async |number: usize| {
        let (mut random, mut calls) = (SmallRng::seed_from_u64(number as u64), 0);
        while call(&connections[number % CONNECTIONS], &mut random).await? {
            calls += 1;
        }
        Ok::<_, Status>(calls)
    };
    let calls = try_join_all((0..clients).map(client)).await?;
    Ok(calls.into_iter().sum())
}

impl Keys {
    pub fn new(count: u64, value_bytes: u32) -> Self {
        let mut value = vec![0; value_bytes as usize];
        SmallRng::seed_from_u64(0).fill_bytes(&mut value);
        let value = value.into();
        Self { count, value }
    }

    fn put(&self, key: Bytes) -> pb::PutRequest {
        pb::PutRequest {
            key,
            value: self.value.clone(),
            ..Default::default()
        }
    }

    pub async fn fill(&self, addr: SocketAddr) -> Result<(), Status> {
        let next = Cell::new(0);
        let call = async |client: &Client, _: &mut SmallRng| {
            let first = next.replace(next.get() + KEYS_PER_TXN);
            let some = first..self.count.min(first + KEYS_PER_TXN);
            let puts = some.map(|number| put_op(self.put(key(number))));
            client.txn(&txn(puts.collect())).await?;
            Ok(first < self.count)
        };
        repeat(addr, CONNECTIONS, call).await.map(drop)
    }

    /// Calls a second of `call` on random keys.
    async fn rate(
        &self,
        (addr, time): (SocketAddr, Duration),
        call: impl AsyncFn(&Client, Bytes) -> Result<(), Status>,
    ) -> Result<f64, Status> {
        let began = Instant::now();
        let call = async |client: &Client, random: &mut SmallRng| {
            call(client, key(random.random_range(0..self.count))).await?;
            Ok(began.elapsed() < time)
        };
        let calls = repeat(addr, CLIENTS, call).await? + CLIENTS as u64;
        Ok(calls as f64 / began.elapsed().as_secs_f64())
    }

    pub async fn put_rate(&self, addr: SocketAddr, time: Duration) -> Result<f64, Status> {
        let put = async |client: &Client, key| client.put(&self.put(key)).await.map(drop);
        self.rate((addr, time), put).await
    }

    pub async fn get_rate(&self, addr: SocketAddr, time: Duration) -> Result<f64, Status> {
        let get = async |client: &Client, key: Bytes| match &client.get(key, "").await?.kvs[..] {
            [found] if found.value == self.value => Ok(()),
            _ => Err(Status::transport("a key is missing or has another value")),
        };
        self.rate((addr, time), get).await
    }

    /// The longest time from sending a put to its event, while others read large ranges.
    pub fn watch_delay(&self, addr: SocketAddr, time: Duration) -> Result<Duration, Status> {
        let began = Instant::now();
        let keys = RANGE_BYTES / (key(0).len() + self.value.len()) as u64;
        let read = async |client: &Client, _: &mut SmallRng| {
            client.get(key(0), key(keys)).await?;
            Ok(began.elapsed() < time)
        };
        // A thread of their own, or decoding the ranges would count as delay.
        thread::scope(|scope| {
            let readers = scope.spawn(|| wait(repeat(addr, RANGE_READERS, read)));
            let worst = wait(self.time_events(addr, began + time));
            readers.join().expect("the readers end").and(worst)
        })
    }

    async fn time_events(&self, addr: SocketAddr, until: Instant) -> Result<Duration, Status> {
        let (client, put) = (connect(addr).await?, self.put("watched".into()));
        let (mut requests, mut responses) = client.watch().await?;
        requests.send(&create(pb::WatchCreateRequest {
            key: put.key.clone(),
            ..Default::default()
        }))?;
        responses.next().await?;
        let mut worst = Duration::ZERO;
        while worst.is_zero() || Instant::now() < until {
            let sent = Instant::now();
            let event = async { responses.next().await.map(|_| sent.elapsed()) };
            worst = worst.max(futures::try_join!(client.put(&put), event)?.1);
            tokio::time::sleep(EVENT_INTERVAL).await;
        }
        Ok(worst)
    }
}

pub(super) async fn hash_time(addr: SocketAddr) -> Result<Duration, Status> {
    let (client, began) = (connect(addr).await?, Instant::now());
    client.hash_kv(&pb::HashKvRequest::default()).await?;
    Ok(began.elapsed())
}
