//! The standard gRPC Health service. As in etcd, it knows only the empty service name, which
//! reports SERVING for as long as the node runs.

use std::future::pending;

use bytes::Bytes;
use proto::grpc::health::v1::health_check_response::ServingStatus;
use proto::grpc::health::v1::{HealthCheckRequest, HealthCheckResponse, HealthListResponse};

use super::decode;
use crate::grpc::{Code, Inbound, Outbound, Reply, Status};

pub(super) fn check(message: Bytes) -> Result<Reply, Status> {
    let request: HealthCheckRequest = decode(message)?;
    match request.service.is_empty() {
        true => Ok(reply(ServingStatus::Serving)),
        false => Err(Status::new(Code::NotFound, "unknown service")),
    }
}

/// All services with their states.
pub(super) fn list() -> Reply {
    let status = ServingStatus::Serving.into();
    let statuses = [(String::new(), HealthCheckResponse { status })];
    Reply::encode(&HealthListResponse {
        statuses: statuses.into(),
    })
}

/// Sends the state, which never changes, and keeps the stream open, also for an unknown service.
pub(super) async fn watch(mut inbound: Inbound, outbound: Outbound) -> Result<(), Status> {
    let request: HealthCheckRequest = decode(inbound.only().await?)?;
    let status = match request.service.is_empty() {
        true => ServingStatus::Serving,
        false => ServingStatus::ServiceUnknown,
    };
    outbound.send(reply(status)).await?;
    pending().await
}

fn reply(status: ServingStatus) -> Reply {
    let status = status.into();
    Reply::encode(&HealthCheckResponse { status })
}
