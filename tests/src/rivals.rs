//! The simulator's workload and history checker on real servers, where threads race. Unlike the
//! load of `clients`, it deletes and compacts, and its clients contend for leases, so that many
//! requests are refused.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use engine::error::Error;
use engine::ids::MemberId;
use engine::keys::KeyRange;
use engine::request::RangeRequest;
use futures::future::{try_join, try_join_all};
use testkit::client::{Client, Status, create, pb, run};
use testkit::limit::Deadline;
use testkit::random::{Random, mix};

use crate::history::all_keys;
use crate::sim::invariants::linearizability::not_older;
use crate::sim::model::{Model, Reply};
use crate::sim::wire;
use crate::sim::workload::{REFUSALS, Request, Workload, key};

const CLIENTS: u64 = 18;

/// Between two polls, or two attempts to connect.
const PAUSE: Duration = Duration::from_millis(20);

/// The observer leaves a member that is silent for this long, since it may be paused.
const SILENCE: Duration = Duration::from_millis(500);

/// Runs the clients against a new store until `faults` has returned and every kind of refusal has
/// come, and checks their history. `faults` gets a function that waits for so many more answers.
///
/// # Errors
/// Describes an answer that no history explains.
pub fn check_during(addrs: &[SocketAddr], faults: impl FnOnce(&dyn Fn(u64))) -> Result<(), String> {
    let progress = Progress::default();
    std::thread::scope(|scope| {
        let load = scope.spawn(|| run(Rivals::new(addrs, &progress).all()));
        let end = End(&progress);
        let more = |count: u64| {
            let answers = || progress.answers.load(Ordering::Relaxed);
            let (goal, deadline) = (answers() + count, Deadline::start());
            progress.goal.store(goal, Ordering::Relaxed);
            while answers() < goal && !load.is_finished() {
                deadline.check();
                std::thread::sleep(PAUSE / 10);
            }
        };
        faults(&more);
        let (has_come, deadline) = (
            |it: &AtomicBool| it.load(Ordering::Relaxed),
            Deadline::start(),
        );
        while !progress.refusals.iter().all(has_come) && !load.is_finished() {
            deadline.check();
            more(100);
        }
        drop(end);
        load.join().map_err(|_| "the clients panicked")?
    })
}

#[derive(Default)]
struct Progress {
    answers: AtomicU64,
    /// The number of answers that the test waits for, or last did.
    goal: AtomicU64,
    /// Whether each of [`REFUSALS`] has come.
    refusals: [AtomicBool; REFUSALS.len()],
    is_over: AtomicBool,
}

impl Progress {
    /// The clients run on past the goal, so that the next fault hits them, and then rest. A test's
    /// cost thus does not grow with the time that its faults take.
    fn wants_more(&self) -> bool {
        self.answers.load(Ordering::Relaxed) < self.goal.load(Ordering::Relaxed) + 10 * CLIENTS
    }
}

/// Stops the clients when dropped, so also if the test panics.
struct End<'a>(&'a Progress);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, Ordering::Relaxed);
    }
}

struct Rivals<'a> {
    addrs: &'a [SocketAddr],
    progress: &'a Progress,
    model: RefCell<Model>,
    /// The lease that all clients use.
    lease: Cell<i64>,
    have_ended: Cell<bool>,
}

/// How a call ended. [`Error::Timeout`] stands for every unknown outcome.
type Outcome = Result<(), Error>;

impl<'a> Rivals<'a> {
    fn new(addrs: &'a [SocketAddr], progress: &'a Progress) -> Self {
        Self {
            addrs,
            progress,
            model: RefCell::new(Model::new()),
            lease: Cell::new(0),
            have_ended: Cell::new(false),
        }
    }

    fn with<T>(&self, work: impl FnOnce(&mut Model) -> T) -> T {
        work(&mut self.model.borrow_mut())
    }

    async fn all(self) -> Result<(), String> {
        let clients = async {
            try_join_all((0..CLIENTS).map(|number| self.client(number))).await?;
            self.have_ended.set(true);
            Ok(())
        };
        try_join(clients, self.observe()).await?;
        self.with(|model| model.close(model.shown_through()))
    }

    /// Each client stays with one member, so that a paused leader wakes up to requests.
    async fn client(&self, number: u64) -> Result<(), String> {
        let mut work = Workload::new(Random(mix(number)), number, 0, Vec::new(), 16);
        let addr = self.addrs[number as usize % self.addrs.len()];
        let goes_on = || !self.progress.is_over.load(Ordering::Relaxed);
        while goes_on() {
            tokio::time::sleep(PAUSE).await;
            let Ok(client) = Client::connect(addr).await else {
                continue;
            };
            let mut outcome = Ok(());
            while goes_on() && outcome != Err(Error::Timeout) {
                if !self.progress.wants_more() {
                    tokio::time::sleep(PAUSE).await;
                    continue;
                }
                let request = match outcome {
                    Ok(()) => work.draw_for_lease(self.lease.get()),
                    // The sooner a read follows a refusal, the fewer states can explain that.
                    Err(_) => Request::Range(RangeRequest::all(KeyRange::One(key(0)))),
                };
                outcome = self.ask(&client, request).await?;
            }
        }
        Ok(())
    }

