//! An internal client through which locks and elections act on a caller's behalf, possibly after
//! the call has ended. Writes go to the current leader, while reads and watches are served locally,
//! so a leader change does not disturb a waiting caller.

use bytes::Bytes;
use engine::error::Error;
use futures::future::LocalBoxFuture;
use prost::Message;
use proto::etcdserverpb as pb;

use super::Api;
use super::long_caller::LongCaller;
use super::store::Store;
use crate::grpc::{Code, Credentials, Metadata, Method, Reply, Status};

/// The superuser when authentication is enabled.
const ROOT: &str = "root";

/// Issues requests with one caller's credentials. Can outlive the call.
#[derive(Clone)]
pub(super) struct Client {
    pub api: Api,
    meta: Metadata,
}

impl Api {
    pub(super) fn client(&self, meta: &Metadata) -> Client {
        self.client_of(self.lasting_credentials(meta))
    }

    fn client_of(&self, credentials: Credentials) -> Client {
        Client {
            api: self.clone(),
            meta: Metadata::of(credentials),
        }
    }
}

/// Keeps an error's message but sets its code to `Unknown`, as etcd does for errors from its
/// internal client.
pub(super) fn unknown(error: impl Into<Status>) -> Status {
    Status::new(Code::Unknown, error.into().message)
}

impl Client {
    /// Returns a client that acts as the node itself, with root permissions.
    pub fn node(&self) -> Self {
        self.api.client_of(Credentials::Certified(ROOT.into()))
    }

    /// Returns the local store, with this client's permissions.
    ///
    /// # Errors
    /// The credentials are no longer valid.
    pub async fn store(&self) -> Result<Store, Error> {
        self.api.store(&self.meta).await
    }

    /// Notes this client as the caller of a long call.
    pub fn long_caller(&self) -> LongCaller {
        LongCaller::begin(&self.api, &self.meta)
    }

    /// See [`LongCaller::store`].
    pub fn store_by(&self, caller: &LongCaller) -> Result<Store, Error> {
        caller.store(&self.api, &self.meta)
    }

    /// # Errors
    /// Any error of the Txn RPC.
    pub async fn txn(&self, request: &pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
        self.ask(Method::KvTxn, request).await
    }

    /// # Errors
    /// Any error of the DeleteRange RPC.
    pub async fn delete(&self, key: Bytes) -> Result<pb::DeleteRangeResponse, Status> {
        let request = pb::DeleteRangeRequest {
            key,
            ..pb::DeleteRangeRequest::default()
        };
        self.ask(Method::KvDeleteRange, &request).await
    }

    /// Grants a lease of `ttl_s` seconds and returns its ID.
    ///
    /// # Errors
    /// Any error of the LeaseGrant RPC.
    pub async fn grant(&self, ttl_s: i64) -> Result<i64, Status> {
        let request = pb::LeaseGrantRequest { ttl: ttl_s, id: 0 };
        let granted: pb::LeaseGrantResponse = self.ask(Method::LeaseGrant, &request).await?;
        Ok(granted.id)
    }

    async fn ask<R: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
    ) -> Result<R, Status> {
        let request = request.encode_to_vec().into();
        // Boxed because the future is recursive: `Api::route` also dispatches locks and elections.
        let answer: LocalBoxFuture<'_, Result<Reply, Status>> =
            Box::pin(self.api.route(method, request, &self.meta));
        let broken = |error| Error::Internal(format!("cannot decode a local response: {error}"));
        Ok(R::decode(answer.await?.message()).map_err(broken)?)
    }
}
