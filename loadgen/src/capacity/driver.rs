//! Runs a capacity workload on the `bench` engine.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use proto::etcdserverpb as pb;
use tokio::task::{AbortHandle, spawn_local};

use super::footprint::{Footprint, Memory, SIZE_LAG, Sample};
use super::search::Load;
use super::trial::Trial;
use super::workload::Workload;
use crate::client::{Channel, Options, Status, Stream, calls};
use crate::guard::Guard;
use crate::progress::{Progress, Stop};
use crate::session::{Called, Caller, Schedule, Session, Slot, Source, When};

/// Outstanding operations allowed on top of [`BEHIND`].
const SLACK: usize = 500;
/// Backlog, in seconds at the target rate, above which a trial is aborted.
const BEHIND: f64 = 2.0;
/// Timeout for draining operations after a trial.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);
/// Byte and operation limits of a prefill transaction.
const BATCH: (usize, usize) = (512 << 10, 100);

pub struct Driver {
    session: Session<Workload>,
    guard: Rc<Guard>,
    options: Options,
    footprint: Footprint,
    stop: Stop,
    /// Keeps the watches running.
    _watches: Watches,
}

impl Driver {
    /// Connects, prefills the workload's keys and starts `watchers` watches on each prefix.
    pub async fn new(
        guard: &Rc<Guard>,
        options: &Options,
        connections: usize,
        watchers: usize,
        workload: Workload,
        stop: Stop,
    ) -> Result<Driver, Status> {
        guard.free_quota().await;
        let session = Session::open(options, 1, connections, Arc::new(workload)).await?;
        let channel = session.slot().channel().await?;
        let before = Sample::take(options, session.source().written()).await;
        fill(&channel, session.source().pairs(), stop).await?;
        let prefixes = &session.source().watched;
        let watches = Watches::start(options, watchers, prefixes).await?;
        let mut driver = Driver {
            session,
            guard: guard.clone(),
            options: options.clone(),
            footprint: Footprint::default(),
            stop,
            _watches: watches,
        };
        driver.observe(before).await;
        Ok(driver)
    }

    pub fn footprint(&self) -> Footprint {
        self.footprint
    }

    async fn sample(&self) -> Option<Sample> {
        Sample::take(&self.options, self.session.source().written()).await
    }

    /// Notes the members' memory, and the store's growth since `before`.
    async fn observe(&mut self, before: Option<Sample>) {
        if self.stop.is_set() {
            return;
        }
        tokio::time::sleep(SIZE_LAG).await;
        let Some(after) = self.sample().await else {
            return;
        };
        if let Some(before) = before {
            self.footprint.growth.add(before, after);
        }
        let memory = Memory::read(&self.options, after).await;
        self.footprint.memory = self.footprint.memory.max(memory);
    }
}

async fn fill(channel: &Channel, pairs: Vec<pb::PutRequest>, stop: Stop) -> Result<(), Status> {
    let mut request = pb::TxnRequest::default();
    let mut bytes = 0;
    let mut pairs = pairs.into_iter().peekable();
    while let Some(pair) = pairs.next().filter(|_| !stop.is_set()) {
        bytes += pair.key.len() + pair.value.len();
        let put = pb::request_op::Request::RequestPut(pair);
        request.success.push(calls::op(put));
        let is_full = bytes >= BATCH.0 || request.success.len() >= BATCH.1;
        if is_full || pairs.peek().is_none() {
            channel.txn(&request).await?;
            request.success.clear();
            bytes = 0;
        }
    }
    Ok(())
}

impl Load for Driver {
    async fn hold(&mut self, rate: f64, span: Duration) -> Result<Trial, String> {
        self.guard.free_quota().await;
        let before = self.sample().await;
        let when = When {
            schedule: Schedule::Rate(rate),
            begin: None,
            clients: 0,
            warmup: Duration::ZERO,
            duration: span,
            drain_timeout: DRAIN_TIMEOUT,
            behind_max: Some(SLACK + (rate * BEHIND) as usize),
        };
        let name = self.session.source().name();
        let what = format!("{name}, {rate:.0} a second");
        let total = u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
        let progress = Progress::new(&what, total);
        let outcome = self.session.hold(&when, &what, self.stop, &progress);
        let outcome = outcome.await.map_err(|status| status.to_string())?;
        let trial = Trial::of(rate, &outcome);
        // A failed write may or may not be in the store.
        self.observe(before.filter(|_| trial.errors.is_empty()))
            .await;
        Ok(trial)
    }
}

pub struct Sender {
    workload: Arc<Workload>,
    slot: Rc<Slot>,
}

impl Source for Workload {
    type Client = Sender;

    fn client(self: &Arc<Self>, slot: &Rc<Slot>, _: u64) -> Sender {
        Sender {
            workload: self.clone(),
            slot: slot.clone(),
        }
    }
}

impl Caller for Sender {
    async fn call(&mut self, due: Instant) -> Called {
        let send = async {
            let channel = self.slot.channel().await?;
            let call = self.workload.next();
            channel.count(call.path, call.frame).await?;
            Ok(Some(due))
        };
        Called {
            name: self.workload.name(),
            result: send.await,
        }
    }
}

/// Background watches, aborted on drop.
pub struct Watches(Vec<AbortHandle>);

impl Drop for Watches {
    fn drop(&mut self) {
        self.0.iter().for_each(AbortHandle::abort);
    }
}

impl Watches {
    /// Opens `watchers` connections, each of which watches every prefix.
    pub async fn start(
        options: &Options,
        watchers: usize,
        prefixes: &[String],
    ) -> Result<Watches, Status> {
        let options = Rc::new(options.clone());
        let mut watches = Watches(Vec::new());
        for number in 0..watchers {
            let slot = Slot::open(&options, number).await?;
            for prefix in prefixes {
                let (slot, prefix) = (slot.clone(), prefix.clone());
                let mut stream = begin(&slot, &prefix).await?;
                let watch = async move {
                    loop {
                        while let Ok(Some(answer)) = stream.next().await
                            && !answer.canceled
                        {}
                        // Recreate the watch so that a restarted server carries the same load.
                        stream = loop {
                            match begin(&slot, &prefix).await {
                                Ok(stream) => break stream,
                                Err(_) => tokio::time::sleep(Slot::PAUSE).await,
                            }
                        };
                    }
                };
                watches.0.push(spawn_local(watch).abort_handle());
            }
        }
        Ok(watches)
    }
}

async fn begin(slot: &Slot, prefix: &str) -> Result<Stream<pb::WatchResponse>, Status> {
    let mut stream = slot.channel().await?.watch(pb::WatchCreateRequest {
        key: prefix.to_owned().into(),
        range_end: format!("{prefix}~").into(),
        prev_kv: true,
        ..Default::default()
    })?;
    match stream.next().await? {
        Some(answer) if answer.created && !answer.canceled => Ok(stream),
        Some(answer) => Err(Status::new(Status::ABORTED, answer.cancel_reason)),
        None => Err(Status::unavailable("the server ended a watch")),
    }
}
