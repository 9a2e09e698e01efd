//! The requests of `large_store`.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use loadgen::client::{Channel, Status, calls};
use loadgen::session::Schedule;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use testkit::client::{Client, pb, put_op, txn};

use crate::repeat::{rate, repeat};
use crate::{Failure, connect, wait};

const TXNS_IN_FLIGHT: usize = 8;
const CLIENTS: (Schedule, usize) = (Schedule::Closed, 64);
const KEYS_PER_TXN: usize = 100;
const RANGE_BYTES: u64 = 5_000_000;
const RANGE_READERS: (Schedule, usize) = (Schedule::Closed, 4);
/// Time between the puts whose events are timed.
const EVENT_INTERVAL: Duration = Duration::from_millis(5);
/// HashKV reads the whole store.
const TIMEOUT: Duration = Duration::from_secs(600);

/// The keys of the store.
#[derive(Clone)]
pub struct Keys {
    count: u64,
    value: Bytes,
}

fn key(number: u64) -> Bytes {
    format!("/large-store/{number:019}").into()
}

impl Keys {
    pub fn new(count: u64, value_bytes: u32) -> Self {
        let mut value = vec![0; value_bytes as usize];
        SmallRng::seed_from_u64(0).fill_bytes(&mut value);
        let value = value.into();
        Self { count, value }
    }

    fn put(&self, key: Bytes) -> pb::PutRequest {
        calls::put(key, self.value.clone())
    }

    fn any(&self) -> Bytes {
        key(rand::random_range(0..self.count))
    }

    pub fn fill(&self, addr: SocketAddr) -> Result<(), Status> {
        wait(async {
            let channel = connect(addr).await?;
            let txns = (0..self.count).step_by(KEYS_PER_TXN).map(async |first| {
                let puts = (first..self.count)
                    .take(KEYS_PER_TXN)
                    .map(|number| put_op(self.put(key(number))));
                channel.txn(&txn(puts.collect())).await.map(drop)
            });
            stream::iter(txns)
                .buffered(TXNS_IN_FLIGHT)
                .try_collect()
                .await
        })
    }

    pub fn put_rate(&self, addr: SocketAddr, time: Duration) -> Result<f64, Failure> {
        let keys = self.clone();
        let put = async move |channel: Channel| channel.put(&keys.put(keys.any())).await.map(drop);
        Ok(rate(&repeat(addr, CLIENTS, time, put)?))
    }

    pub fn get_rate(&self, addr: SocketAddr, time: Duration) -> Result<f64, Failure> {
        let keys = self.clone();
        let get = async move |channel: Channel| {
            let found = channel.range(&calls::read(keys.any())).await?;
            match &found.kvs[..] {
                [found] if found.value == keys.value => Ok(()),
                _ => Err(Status::unavailable("a key is missing or has another value")),
            }
        };
        Ok(rate(&repeat(addr, CLIENTS, time, get)?))
    }

    /// The longest time from sending a put to its event, while others read large ranges.
    pub fn watch_delay(&self, addr: SocketAddr, time: Duration) -> Result<Duration, Failure> {
        let mut range = calls::read(key(0));
        range.range_end = key(RANGE_BYTES / (key(0).len() + self.value.len()) as u64);
        let read = async move |channel: Channel| channel.range(&range).await.map(drop);
        // A thread of their own, or decoding the ranges would count as delay.
        let readers = thread::spawn(move || repeat(addr, RANGE_READERS, time, read));
        let worst = wait(self.time_events(addr, Instant::now() + time));
        readers.join().expect("the readers end")?;
        Ok(worst?)
    }

    async fn time_events(&self, addr: SocketAddr, until: Instant) -> Result<Duration, Status> {
        let (client, put) = (connect(addr).await?, self.put("watched".into()));
        let mut responses = client.watch(pb::WatchCreateRequest {
            key: put.key.clone(),
            ..Default::default()
        })?;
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

pub(super) async fn hash_time(addr: SocketAddr) -> Result<Duration, Failure> {
    let client = Client::connect(addr).await?.with_timeout(TIMEOUT);
    let began = Instant::now();
    client.hash_kv(&pb::HashKvRequest::default()).await?;
    Ok(began.elapsed())
}
