//! The Lease service: grants, revocations and queries. Renewals are in `keep_alive`.

use bytes::Bytes;
use proto::etcdserverpb as pb;

use super::{Api, decode};
use crate::grpc::{Metadata, Reply, Status};

impl Api {
    pub(super) async fn lease_grant(
        &self,
        message: Bytes,
        meta: &Metadata,
    ) -> Result<Reply, Status> {
        let request: pb::LeaseGrantRequest = decode(message)?;
        let lease = self
            .store(meta)
            .await?
            .lease_grant(request.id, request.ttl, meta.origin())
            .await?;
        Ok(Reply::encode(&pb::LeaseGrantResponse {
            header: self.pb_header(lease.revision),
            id: lease.id,
            ttl: lease.ttl_s,
            error: String::new(),
        }))
    }

    pub(super) async fn lease_revoke(
        &self,
        message: Bytes,
        meta: &Metadata,
    ) -> Result<Reply, Status> {
        let request: pb::LeaseRevokeRequest = decode(message)?;
        let store = self.store(meta).await?;
        let revision = store.lease_revoke(request.id, meta.origin()).await?;
        Ok(Reply::encode(&pb::LeaseRevokeResponse {
            header: self.pb_header(revision),
        }))
    }

    pub(super) async fn lease_time_to_live(
        &self,
        message: Bytes,
        meta: &Metadata,
    ) -> Result<Reply, Status> {
        let request: pb::LeaseTimeToLiveRequest = decode(message)?;
        let store = self.store(meta).await?;
        let lease = store
            .lease_time_to_live(request.id, request.keys, meta.vouch())
            .await?;
        Ok(Reply::encode(&pb::LeaseTimeToLiveResponse {
            header: self.pb_header(lease.revision),
            id: request.id,
            ttl: lease.ttl_s,
            granted_ttl: lease.granted_s,
            keys: lease.keys,
        }))
    }

    pub(super) async fn leases(&self, message: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let pb::LeaseLeasesRequest {} = decode(message)?;
        let (revision, ids) = self.store(meta).await?.leases().await?;
        let leases = ids.into_iter().map(|id| pb::LeaseStatus { id });
        Ok(Reply::encode(&pb::LeaseLeasesResponse {
            header: self.pb_header(revision),
            leases: leases.collect(),
        }))
    }
}
