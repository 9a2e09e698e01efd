//! One Lock or Campaign call: it joins a queue, waits for its turn, and withdraws if it fails or is
//! cancelled.
//!
//! A call and its retries share one key. They may run on different members and in any order, so a
//! withdrawal can arrive after a retry has won. Two rules keep it from deleting a winner's key:
//!
//! 1. At the front of the queue, a key is withdrawn only by the call that created it, and only if
//!    nobody has written it since.
//! 2. Any other call writes the key before it wins, unless rule 1 already protects it. If the key
//!    is gone, that call joins again.

use std::pin::pin;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::{Acquire, Release};

use bytes::Bytes;
use engine::env::activity::Activity;
use engine::env::task::{boxed, spawn_as};
use engine::error::Error;
use engine::keys::KeyRange;
use engine::request::RangeRequest;
use engine::request::connection::ConnectionId;
use futures::channel::oneshot;
use futures::future::{Either, select};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;

use super::client::{Client, unknown};
use super::long_caller::LongCaller;
use super::queue::{self, QueueKey};
use super::queue_watch::Turn;
use crate::grpc::{Code, Status};

/// Maximum attempts to delete a queue key across leader changes.
const WITHDRAW_TRIES: usize = 3;

const RECENT_WINNERS: usize = 4096;

/// The create revisions of keys with which a call has won on this member. No call withdraws those,
/// so a holder that asks again takes no revision, as in etcd. Forgetting one only costs that write.
pub struct RecentWinners(Box<[AtomicI64]>);

impl Default for RecentWinners {
    fn default() -> Self {
        Self((0..RECENT_WINNERS).map(|_| AtomicI64::new(0)).collect())
    }
}

impl RecentWinners {
    fn insert(&self, place: &QueueKey) {
        self.slot(place).store(place.created, Release);
    }

    fn contains(&self, place: &QueueKey) -> bool {
        self.slot(place).load(Acquire) == place.created
    }

    fn slot(&self, place: &QueueKey) -> &AtomicI64 {
        &self.0[place.created as usize % RECENT_WINNERS]
    }
}

#[derive(PartialEq, Eq)]
pub(super) enum Goal {
    Lock,
    /// With the candidate's value.
    Leadership(Bytes),
}

pub(super) struct Waiter {
    pub client: Client,
    pub name: Bytes,
    /// With 0, the waiter gets a new one.
    pub lease: i64,
    pub goal: Goal,
}

/// A key at the front of its queue, and the revision for the response.
pub(super) struct Won {
    pub place: QueueKey,
    pub revision: i64,
}

struct Joined {
    place: QueueKey,
    /// The key's value, if another call had created it.
    found: Option<Bytes>,
    revision: i64,
    caller: LongCaller,
}

impl Waiter {
    /// Waits in a separate task, which outlives a cancelled call to withdraw its key.
    pub async fn win(self) -> Result<Won, Status> {
        let (caller, answer) = oneshot::channel();
        let connection = ConnectionId::current();
        spawn_as(Activity::Request, self.run(connection, caller));
        answer.await.unwrap_or_else(|_| Err(Error::Stopped.into()))
    }

    async fn run(
        self,
        connection: Option<ConnectionId>,
        mut caller: oneshot::Sender<Result<Won, Status>>,
    ) {
        loop {
            let join = boxed(|| self.join());
            let joined = match connection {
                Some(connection) => connection.scope(join).await,
                None => join.await,
            };
            let joined = match joined {
                Ok(joined) => joined,
                Err(status) => return drop(caller.send(Err(unknown(status)))),
            };
            if caller.is_canceled() && joined.found.is_some() {
                // Its own retry may have overtaken it, and be waiting with this key.
                return;
            }
            let turn =
                match select(caller.cancellation(), pin!(self.wait_while_behind(&joined))).await {
                    Either::Left(_) => Err(Status::new(Code::Canceled, "context canceled")),
                    Either::Right((turn, _)) => turn,
                };
            match turn {
                Ok(None) => {}
                Ok(Some(revision)) => {
                    let place = joined.place;
                    if let Some(winners) = &self.client.api.winners {
                        winners.insert(&place);
                    }
                    return drop(caller.send(Ok(Won { place, revision })));
                }
                Err(status) => {
                    Box::pin(self.withdraw(&joined)).await;
                    return drop(caller.send(Err(unknown(status))));
                }
            }
        }
    }

    /// Creates the lease's key, or finds it. Matches etcd's client library, except that it does not
    /// read the queue, which would take time linear in its length.
    async fn join(&self) -> Result<Joined, Status> {
        let lease = queue::lease(&self.client, self.lease).await?;
        // etcd's library reads the queue as the caller, so require the same permission.
        let store = self.client.store().await?;
        store.check_watch(&queue::all(&self.name)).await?;
        let caller = self.client.long_caller();
        let key = queue::key(&self.name, lease);
        let value = match &self.goal {
            Goal::Lock => Bytes::new(),
            Goal::Leadership(value) => value.clone(),
        };
        let get = pb::RangeRequest {
            key: key.clone(),
            ..pb::RangeRequest::default()
        };
        let txn = pb::TxnRequest {
            compare: vec![queue::created_at(key.clone(), 0)],
            success: vec![queue::put(key.clone(), value, lease)],
            failure: vec![queue::op(Request::RequestRange(get))],
        };
        let mut reply = self.client.txn(&txn).await?;
        let revision = queue::revision(reply.header);
        let found = match reply.responses.pop().and_then(|it| it.response) {
            Some(Response::ResponseRange(mut range)) => range.kvs.pop(),
            _ => None,
        };
        let created = found.as_ref().map_or(revision, |kv| kv.create_revision);
        Ok(Joined {
            place: QueueKey {
                key,
                created,
                lease,
            },
            found: found.map(|kv| kv.value),
            revision,
            caller,
        })
    }

