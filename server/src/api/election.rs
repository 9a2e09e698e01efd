//! Election: elections run by the server, for clients without an election library.

use std::convert::Infallible;
use std::rc::Rc;

use bytes::Bytes;
use engine::env::Env;
use engine::event::KeyValue;
use engine::keys::KeyRange;
use proto::etcdserverpb as pb_kv;
use proto::mvccpb;
use proto::v3electionpb as pb;

use super::client::{Client, unknown};
use super::queue::{self, Changes, Entered, QueueKey};
use super::queue_watch::QueueWatches;
use super::store::Store;
use super::{Api, decode};
use crate::grpc::{Code, Inbound, Metadata, Outbound, Reply, Status};

impl<E: Env> Api<E> {
    pub(super) async fn campaign(&self, message: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let request: pb::CampaignRequest = decode(message)?;
        let name = request.name.clone();
        self.store(meta).await.map_err(unknown)?;
        let client = self.client(meta);
        let enter = enter(client.clone(), self.queues.clone(), request);
        let (place, revision) = queue::stand(&self.core, client, enter).await?;
        Ok(Reply::encode(&pb::CampaignResponse {
            header: self.pb_header(revision),
            leader: Some(pb::LeaderKey {
                name,
                key: place.key,
                rev: place.created,
                lease: place.lease,
            }),
        }))
    }

    pub(super) async fn proclaim(&self, message: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let request: pb::ProclaimRequest = decode(message)?;
        let mut place = place(request.leader)?;
        self.store(meta).await.map_err(unknown)?;
        let client = self.client(meta);
        let lease = queue::lease(&client, place.lease).await;
        place.lease = lease.map_err(unknown)?;
        let revision = proclaim(&client, &place, request.value).await?;
        Ok(Reply::encode(&pb::ProclaimResponse {
            header: self.pb_header(revision),
        }))
    }

    pub(super) async fn leader(&self, message: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let request: pb::LeaderRequest = decode(message)?;
        let store = self.store(meta).await.map_err(unknown)?;
        let (revision, leader) = first(&store, &request.name, meta.is_confirmed.get()).await?;
        match leader {
            Some(leader) => Ok(self.leads(revision, leader)),
            None => Err(Status::new(Code::Unknown, "election: no leader")),
        }
    }

    /// Succeeds even if the leader key no longer exists, as in etcd.
    pub(super) async fn resign(&self, message: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let request: pb::ResignRequest = decode(message)?;
        let place = place(request.leader)?;
        self.store(meta).await.map_err(unknown)?;
        let left = queue::leave(&self.client(meta), &place).await;
        let revision = left.map_err(unknown)?;
        Ok(Reply::encode(&pb::ResignResponse {
            header: self.pb_header(revision),
        }))
    }

    /// Streams the election's leaders and their proclaimed values until the client cancels. As in
    /// etcd, failures such as a missing permission or no cluster leader end the stream without an
    /// error.
    pub(super) async fn observe(
        &self,
        mut inbound: Inbound,
        outbound: Outbound,
        meta: &Metadata,
    ) -> Result<(), Status> {
        let request: pb::LeaderRequest = decode(inbound.only().await?)?;
        let _ended = self.stream_leaders(&request.name, &outbound, meta).await;
        Ok(())
    }

    async fn stream_leaders(
        &self,
        name: &[u8],
        outbound: &Outbound,
        meta: &Metadata,
    ) -> Result<Infallible, Status> {
        let owner = outbound.connection();
        let store = self.store(meta).await.map_err(unknown)?;
        loop {
            let (revision, leader) = elected(&store, owner, name).await?;
            let range = KeyRange::One(leader.key.clone());
            outbound.send(self.leads(revision, leader)).await?;
            let opened = Changes::open(&self.core, owner, range, revision + 1).await;
            let mut changes = opened.map_err(unknown)?;
            'led: while let Some((revision, events)) = changes.next().await.map_err(unknown)? {
                for event in events {
                    if event.delete {
                        break 'led;
                    }
                    let leader = pair(event.kv);
                    outbound.send(self.leads(revision, leader)).await?;
                }
            }
        }
    }

    fn leads(&self, revision: i64, leader: mvccpb::KeyValue) -> Reply {
        Reply::encode(&pb::LeaderResponse {
            header: self.pb_header(revision),
            kv: Some(leader),
        })
    }
}

