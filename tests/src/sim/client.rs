//! The clients of one life. Each sends its workload's requests sequentially and records the
//! responses in the model; watchers record their events. `world` starts them on the cores.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use engine::error::{Class, Error};
use engine::event::Event;
use engine::keys::KeyRange;
use engine::request::RangeRequest;
use engine::watch::{CreateRequest, Kind};
use server::rpc::Method;
use testkit::random::Random;

use crate::sim::coverage::{Coverage, Rare};
use crate::sim::invariants::linearizability::not_older;
use crate::sim::model::{Model, Reply, Watched};
use crate::sim::node::SimCore;
use crate::sim::store::Store;
use crate::sim::workload::{KEYS, Request, Workload, directory, key};
use crate::sim::{executor, tasks};

/// A shared handle to the model and the first failure.
#[derive(Clone, Default)]
pub struct Recorder {
    model: Rc<RefCell<Model>>,
    failure: Rc<RefCell<Option<String>>>,
    coverage: Rc<Cell<Coverage>>,
    is_of_cluster: bool,
}

impl Recorder {
    pub fn new() -> Self {
        Self {
            model: Rc::new(RefCell::new(Model::new())),
            failure: Rc::default(),
            coverage: Rc::default(),
            is_of_cluster: false,
        }
    }

    /// For a cluster, where the leader may change while a request is in flight.
    pub fn of_cluster() -> Self {
        Self {
            is_of_cluster: true,
            ..Self::new()
        }
    }

    fn is_of_cluster(&self) -> bool {
        self.is_of_cluster
    }

    pub fn with<T>(&self, work: impl FnOnce(&mut Model) -> T) -> T {
        work(&mut self.model.borrow_mut())
    }

    /// Records a failed check, unless an earlier failure exists.
    pub fn check(&self, checked: Result<(), String>) {
        if let Err(error) = checked {
            self.failure.borrow_mut().get_or_insert(error);
        }
    }

    /// Clears a failure that a scripted run expected.
    #[cfg(test)]
    pub fn forget_failure(&self) {
        self.failure.take();
    }

    pub fn reach_if(&self, is_reached: bool, state: Rare) {
        if is_reached {
            self.coverage.update(|it| it.with_state(state));
        }
    }

    pub fn note_answered(&self, method: Method) {
        self.coverage.update(|it| it.with_method(method));
    }

    pub fn coverage(&self) -> Coverage {
        self.coverage.get()
    }

    /// The first recorded failure.
    pub fn failure(&self) -> Option<String> {
        self.failure.borrow().clone()
    }
}

pub async fn run_client(
    cores: Rc<Vec<SimCore>>,
    at: usize,
    mut work: Workload,
    book: Recorder,
    count: u64,
) {
    for _ in 0..count {
        let pause = work.pause_ns();
        if pause > 0 {
            tasks::sleep(Duration::from_nanos(pause)).await;
        }
        work.share_lease(&book.with(|model| model.leases()));
        let request = work.draw();
        ask(&cores, at, request, &book).await;
        if book.failure().is_some() {
            return;
        }
    }
}

/// Sends a request to core `at` and records the outcome. Returns the revision of a successful
/// change.
pub async fn ask(cores: &[SimCore], at: usize, request: Request, book: &Recorder) -> Option<i64> {
    attempt(&cores[at], request, book).await.ok().flatten()
}

/// As [`ask`], with the error of a request that failed.
pub async fn attempt(
    store: &impl Store,
    request: Request,
    book: &Recorder,
) -> Result<Option<i64>, Error> {
    if let Request::Range(range) = request {
        return read(store, range, book).await.map(|_| None);
    }
    if let Request::Compact { share, physical } = request {
        return compact(store, share, physical, book).await.map(|()| None);
    }
    let number = book.with(|model| model.begin(&request));
    let seen = book.with(|model| model.promise());
    let done = change(store, request, number, book).await;
    let answered = done.clone();
    let checked = match done {
        Ok(revision) => not_older(revision, seen),
        Err(error) if matches!(error.class(), Class::Caller | Class::Retry) => {
            book.with(|model| model.refused_with(number, &error));
            Ok(())
        }
        // The outcome is unknown until the final audit. No run injects corruption.
        Err(error) if book.is_of_cluster() && !matches!(error, Error::Damaged(_)) => Ok(()),
        Err(error) => Err(format!("a request failed: {error}")),
    };
    book.check(checked);
    answered
}

