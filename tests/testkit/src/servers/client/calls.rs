//! The etcd services as typed calls on [`Client`].

use pb::request_op::Request;

use super::{Client, Receiver, Sender, Status};

/// The messages of the etcd API, in one place.
pub mod pb {
    pub use proto::etcdserverpb::*;
    pub use proto::mvccpb::{Event, KeyValue};
}

macro_rules! unary {
    ($($(#[$doc:meta])* $name:ident($request:ident) -> $answer:ident, $path:literal;)*) => {
        impl Client {$(
            $(#[$doc])*
            pub async fn $name(&self, request: &pb::$request) -> Result<pb::$answer, Status> {
                self.unary(concat!("/etcdserverpb.", $path), request).await
            }
        )*}
    };
}

unary! {
    range(RangeRequest) -> RangeResponse, "KV/Range";
    put(PutRequest) -> PutResponse, "KV/Put";
    delete_range(DeleteRangeRequest) -> DeleteRangeResponse, "KV/DeleteRange";
    txn(TxnRequest) -> TxnResponse, "KV/Txn";
    compact(CompactionRequest) -> CompactionResponse, "KV/Compact";
    lease_grant(LeaseGrantRequest) -> LeaseGrantResponse, "Lease/LeaseGrant";
    lease_revoke(LeaseRevokeRequest) -> LeaseRevokeResponse, "Lease/LeaseRevoke";
    lease_time_to_live(LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse,
        "Lease/LeaseTimeToLive";
    lease_leases(LeaseLeasesRequest) -> LeaseLeasesResponse, "Lease/LeaseLeases";
    member_list(MemberListRequest) -> MemberListResponse, "Cluster/MemberList";
    member_remove(MemberRemoveRequest) -> MemberRemoveResponse, "Cluster/MemberRemove";
    status(StatusRequest) -> StatusResponse, "Maintenance/Status";
    alarm(AlarmRequest) -> AlarmResponse, "Maintenance/Alarm";
    hash_kv(HashKvRequest) -> HashKvResponse, "Maintenance/HashKV";
    defragment(DefragmentRequest) -> DefragmentResponse, "Maintenance/Defragment";
}

impl Client {
    /// Opens a watch stream.
    pub async fn watch(
        &self,
    ) -> Result<(Sender<pb::WatchRequest>, Receiver<pb::WatchResponse>), Status> {
        self.bidi("/etcdserverpb.Watch/Watch").await
    }

    /// Opens a lease keep-alive stream.
    pub async fn keep_alive(
        &self,
    ) -> Result<
        (
            Sender<pb::LeaseKeepAliveRequest>,
            Receiver<pb::LeaseKeepAliveResponse>,
        ),
        Status,
    > {
        self.bidi("/etcdserverpb.Lease/LeaseKeepAlive").await
    }

    /// Puts a key with default options.
    pub async fn put_pair(
        &self,
        key: impl Into<Vec<u8>>,
        value: impl Into<Vec<u8>>,
    ) -> Result<pb::PutResponse, Status> {
        self.put(&pair(key, value)).await
    }

    /// Compacts at `revision`; if `physical`, the answer waits until the space is free.
    pub async fn compact_at(
        &self,
        revision: i64,
        physical: bool,
    ) -> Result<pb::CompactionResponse, Status> {
        let request = pb::CompactionRequest { revision, physical };
        self.compact(&request).await
    }

    /// All keys from `key` up to `end`, linearizable.
    pub async fn get(
        &self,
        key: impl Into<Vec<u8>>,
        end: impl Into<Vec<u8>>,
    ) -> Result<pb::RangeResponse, Status> {
        let (key, range_end) = (key.into().into(), end.into().into());
        self.range(&pb::RangeRequest {
            key,
            range_end,
            ..Default::default()
        })
        .await
    }
}

pub fn pair(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> pb::PutRequest {
    let (key, value) = (key.into().into(), value.into().into());
    pb::PutRequest {
        key,
        value,
        ..Default::default()
    }
}

/// A transaction without conditions.
pub fn txn(success: Vec<pb::RequestOp>) -> pb::TxnRequest {
    pb::TxnRequest {
        success,
        ..Default::default()
    }
}

fn op(request: Request) -> pb::RequestOp {
    let request = Some(request);
    pb::RequestOp { request }
}

pub fn put_op(put: pb::PutRequest) -> pb::RequestOp {
    op(Request::RequestPut(put))
}

pub fn range_op(range: pb::RangeRequest) -> pb::RequestOp {
    op(Request::RequestRange(range))
}

pub fn delete_op(delete: pb::DeleteRangeRequest) -> pb::RequestOp {
    op(Request::RequestDeleteRange(delete))
}

pub fn txn_op(txn: pb::TxnRequest) -> pb::RequestOp {
    op(Request::RequestTxn(txn))
}

pub fn create(create: pb::WatchCreateRequest) -> pb::WatchRequest {
    pb::WatchRequest {
        request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)),
    }
}

pub fn progress() -> pb::WatchRequest {
    let request = pb::WatchProgressRequest::default();
    pb::WatchRequest {
        request_union: Some(pb::watch_request::RequestUnion::ProgressRequest(request)),
    }
}

pub fn cancel(watch_id: i64) -> pb::WatchRequest {
    let request = pb::WatchCancelRequest { watch_id };
    pb::WatchRequest {
        request_union: Some(pb::watch_request::RequestUnion::CancelRequest(request)),
    }
}
