//! Single requests to a chosen member, beside the clients' workloads. The model checks them too.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use engine::error::Error;
use engine::keys::KeyRange;
use engine::request::route::shard_of;
use engine::request::{PutRequest, RangeRequest};

use super::Cluster;
use crate::sim::client;
use crate::sim::member::Member;
use crate::sim::network::OUTSIDE;
use crate::sim::session::Session;
use crate::sim::tasks::spawn_in;
use crate::sim::workload::Request;

/// The deadline in election timeouts. A member gives a call up long before.
const DEADLINE_TIMEOUTS: u32 = 120;

/// The revision of a change that has one.
type Outcome = Result<Option<i64>, Error>;

/// Becomes true when its request has succeeded.
pub(super) type Success = Rc<Cell<bool>>;

impl Cluster {
    pub(super) fn shards(&self) -> u16 {
        self.shape.shards.unwrap_or(1)
    }

    /// A put of `bytes` to a key of `shard`.
    pub(super) fn put_to(&self, shard: u16, bytes: usize) -> Request {
        let mut value = format!("{}.", self.executor.steps()).into_bytes();
        value.resize(bytes.max(value.len()), 1);
        Request::Put(PutRequest {
            key: key_in(shard, self.shards()).into(),
            value: value.into(),
            ..PutRequest::default()
        })
    }

    /// Connects to core `at` of `member`, if it serves and has that core.
    pub(super) fn connect(&self, member: &Member, at: usize) -> Option<Session> {
        Session::of_operator(
            &self.net,
            member,
            at,
            DEADLINE_TIMEOUTS * self.election_timeout(),
        )
    }

    /// Sends a request to a random core of `member`.
    pub(super) fn send(&self, member: &Member, request: Request) -> Success {
        self.send_to(member, self.any_core(member), request, &self.book)
    }

    pub(super) fn send_to(
        &self,
        member: &Member,
        at: usize,
        request: Request,
        book: &client::Recorder,
    ) -> Success {
        let Some(session) = self.connect(member, at) else {
            return Success::default();
        };
        let book = book.clone();
        self.track(async move { client::attempt(&session, request, &book).await.is_ok() })
    }

    /// Sends a request to a random core of `member`, and waits up to `deadline` for its outcome.
    pub(super) fn outcome_of(
        &self,
        member: &Member,
        request: Request,
        deadline: Duration,
    ) -> Result<Outcome, String> {
        let Some(mut session) = self.connect(member, self.any_core(member)) else {
            return Ok(Err(Error::Stopped));
        };
        session.deadline = deadline;
        let book = self.book.clone();
        let sent = async move { client::attempt(&session, request, &book).await };
        self.drive("a request", spawn_in(OUTSIDE, sent))
    }

    /// Sends a read of one key to core `at` of `member`, if it has that core.
    pub(super) fn send_get(&self, member: &Member, at: usize, serializable: bool) -> Success {
        let key = key_in(at as u16 % self.shards(), self.shards());
        let mut range = RangeRequest::all(KeyRange::One(key.into()));
        range.serializable = serializable;
        self.send_to(member, at, Request::Range(range), &self.book)
    }

    /// Waits until all these requests have ended, one way or another.
    pub(super) fn await_requests(&self) -> Result<(), String> {
        let mut requests = self.requests.take().into_iter();
        requests.try_for_each(|request| self.drive("a request", request))
    }

    pub(super) fn track(&self, succeeds: impl Future<Output = bool> + 'static) -> Success {
        let success = Success::default();
        let noted = success.clone();
        let ended = spawn_in(OUTSIDE, async move { noted.set(succeeds.await) });
        self.requests.borrow_mut().push(ended);
        success
    }
}

/// The first of the workloads' keys that belongs to `shard`.
pub(super) fn key_in(shard: u16, shards: u16) -> String {
    first_in(shard, shards, (0..).map(|number| format!("k{number:02}")))
}

/// The first of endless `keys` that belongs to `shard`.
pub(super) fn first_in(shard: u16, shards: u16, mut keys: impl Iterator<Item = String>) -> String {
    let key = keys.find(|key| shard_of(key.as_bytes(), shards).0 == shard);
    key.expect("the keys do not end")
}