/// Sends a change and returns the response's revision, if it has one.
async fn change(
    store: &impl Store,
    request: Request,
    number: u64,
    book: &Recorder,
) -> Result<Option<i64>, Error> {
    let sent_ns = executor::current().now_ns();
    match request {
        Request::Put(put) => {
            let reply = store.put(&put).await?;
            let revision = reply.revision;
            book.check(book.with(|model| model.changed(number, revision, Reply::Put(reply))));
            Ok(Some(revision))
        }
        Request::Delete(delete) => {
            let range = delete.range.clone();
            let reply = store.delete(delete).await?;
            let revision = reply.revision;
            if reply.deleted == 0 {
                book.with(|model| model.deleted_nothing(number, revision, range));
            } else {
                book.check(
                    book.with(|model| model.changed(number, revision, Reply::Delete(reply))),
                );
            }
            Ok(Some(revision))
        }
        Request::Txn(txn) | Request::ReadTxn(txn) => {
            let reply = store.txn(txn).await?;
            let revision = reply.revision;
            book.check(book.with(|model| model.ran(number, reply)));
            Ok(Some(revision))
        }
        Request::Grant { id, ttl_s } => {
            let lease = store.grant(id, ttl_s).await?;
            book.check(book.with(|model| model.granted(number, id)));
            book.with(|model| model.extended(id, lease.ttl_s, lease.revision, sent_ns));
            Ok(None)
        }
        Request::Revoke(id) => {
            let revision = store.revoke(id).await?;
            book.with(|model| model.revoked(number, id, revision));
            Ok(Some(revision))
        }
        Request::KeepAlive(id) => {
            let term = book.with(|model| model.longest_term(id));
            let lease = store.keep_alive(id).await?;
            if lease.ttl_s <= 0 {
                let now_ns = executor::current().now_ns();
                book.check(book.with(|model| model.check_gone(id, term, now_ns)));
            }
            book.with(|model| model.extended(id, lease.ttl_s, lease.revision, sent_ns));
            book.with(|model| model.renewed(number, id, lease.ttl_s));
            Ok(None)
        }
        Request::Checkpoint => {
            let done = store.checkpoint().await;
            book.with(|model| model.refused(number));
            done.map(|()| None)
        }
        Request::Defragment => {
            let done = store.defragment().await;
            book.with(|model| model.refused(number));
            done.map(|()| None)
        }
        Request::Range(_) | Request::Compact { .. } => Ok(None),
    }
}

async fn read(store: &impl Store, mut range: RangeRequest, book: &Recorder) -> Result<i64, Error> {
    range.revision = book.with(|model| model.revision_to_read(range.revision));
    get(store, range, book).await
}

/// Sends a read as it is, and records the outcome. Returns the revision of its response.
pub async fn get(store: &impl Store, range: RangeRequest, book: &Recorder) -> Result<i64, Error> {
    let member = store.member();
    // A lagging node may serve a stale serializable read.
    let is_local = range.serializable && book.is_of_cluster();
    let shown = book.with(|model| model.shown_before(member, is_local));
    let number = book.with(|model| model.begin(&Request::Range(range.clone())));
    let answer = store.range(&range).await;
    let revision = answer.as_ref().map(|reply| reply.revision);
    book.check(shown.check(range.revision, revision));
    book.check(book.with(|model| model.check_readable(number, &range, &answer)));
    let outcome = revision.map_err(Error::clone);
    match answer {
        Ok(reply) => {
            let revision = reply.revision;
            book.with(|model| model.member_showed(member, revision));
            book.with(|model| model.read(number, range, reply));
        }
        Err(Error::Compacted | Error::FutureRevision) => book.with(|model| model.refused(number)),
        Err(error) if is_transient(&error) && book.is_of_cluster() => {
            book.with(|model| model.refused(number));
        }
        Err(error) => book.check(Err(format!("a read failed: {error}: {range:?}"))),
    }
    outcome
}

