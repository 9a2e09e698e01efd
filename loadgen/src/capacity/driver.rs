//! Brings a store into a steady state, and runs trials of a workload on it.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use proto::etcdserverpb as pb;
use tokio::time::sleep;

use super::Args;
use super::compactor::Compactor;
use super::footprint::{Footprint, Memory, SIZE_LAG, Sample, WRITTEN_BYTES_MIN};
use super::trial::Trial;
use super::workload::Workload;
use crate::client::{Options, Status, Stream, calls, within};
use crate::guard::{self, Guard};
use crate::progress::{Progress, Stop};
use crate::session::{BACKLOG_SLACK, Schedule, Session, Slot, When, Worker};

/// Backlog, in seconds at the target rate, above which a trial is aborted.
const BACKLOG_SECONDS: f64 = 2.0;
/// Limits the drain after a trial, and each call that prepares one.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Byte and operation limits of a prefill transaction.
const BATCH: (usize, usize) = (512 << 10, 100);

pub struct Driver<'a> {
    pub workload: Arc<Workload>,
    pub footprint: Footprint,
    session: Session<Workload>,
    /// Or why there is none.
    compactor: Result<Compactor, &'static str>,
    args: &'a Args,
    guard: &'a Rc<Guard>,
    options: Options,
    stop: Stop,
}

