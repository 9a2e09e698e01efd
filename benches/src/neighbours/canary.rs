//! The small steady client. It has a thread and a connection of its own, and sends a put, a
//! linearizable get and a renewal every 10 ms without waiting for answers. It watches its puts.
//!
//! A second connection may carry heartbeats, as the one of kube-apiserver does for 5,000 nodes.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use loadgen::client::{Channel, Options, Status, calls, within};
use proto::etcdserverpb as pb;
use tokio::task::{JoinSet, spawn_local};
use tokio::time::MissedTickBehavior;

use crate::{Failure, wait};

pub const CALLS: [&str; 5] = ["put", "get", "renewal", "event", "heartbeat"];
const EVENT: usize = 3;
const HEARTBEAT: usize = 4;

const NODES: u64 = 5000;
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(2);
static NODE_LEASE: [u8; 500] = [b'l'; 500];

const KEY: &str = "/registry/leases/canary";
const INTERVAL: Duration = Duration::from_millis(10);
const PATIENCE: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct Latencies {
    /// For each of [`CALLS`]. A failed call counts with the time that it took.
    samples: [Vec<Duration>; CALLS.len()],
    pub failures: usize,
}

impl Latencies {
    pub fn add(&mut self, more: Self) {
        self.failures += more.failures;
        self.samples
            .iter_mut()
            .zip(more.samples)
            .for_each(|(all, more)| all.extend(more));
    }

    /// The p50 and p99 of each call that was made.
    pub fn percentiles_ms(&self) -> [Option<[f64; 2]>; CALLS.len()] {
        self.samples.clone().map(|mut all| {
            all.sort();
            let at = |percent: usize| Some(all.get(all.len() * percent / 100)?.as_secs_f64() * 1e3);
            Some([at(50)?, at(99)?])
        })
    }
}

pub struct Canary {
    /// It runs until this is dropped.
    running: mpsc::Receiver<()>,
    thread: JoinHandle<Result<Latencies, Status>>,
}

impl Canary {
    /// Returns once it has begun, or failed.
    pub fn start(options: Options, has_heartbeats: bool) -> Self {
        let (tick, running) = mpsc::channel();
        let thread = thread::spawn(move || {
            // It should not wait for a CPU behind the neighbour's client. Only root may ask that.
            let _ = rustix::process::setpriority_process(None, -20);
            wait(run(&options, has_heartbeats, || tick.send(()).is_ok()))
        });
        let _ = running.recv();
        Self { running, thread }
    }

    pub fn stop(self) -> Result<Latencies, Failure> {
        drop(self.running);
        Ok(self
            .thread
            .join()
            .map_err(|_| "the small client panicked")??)
    }
}

async fn run(
    options: &Options,
    has_heartbeats: bool,
    goes_on: impl Fn() -> bool,
) -> Result<Latencies, Status> {
    let channel = Channel::connect(options, 0).await?;
    let lease = channel.grant(3600).await?.id;
    let (all, origin) = (Rc::new(RefCell::new(Latencies::default())), Instant::now());
    let mut watch = channel.watch(pb::WatchCreateRequest {
        key: KEY.into(),
        ..Default::default()
    })?;
    watch.next().await?;
    let of_events = all.clone();
    let watching = spawn_local(async move {
        while let Ok(Some(response)) = watch.next().await {
            for mut kv in response.events.into_iter().filter_map(|it| it.kv) {
                let Ok(sent_ns) = kv.value.try_get_u64() else {
                    return;
                };
                of_events.borrow_mut().samples[EVENT]
                    .push(origin.elapsed() - Duration::from_nanos(sent_ns));
            }
        }
    });
    let (mut ticks, mut open) = (tokio::time::interval(INTERVAL), JoinSet::new());
    let is_beating = Rc::new(Cell::new(true));
    if has_heartbeats {
        let busy = Channel::connect(options, 0).await?;
        open.spawn_local(beat(busy, all.clone(), is_beating.clone()));
    }
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    while goes_on() {
        ticks.tick().await;
        for (kind, name) in CALLS.into_iter().enumerate().take(EVENT) {
            let (channel, all, sent) = (channel.clone(), all.clone(), origin.elapsed());
            open.spawn_local(async move {
                let ended = within(PATIENCE, call(&channel, name, lease, sent)).await;
                let mut all = all.borrow_mut();
                all.samples[kind].push(origin.elapsed() - sent);
                all.failures += usize::from(ended.is_err());
            });
        }
    }
    is_beating.set(false);
    open.join_all().await;
    // The event without a time is the last.
    channel.put(&calls::put(KEY, "")).await?;
    within(PATIENCE, async { Ok(watching.await.is_ok()) }).await?;
    Ok(all.take())
}

/// Updates the nodes' Leases in turn, without waiting for answers.
async fn beat(channel: Channel, all: Rc<RefCell<Latencies>>, is_beating: Rc<Cell<bool>>) {
    let (mut ticks, mut open) = (tokio::time::interval(HEARTBEAT_INTERVAL), JoinSet::new());
    for node in (0..NODES).cycle().take_while(|_| is_beating.get()) {
        ticks.tick().await;
        let (channel, all, sent) = (channel.clone(), all.clone(), Instant::now());
        open.spawn_local(async move {
            let ended = within(PATIENCE, channel.txn(&heartbeat(node))).await;
            let mut all = all.borrow_mut();
            all.samples[HEARTBEAT].push(sent.elapsed());
            all.failures += usize::from(ended.is_err());
        });
    }
    open.join_all().await;
}

/// An update as kube-apiserver sends it, but with a compare that holds at any revision.
fn heartbeat(node: u64) -> pb::TxnRequest {
    use pb::request_op::Request::{RequestPut, RequestRange};
    let key = Bytes::from(format!("/registry/leases/kube-node-lease/node-{node}"));
    let mut compare = calls::unchanged(&key, -1);
    compare.set_result(pb::compare::CompareResult::NotEqual);
    let put = calls::put(key.clone(), &NODE_LEASE[..]);
    pb::TxnRequest {
        compare: vec![compare],
        success: vec![calls::op(RequestPut(put))],
        failure: vec![calls::op(RequestRange(calls::read(key)))],
    }
}

async fn call(channel: &Channel, kind: &str, lease: i64, sent: Duration) -> Result<(), Status> {
    match kind {
        "put" => {
            let value = (sent.as_nanos() as u64).to_be_bytes().repeat(32);
            channel.put(&calls::put(KEY, value)).await.map(drop)
        }
        "get" => channel.range(&calls::read(KEY)).await.map(drop),
        _ => channel.keep_alive(lease)?.next().await.map(drop),
    }
}
