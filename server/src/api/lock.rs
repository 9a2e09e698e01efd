//! Lock: locks run by the server, for clients without a lock library.

use std::rc::Rc;

use bytes::Bytes;
use engine::env::Env;
use engine::keys::KeyRange;
use engine::request::RangeRequest;
use proto::v3lockpb as pb;

use super::client::{Client, unknown};
use super::queue::{self, Entered};
use super::queue_watch::{QueueWatches, Turn};
use super::{Api, decode};
use crate::grpc::{Code, Metadata, Reply, Status};

impl<E: Env> Api<E> {
    pub(super) async fn lock(&self, message: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let request: pb::LockRequest = decode(message)?;
        self.store(meta).await.map_err(unknown)?;
        let client = self.client(meta);
        let enter = enter(client.clone(), self.queues.clone(), request);
        let (key, revision) = queue::stand(&self.core, client, enter).await?;
        Ok(Reply::encode(&pb::LockResponse {
            header: self.pb_header(revision),
            key,
        }))
    }

    /// A plain delete, as in etcd. It succeeds even if the key is missing or is not a lock.
    pub(super) async fn unlock(&self, message: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let request: pb::UnlockRequest = decode(message)?;
        self.store(meta).await.map_err(unknown)?;
        let reply = self.client(meta).delete(request.key).await;
        let revision = queue::revision(reply.map_err(unknown)?.header);
        Ok(Reply::encode(&pb::UnlockResponse {
            header: self.pb_header(revision),
        }))
    }
}

/// Joins the lock's queue, or reuses the lease's existing key.
async fn enter<E: Env>(
    client: Client<E>,
    queues: Rc<QueueWatches<E>>,
    request: pb::LockRequest,
) -> Result<Entered<impl Future<Output = Result<(Bytes, i64), Status>>>, Status> {
    let taken = queue::take(&client, &request.name, request.lease, Bytes::new()).await?;
    let (place, is_new) = (taken.place.clone(), taken.former.is_none());
    let wait = async move {
        let mine = taken.place;
        let turn = queues.turn(&request.name, &mine, taken.revision).await;
        if turn.map_err(unknown)? == Turn::AtOnce {
            return Ok((mine.key, taken.revision));
        }
        let own = RangeRequest::all(KeyRange::One(mine.key.clone()));
        let store = client.store().await.map_err(unknown)?;
        let found = store.range(&own).await.map_err(unknown)?;
        match found.len {
            0 => Err(Status::new(Code::Unknown, "mutex: session is expired")),
            _ => Ok((mine.key, found.revision)),
        }
    };
    Ok(Entered {
        place,
        is_new,
        wait,
    })
}