impl<'a> Driver<'a> {
    /// Replaces the keys of any earlier workload by those of this one, with `history_bytes` of
    /// older versions, as far as the quota allows.
    pub async fn new(
        args: &'a Args,
        guard: &'a Rc<Guard>,
        mut workload: Workload,
        history_bytes: f64,
        stop: Stop,
    ) -> Result<Driver<'a>, Status> {
        let _progress = Progress::new("filling the store", 0);
        guard.delete_keys().await?;
        guard.free_quota().await;
        // The keys may take half of the quota. The rest of the room is for their history.
        let bytes = guard.shape.store_bytes(workload.written());
        let room = guard.key_room_bytes().await as f64;
        if args.keys.is_none() && bytes > room * 0.63 {
            let needed = crate::report::number::bytes(guard::quota_for(bytes) as u64);
            crate::command::announce(&format!(
                "Measuring with fewer keys: all need a quota of {needed} to themselves."
            ));
            workload.cut(room / bytes / 4.0);
        }
        let (workload, (threads, connections)) = (Arc::new(workload), args.spread(&guard.shape));
        let mut driver = Driver {
            session: Session::open(&guard.options, threads, connections, workload.clone()).await?,
            workload,
            footprint: Footprint::default(),
            compactor: Err("--compact-every is 0s"),
            args,
            guard,
            options: guard.options.clone(),
            stop,
        };
        tokio::select! {
            biased;
            () = stop.wait() => {}
            filled = driver.fill(history_bytes) => filled?,
        }
        Ok(driver)
    }

    async fn fill(&mut self, history_bytes: f64) -> Result<(), Status> {
        let first = self.write(None).await?;
        self.footprint.keys = self.workload.keys();
        let factor = self.footprint.growth.factor().unwrap_or(2.0);
        let room = (self.guard.room_bytes().await as f64 / factor) as u64;
        // A compaction may scan the whole store, so more of them than planned would be unfair.
        let usual = match history_bytes > 0.0 {
            true => self.args.plan_history / 2,
            false => self.args.trial,
        };
        let interval = self.args.compact_every.unwrap_or(usual);
        if !self.guard.is_exclusive().await {
            self.compactor = Err(guard::SHARED);
        } else if !interval.is_zero() {
            // The other half is for two rounds, and for what is written during a compaction.
            self.compactor = Ok(Compactor {
                interval,
                kept_bytes: (history_bytes as u64).min(room / 2),
                round_bytes: room / 10,
                last: None,
                marks: [first].into(),
            });
        }
        // Growth cannot be measured beside a compaction, so enough for that is written now.
        let kept = self.compactor.as_ref().map_or(0, |it| it.kept_bytes);
        let until = (first.0 + kept).max(4 * WRITTEN_BYTES_MIN);
        let second = self.write(Some(until)).await?;
        if let Ok(compactor) = &mut self.compactor {
            compactor.last = Some((Instant::now(), second.0));
            compactor.marks.push_back((second.0, second.1.max(first.1)));
        }
        self.start_watches().await
    }

    /// Writes the keys, or history `until` so many bytes are written. Returns the bytes written so
    /// far, and the last revision of this call.
    async fn write(&mut self, until: Option<u64>) -> Result<(u64, i64), Status> {
        let before = Sample::take(&self.options, self.workload.written_bytes()).await;
        let job = async move |worker: Rc<Worker>, workload: Arc<Workload>| match until {
            None => put_all(&worker.slots[0], workload.fill(worker.share)).await,
            Some(bytes) => put_all(&worker.slots[0], workload.history(bytes)).await,
        };
        let all = self.session.each(job).await?.into_iter();
        let (puts, revision) = all.fold((0, 0), |a, b| (a.0 + b.0, b.1.max(a.1)));
        if let Some((before, after)) = before.zip(self.observe().await) {
            self.footprint.growth.add(before, after, puts);
            self.footprint.store_bytes = Some(after.store_bytes.unsigned_abs());
        }
        Ok((self.workload.written_bytes(), revision))
    }

    /// Goes on with the same store through other endpoints.
    pub async fn reconnect(&mut self, options: &Options) -> Result<(), Status> {
        let (threads, connections) = self.args.spread(&self.guard.shape);
        self.session = Session::open(options, threads, connections, self.workload.clone()).await?;
        self.options = options.clone();
        self.start_watches().await
    }

    /// Each apiserver watches each prefix, on a connection of its own.
    async fn start_watches(&self) -> Result<(), Status> {
        let (options, apiservers) = (self.options.clone(), self.args.apiservers as usize);
        let start = self.session.each(async move |worker, workload| {
            let prefixes = workload.watched();
            for number in worker.share.of(apiservers * prefixes.len()) {
                let slot = Slot::open(&options, number).await?;
                let prefix = prefixes[number / apiservers].clone();
                watch(&worker, workload.clone(), slot, prefix).await?;
            }
            Ok(())
        });
        start.await.map(drop)
    }

    /// Notes the members' memory.
    async fn observe(&mut self) -> Option<Sample> {
        sleep(SIZE_LAG).await;
        let sample = Sample::take(&self.options, self.workload.written_bytes()).await?;
        let memory = Memory::read(&self.options, sample).await;
        self.footprint.memory = self.footprint.memory.max(memory);
        Some(sample)
    }

    /// Runs an open loop at `rate`, or else a closed loop of `clients`, beside the compactions.
    pub async fn trial(
        &mut self,
        what: &str,
        (rate, clients): (Option<f64>, usize),
        duration: Duration,
    ) -> Result<Trial, String> {
        let when = When {
            schedule: rate.map_or(Schedule::Closed, Schedule::Rate),
            begin: None,
            clients,
            warmup: Duration::ZERO,
            duration,
            drain_timeout: TIMEOUT,
            behind_max: rate.map(|rate| BACKLOG_SLACK + (rate * BACKLOG_SECONDS) as usize),
        };
        match &mut self.compactor {
            // Every trial that gives a result has a compaction.
            Ok(compactor) if rate.is_none() || duration >= self.args.hold => compactor.last = None,
            Ok(_) => {}
            Err(_) => self.guard.free_quota().await,
        }
        self.guard.take_held_back();
        let progress = Progress::new(what, duration.as_millis() as u64);
        let is_over = Cell::new(false);
        let load = async {
            self.workload.events.store(0, Relaxed);
            let outcome = self.session.hold(&when, what, self.stop, &progress).await;
            is_over.set(true);
            (outcome, self.workload.events.load(Relaxed))
        };
        let compact = async {
            match &mut self.compactor {
                _ if !self.workload.writes() => Ok(()),
                Err(why) => Err((*why).to_owned()),
                Ok(compactor) => tokio::select! {
                    compacted = compactor.run(self.guard, &self.workload, &is_over) => compacted,
                    () = self.stop.wait() => Ok(()),
                },
            }
        };
        let ((outcome, events), compacted) = tokio::join!(load, compact);
        let mut outcome = outcome.map_err(|status| status.to_string())?;
        let is_gone = !self.stop.is_set() && self.observe().await.is_none();
        if is_gone && outcome.results.operations() == 0 {
            self.guard.abort("The server stopped answering.");
        }
        let each = self.workload.watched_share() * f64::from(self.args.apiservers);
        let events_due = outcome.results.completed() as f64 * each;
        outcome.is_overrun |= ((events + BACKLOG_SLACK) as f64) < events_due * 0.9;
        outcome.was_held_back = self.guard.take_held_back();
        Ok(Trial {
            rate: rate.unwrap_or(outcome.results.per_second()),
            outcome,
            unsteady: compacted.err(),
        })
    }

    /// Runs at `rate` operations per second for `span`, or until interrupted.
    pub async fn hold(&mut self, rate: f64, span: Duration) -> Result<Trial, String> {
        let what = format!("{}, {rate:.0} a second", self.workload.name);
        self.trial(&what, (Some(rate), 0), span).await
    }
}

