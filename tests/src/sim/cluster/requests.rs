//! Single requests to a chosen member, beside the clients' workloads. The model checks them too.

use std::cell::Cell;
use std::rc::Rc;

use engine::keys::KeyRange;
use engine::request::route::shard_of;
use engine::request::{PutRequest, RangeRequest};

use super::{Cluster, through};
use crate::sim::client;
use crate::sim::network::{Member, OUTSIDE};
use crate::sim::tasks::{spawn_in, spawn_on};
use crate::sim::workload::Request;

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

    /// Sends a change to a random core of `member`, which passes it to the leader.
    pub(super) fn send(&self, member: &Member, request: Request) -> Success {
        let Some(cores) = self.net.serving(member.id) else {
            return Success::default();
        };
        let at = self.fate.borrow_mut().index(cores.len());
        let node = (member.life.get(), cores);
        let sent = through::send_via(&self.net, node, at, request, &self.book);
        self.track(async move { matches!(sent.await, Ok(Ok(_))) })
    }

    /// Sends a read of one key to core `at` of `member`, if it has that core.
    pub(super) fn send_get(&self, member: &Member, at: usize, serializable: bool) -> Success {
        let cores = self.net.serving(member.id);
        let Some(core) = cores.and_then(|cores| cores.get(at).cloned()) else {
            return Success::default();
        };
        let key = key_in(at as u16 % self.shards(), self.shards());
        let mut range = RangeRequest::all(KeyRange::One(key.into()));
        range.serializable = serializable;
        let book = self.book.clone();
        let read = async move { client::get(&core, range, &book).await };
        let sent = spawn_on(member.life.get(), at, read);
        self.track(async move { matches!(sent.await, Ok(Some(_))) })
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