async fn compact(
    store: &impl Store,
    share: u64,
    physical: bool,
    book: &Recorder,
) -> Result<(), Error> {
    let (number, at) = book.with(|model| model.begin_compaction(share, physical));
    let outcome = store.compact(at, physical).await;
    book.check(book.with(|model| model.end_compaction(number, at, outcome.as_ref().map(|_| ()))));
    match outcome.clone() {
        Ok(_) | Err(Error::Compacted) => {}
        Err(error) if is_transient(&error) && book.is_of_cluster() => {}
        Err(error) => book.check(Err(format!("a compaction at {at} failed: {error}"))),
    }
    outcome
}

/// Whether a fault or a limit can cause it.
pub fn is_transient(error: &Error) -> bool {
    matches!(error.class(), Class::Retry | Class::Unknown)
}

/// The observer: watches all keys forever, starting after the last revision in the model.
pub async fn observe(core: SimCore, book: Recorder) {
    let start = book.with(|model| model.shown_through()) + 1;
    let stream = core.watches.open(0);
    let request = CreateRequest::new(KeyRange::From("\0".into()), start);
    match stream.create(&request).await {
        Ok(()) => {}
        // The node's stop is judged by itself, and another observer follows.
        Err(Error::Stopped) if book.is_of_cluster() => return,
        Err(error) => return book.check(Err(format!("the observer was refused: {error}"))),
    }
    loop {
        for response in stream.next().await {
            match response.kind {
                Kind::Events { batch, .. } => {
                    book.check(book.with(|model| model.show(batch.events())));
                    book.with(|model| model.shown_by(executor::current().now_ns()));
                    note_shown(&core, batch.events(), &book);
                }
                Kind::Created | Kind::Progress => {}
                other => {
                    let told = format!("the observer from {start} was told {other:?}");
                    return book.check(Err(told));
                }
            }
        }
    }
}

/// Watches a random range from a random revision for a while, then passes the events to the model.
pub async fn watch_some(core: SimCore, mut random: Random, book: Recorder) {
    let stream = core.watches.open(0);
    let mut watched = any_watch(&mut random, &book);
    let mut request = CreateRequest::new(watched.range.clone(), watched.start);
    request.prev_kv = watched.prev_kv;
    if let Err(error) = stream.create(&request).await {
        return book.check(Err(format!("a watcher was refused: {error}")));
    }
    for _ in 0..random.between(2, 12) {
        if random.one_in(2) {
            stream.progress();
        }
        let wait = Duration::from_millis(random.between(1, 80));
        let Ok(responses) = tasks::timeout(wait, stream.next()).await else {
            continue;
        };
        for response in responses {
            match response.kind {
                Kind::Events { batch, .. } => {
                    take_events(&mut watched, batch.events());
                    note_shown(&core, batch.events(), &book);
                }
                Kind::Progress => watched.through = watched.through.max(response.header_revision),
                Kind::Created => {}
                // Another client compacted past this watcher.
                Kind::Canceled { compact_revision } if compact_revision > 0 => {
                    return book.with(|model| model.watched(watched));
                }
                other => return book.check(Err(format!("a watcher was told {other:?}"))),
            }
        }
    }
    book.with(|model| model.watched(watched));
}

fn note_shown(core: &SimCore, events: &[Event], book: &Recorder) {
    if let Some(last) = events.last() {
        book.with(|model| model.member_showed(core.about().member, last.revision.main));
    }
}

pub fn take_events(watched: &mut Watched, events: &[Event]) {
    watched.events.extend(events.iter().cloned());
    if let Some(last) = events.last() {
        watched.through = watched.through.max(last.revision.main);
    }
}

/// A watch of a random range from a random revision, which has seen nothing yet.
pub fn any_watch(random: &mut Random, book: &Recorder) -> Watched {
    let (oldest, newest) = book.with(|model| (model.compaction().1.max(1), model.promise()));
    let start = random.between(oldest as u64, newest.max(oldest) as u64 + 2) as i64;
    let range = match random.below(4) {
        0 => KeyRange::From("\0".into()),
        1 => KeyRange::One(key(random.below(KEYS))),
        2 => directory(random.below(KEYS)),
        _ => KeyRange::Span(key(4), key(16)),
    };
    Watched {
        range,
        start,
        prev_kv: random.one_in(2),
        events: Vec::new(),
        through: start - 1,
    }
}