/// Sends `puts` in transactions. Returns their number and the last revision.
async fn put_all(
    slot: &Slot,
    mut puts: impl Iterator<Item = pb::PutRequest>,
) -> Result<(u64, i64), Status> {
    let (mut count, mut revision, mut next) = (0, 0, puts.next());
    while next.is_some() {
        let (mut request, mut keys, mut bytes) = (pb::TxnRequest::default(), Vec::new(), 0);
        // A transaction may put a key only once.
        while bytes < BATCH.0
            && keys.len() < BATCH.1
            && let Some(put) = next.take_if(|put| !keys.contains(&put.key))
        {
            bytes += put.key.len() + put.value.len();
            keys.push(put.key.clone());
            let put = pb::request_op::Request::RequestPut(put);
            request.success.push(calls::op(put));
            (count, next) = (count + 1, puts.next());
        }
        let send = async {
            loop {
                match slot.channel().await?.txn(&request).await {
                    // As during an election.
                    Err(status) if status.code == Status::UNAVAILABLE => sleep(Slot::PAUSE).await,
                    answer => return Ok(answer?.header.unwrap_or_default().revision),
                }
            }
        };
        revision = within(3 * TIMEOUT, send).await?;
    }
    Ok((count, revision))
}

/// Keeps a watch running. One that ends has missed events, which counts as an error.
async fn watch(
    worker: &Worker,
    workload: Arc<Workload>,
    slot: Rc<Slot>,
    prefix: String,
) -> Result<(), Status> {
    let (mut stream, record) = (begin(&slot, &prefix).await?, worker.record.clone());
    worker.spawn(async move {
        loop {
            while let Ok(Some(answer)) = stream.next().await
                && !answer.canceled
            {
                workload.events.fetch_add(answer.events.len(), Relaxed);
            }
            record.failed(&Status::unavailable("a watch ended"), Instant::now(), 1);
            stream = loop {
                match begin(&slot, &prefix).await {
                    Ok(stream) => break stream,
                    Err(_) => sleep(Slot::PAUSE).await,
                }
            };
        }
    });
    Ok(())
}

async fn begin(slot: &Slot, prefix: &str) -> Result<Stream<pb::WatchResponse>, Status> {
    let mut stream = slot.channel().await?.watch(pb::WatchCreateRequest {
        key: prefix.to_owned().into(),
        range_end: calls::prefix_end(prefix),
        prev_kv: true,
        ..Default::default()
    })?;
    match within(TIMEOUT, stream.next()).await? {
        Some(answer) if answer.created && !answer.canceled => Ok(stream),
        Some(answer) => Err(Status::new(Status::ABORTED, answer.cancel_reason)),
        None => Err(Status::unavailable("the server ended a watch")),
    }
}