fn place(leader: Option<pb::LeaderKey>) -> Result<QueueKey, Status> {
    let missing = || Status::new(Code::Unknown, "\"leader\" field must be provided");
    let leader = leader.ok_or_else(missing)?;
    Ok(QueueKey {
        key: leader.key,
        created: leader.rev,
        lease: leader.lease,
    })
}

/// Returns the election's leader and a revision at which it led, waiting for one if necessary.
async fn elected<E: Env>(
    store: &Store<E>,
    owner: u64,
    name: &[u8],
) -> Result<(i64, mvccpb::KeyValue), Status> {
    loop {
        let (revision, leader) = first(store, name, false).await?;
        if let Some(leader) = leader {
            return Ok((revision, leader));
        }
        let opened = Changes::open(store.core(), owner, queue::all(name), revision + 1).await;
        let mut changes = opened.map_err(unknown)?;
        while let Some((_, events)) = changes.next().await.map_err(unknown)? {
            if let Some(event) = events.into_iter().find(|event| !event.delete) {
                return Ok((event.kv.mod_revision, pair(event.kv)));
            }
        }
    }
}

/// The store's revision and the oldest candidate.
async fn first<E: Env>(
    store: &Store<E>,
    name: &[u8],
    is_confirmed: bool,
) -> Result<(i64, Option<mvccpb::KeyValue>), Status> {
    let mut request = queue::first(name);
    request.serializable = is_confirmed;
    let reply = store.range(&request).await.map_err(unknown)?;
    let pairs = queue::pairs(&reply).map_err(unknown)?;
    Ok((reply.revision, pairs.into_iter().next()))
}

/// Updates a candidate's value if its key is still in the queue. Returns the revision.
async fn proclaim<E: Env>(
    client: &Client<E>,
    place: &QueueKey,
    value: Bytes,
) -> Result<i64, Status> {
    let txn = pb_kv::TxnRequest {
        compare: vec![queue::created_at(place.key.clone(), place.created)],
        success: vec![queue::put(place.key.clone(), value, place.lease)],
        failure: Vec::new(),
    };
    let reply = client.txn(&txn).await.map_err(unknown)?;
    match reply.succeeded {
        true => Ok(queue::revision(reply.header)),
        false => Err(Status::new(Code::Unknown, "election: not leader")),
    }
}

/// Registers the lease as a candidate, or reuses its existing key.
async fn enter<E: Env>(
    client: Client<E>,
    queues: Rc<QueueWatches<E>>,
    request: pb::CampaignRequest,
) -> Result<Entered<impl Future<Output = Result<(QueueKey, i64), Status>>>, Status> {
    let (lease, value) = (request.lease, request.value.clone());
    let taken = queue::take(&client, &request.name, lease, value).await?;
    let (place, is_new) = (taken.place.clone(), taken.former.is_none());
    let wait = async move {
        let mine = taken.place;
        if taken.former.is_some_and(|value| value != request.value) {
            proclaim(&client, &mine, request.value).await?;
        }
        let turn = queues.turn(&request.name, &mine, taken.revision).await;
        turn.map_err(unknown)?;
        Ok((mine, taken.revision))
    };
    Ok(Entered {
        place,
        is_new,
        wait,
    })
}

fn pair(kv: KeyValue) -> mvccpb::KeyValue {
    mvccpb::KeyValue {
        key: kv.key,
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        value: kv.value,
        lease: kv.lease,
    }
}