    async fn ask(&self, client: &Client, request: Request) -> Result<Outcome, String> {
        let outcome = match request {
            Request::Checkpoint | Request::Defragment => return Ok(Ok(())),
            Request::Range(range) => self.read(client, range).await?,
            Request::Compact { share, .. } => {
                let (number, at) = self.with(|model| model.begin_compaction(share, false));
                let outcome = wire::outcome(client.compact_at(at, false).await)?.map(drop);
                self.with(|model| model.end_compaction(number, at, outcome.as_ref().copied()))?;
                outcome
            }
            _ => {
                let (number, seen) = self.with(|model| (model.begin(&request), model.promise()));
                match wire::outcome(self.change(client, number, request).await)? {
                    Ok(revision) => Ok(not_older(revision?, seen)?),
                    Err(Error::Timeout) => Err(Error::Timeout),
                    Err(error) => {
                        self.with(|model| model.refused_with(number, &error));
                        Err(error)
                    }
                }
            }
        };
        if let Err(error) = &outcome {
            let Some(kind) = REFUSALS.iter().position(|it| it == error) else {
                return Ok(outcome);
            };
            self.progress.refusals[kind].store(true, Ordering::Relaxed);
        }
        self.progress.answers.fetch_add(1, Ordering::Relaxed);
        Ok(outcome)
    }

    async fn read(&self, client: &Client, mut range: RangeRequest) -> Result<Outcome, String> {
        let (number, shown) = self.with(|model| {
            range.revision = model.revision_to_read(range.revision);
            let number = model.begin(&Request::Range(range.clone()));
            // A member that was killed may be behind what it had shown, so none is named.
            (number, model.shown_before(MemberId(0), range.serializable))
        });
        let answer = wire::outcome(client.range(&wire::range(&range)).await)?;
        let answer = answer.map(wire::range_reply);
        shown.check(range.revision, answer.as_ref().map(|it| it.revision))?;
        let mut model = self.model.borrow_mut();
        model.check_readable(number, &range, &answer)?;
        model.refused(number);
        Ok(answer.map(|reply| model.read(number, range, reply)))
    }

    /// Sends a change and records its success. Returns its revision, or the model's objection.
    async fn change(
        &self,
        client: &Client,
        number: u64,
        request: Request,
    ) -> Result<Result<Option<i64>, String>, Status> {
        let (revision, recorded) = match request {
            Request::Put(put) => {
                let reply = wire::put_reply(client.put(&wire::put(&put)).await?);
                let at = reply.revision;
                (
                    Some(at),
                    self.with(|it| it.changed(number, at, Reply::Put(reply))),
                )
            }
            Request::Delete(delete) => {
                let reply = wire::delete_reply(client.delete_range(&wire::delete(&delete)).await?);
                let at = reply.revision;
                if reply.deleted == 0 {
                    self.with(|model| model.deleted_nothing(number, at, delete.range));
                    return Ok(Ok(Some(at)));
                }
                (
                    Some(at),
                    self.with(|it| it.changed(number, at, Reply::Delete(reply))),
                )
            }
            Request::Txn(txn) | Request::ReadTxn(txn) => {
                let reply = wire::txn_reply(client.txn(&wire::txn(&txn)).await?);
                (Some(reply.revision), self.with(|it| it.ran(number, reply)))
            }
            Request::Grant { id, ttl_s: ttl } => {
                client
                    .lease_grant(&pb::LeaseGrantRequest { id, ttl })
                    .await?;
                self.lease.set(id);
                (None, self.with(|model| model.granted(number, id)))
            }
            Request::Revoke(id) => {
                let revoked = client.lease_revoke(&pb::LeaseRevokeRequest { id }).await?;
                let at = wire::revision(revoked.header);
                self.with(|model| model.revoked(number, id, at));
                (Some(at), Ok(()))
            }
            Request::KeepAlive(id) => {
                let (mut requests, mut responses) = client.keep_alive().await?;
                requests.send(&pb::LeaseKeepAliveRequest { id })?;
                requests.finish()?;
                let renewed = responses
                    .next()
                    .await?
                    .ok_or(Status::transport("no renewal"))?;
                self.with(|model| model.renewed(number, id, renewed.ttl));
                (None, Ok(()))
            }
            other => unreachable!("{other:?} is not a change"),
        };
        Ok(recorded.map(|()| revision))
    }

    /// Shows the model all events, until it has every revision that a client was told of.
    async fn observe(&self) -> Result<(), String> {
        let has_all = |model: &mut Model| model.shown_through() >= model.promise();
        let mut deadline = Deadline::start();
        for addr in self.addrs.iter().cycle() {
            match self.have_ended.get() {
                true if self.with(has_all) => break,
                true => deadline.check(),
                false => deadline = Deadline::start(),
            }
            tokio::time::sleep(PAUSE).await;
            let watch = async { Client::connect(*addr).await.ok()?.watch().await.ok() };
            let Some((mut requests, mut responses)) = watch.await else {
                continue;
            };
            let from = self.with(|model| model.shown_through()) + 1;
            let _ = requests.send(&create(all_keys(from)));
            while let Ok(Some(response)) = responses.next_within(SILENCE).await {
                if response.canceled {
                    return Err(format!("the watch from {from} was ended: {response:?}"));
                }
                self.with(|model| model.show(&wire::events(response)))?;
            }
        }
        Ok(())
    }
}