    /// As [`Waiter::wait`], but keeps the key in its place while this member is unfit. The
    /// call then also waits at the leader, with the same key.
    async fn wait_while_behind(&self, joined: &Joined) -> Result<Option<i64>, Status> {
        loop {
            match self.wait(joined).await {
                Err(status)
                    if matches!(
                        status.error(),
                        Some(Error::Behind(_) | Error::OwnDataCorrupt)
                    ) =>
                {
                    self.client
                        .api
                        .core
                        .context()
                        .fitness
                        .wait_for_change(false)
                        .await;
                }
                turn => return turn,
            }
        }
    }

    /// Waits for the key's turn. Returns the revision for the response, or `None` to join again.
    async fn wait(&self, joined: &Joined) -> Result<Option<i64>, Status> {
        let place = &joined.place;
        if let (Goal::Leadership(value), Some(found)) = (&self.goal, &joined.found)
            && value != found
            && self.write(place, value.clone()).await?.is_none()
        {
            return Ok(None);
        }
        let queues = &self.client.api.queues;
        let turn = queues.turn(&self.name, place, joined.revision).await?;
        if joined.found.is_none() && turn == Turn::AtOnce {
            return Ok(Some(joined.revision));
        }
        let revision = boxed(|| self.secure(joined)).await?;
        Ok(match self.goal {
            Goal::Lock => revision,
            Goal::Leadership(_) => revision.and(Some(joined.revision)),
        })
    }

    /// Checks that a key whose turn has come still exists, and applies rule 2.
    async fn secure(&self, joined: &Joined) -> Result<Option<i64>, Status> {
        let place = &joined.place;
        let is_creator = joined.found.is_none();
        let get = RangeRequest::all(KeyRange::One(place.key.clone()));
        let store = || self.client.store_by(&joined.caller);
        let reply = store()?.range(&get).await?;
        // The read may have caught up with a change of the accounts.
        store()?.check_read_locally(&queue::all(&self.name))?;
        let kv = match queue::pairs(&reply)?.pop() {
            Some(kv) if kv.create_revision == place.created => kv,
            None if is_creator => {
                let text = match self.goal {
                    Goal::Lock => "mutex: session is expired",
                    Goal::Leadership(_) => "election: session is expired",
                };
                return Err(Status::new(Code::Unknown, text));
            }
            _ => return Ok(None),
        };
        let winners = self.client.api.winners.as_ref();
        if is_creator || kv.version > 1 || winners.is_some_and(|it| it.contains(place)) {
            return Ok(Some(reply.revision));
        }
        self.write(place, kv.value).await
    }

    /// Returns the write's revision, or `None` if the key is gone.
    async fn write(&self, place: &QueueKey, value: Bytes) -> Result<Option<i64>, Status> {
        let reply = self.client.txn(&queue::update(place, value)).await?;
        Ok(reply.succeeded.then(|| queue::revision(reply.header)))
    }

    /// Deletes the key as far as rule 1 allows. One that stays expires with its lease.
    async fn withdraw(&self, joined: &Joined) {
        if joined.found.is_none()
            && self.clean_up(&removal_if_unwritten(&joined.place)).await != Some(false)
        {
            return;
        }
        self.clean_up(&removal_if_behind(&self.name, &joined.place))
            .await;
    }

    /// Runs `txn` as root, because the caller's permissions may have changed. Returns whether its
    /// compares held, if it ran.
    async fn clean_up(&self, txn: &pb::TxnRequest) -> Option<bool> {
        let node = self.client.node();
        for _ in 0..WITHDRAW_TRIES {
            match node.txn(txn).await {
                // The leader failed and the outcome is unknown.
                Err(it) if matches!(it.code, Code::Unavailable | Code::DeadlineExceeded) => {}
                reply => return reply.ok().map(|reply| reply.succeeded),
            }
        }
        None
    }
}

/// Deletes a key unless it has been written since its creation.
fn removal_if_unwritten(place: &QueueKey) -> pb::TxnRequest {
    let is_unwritten = pb::Compare {
        key: place.key.clone(),
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(place.created)),
        ..pb::Compare::default()
    };
    pb::TxnRequest {
        compare: vec![is_unwritten],
        ..queue::removal(place)
    }
}

/// Deletes a key if the queue `name` has an older one, so that no call can have won with it.
fn removal_if_behind(name: &[u8], place: &QueueKey) -> pb::TxnRequest {
    let (key, range_end) = queue::bounds(name);
    let none_is_older = pb::Compare {
        range_end,
        result: CompareResult::Greater.into(),
        ..queue::created_at(key, place.created - 1)
    };
    pb::TxnRequest {
        compare: vec![none_is_older],
        success: Vec::new(),
        failure: vec![queue::op(Request::RequestTxn(queue::removal(place)))],
    }
}
