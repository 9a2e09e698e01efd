//! Election: elections run by the server, for clients without an election library.

use std::convert::Infallible;
use std::rc::Rc;

use bytes::Bytes;
use engine::error::Error;
use engine::event::KeyValue;
use engine::keys::KeyRange;
use proto::mvccpb;
use proto::v3electionpb as pb;

use super::client::unknown;
use super::long_caller::LongCaller;
use super::queue::{self, Changes, QueueKey};
use super::store::Store;
use super::waiter::{Goal, Waiter, Won};
use super::{Api, decode};
use crate::Core;
use crate::grpc::{Code, Inbound, Metadata, Outbound, Reply, Status};

impl Api {
    pub(super) async fn campaign(&self, message: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let request: pb::CampaignRequest = decode(message)?;
        let name = request.name.clone();
        self.store(meta).await.map_err(unknown)?;
        let waiter = Waiter {
            client: self.client(meta),
            name: request.name,
            lease: request.lease,
            goal: Goal::Leadership(request.value),
        };
        let Won { place, revision } = waiter.win().await?;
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
        let update = queue::update(&place, request.value);
        let reply = client.txn(&update).await.map_err(unknown)?;
        if !reply.succeeded {
            return Err(Status::new(Code::Unknown, "election: not leader"));
        }
        let revision = queue::revision(reply.header);
        Ok(Reply::encode(&pb::ProclaimResponse {
            header: self.pb_header(revision),
        }))
    }

    pub(super) async fn leader(&self, message: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let request: pb::LeaderRequest = decode(message)?;
        let store = self.store(meta).await.map_err(unknown)?;
        let (revision, leader) = first(&store, &request.name).await?;
        self.recheck_token(&store, meta).map_err(unknown)?;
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
        let left = self.client(meta).txn(&queue::removal(&place)).await;
        let revision = queue::revision(left.map_err(unknown)?.header);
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
        self.store(meta).await.map_err(unknown)?;
        let (caller, queue) = (LongCaller::begin(self, meta), queue::all(name));
        let store = || caller.store(self, meta);
        let send = async |revision, leader| {
            store()?.check_read_locally(&queue)?;
            Ok::<_, Status>(outbound.send(self.leads(revision, leader)).await?)
        };
        loop {
            let (revision, leader) = elected(&self.core, store, owner, name).await?;
            let range = KeyRange::One(leader.key.clone());
            send(revision, leader).await?;
            let opened = Changes::open(&self.core, owner, range, revision + 1).await;
            let mut changes = opened.map_err(unknown)?;
            'led: while let Some((revision, events)) = changes.next().await.map_err(unknown)? {
                for event in events {
                    if event.delete {
                        break 'led;
                    }
                    send(revision, pair(event.kv)).await?;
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
async fn elected(
    core: &Rc<Core>,
    store: impl Fn() -> Result<Store, Error>,
    owner: u64,
    name: &[u8],
) -> Result<(i64, mvccpb::KeyValue), Status> {
    loop {
        let (revision, leader) = first(&store()?, name).await?;
        if let Some(leader) = leader {
            return Ok((revision, leader));
        }
        let opened = Changes::open(core, owner, queue::all(name), revision + 1).await;
        let mut changes = opened.map_err(unknown)?;
        while let Some((_, events)) = changes.next().await.map_err(unknown)? {
            if let Some(event) = events.into_iter().find(|event| !event.delete) {
                return Ok((event.kv.mod_revision, pair(event.kv)));
            }
        }
    }
}

/// The store's revision and the oldest candidate.
async fn first(store: &Store, name: &[u8]) -> Result<(i64, Option<mvccpb::KeyValue>), Status> {
    let reply = store.range(&queue::first(name)).await.map_err(unknown)?;
    let pairs = queue::pairs(&reply).map_err(unknown)?;
    Ok((reply.revision, pairs.into_iter().next()))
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
