//! Lock: locks run by the server, for clients without a lock library.

use bytes::Bytes;
use proto::v3lockpb as pb;

use super::client::unknown;
use super::waiter::{Goal, Waiter};
use super::{Api, decode, queue};
use crate::grpc::{Metadata, Reply, Status};

impl Api {
    pub(super) async fn lock(&self, message: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let request: pb::LockRequest = decode(message)?;
        self.store(meta).await.map_err(unknown)?;
        let waiter = Waiter {
            client: self.client(meta),
            name: request.name,
            lease: request.lease,
            goal: Goal::Lock,
        };
        let won = waiter.win().await?;
        Ok(Reply::encode(&pb::LockResponse {
            header: self.pb_header(won.revision),
            key: won.place.key,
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
