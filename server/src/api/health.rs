//! The standard gRPC Health service. As in etcd, it knows only the empty service name, which
//! reports SERVING unless the member has fallen behind, or is under its own CORRUPT alarm.

use std::future::pending;

use bytes::Bytes;
use engine::node::frontend::Core;
use proto::grpc::health::v1::health_check_response::ServingStatus;
use proto::grpc::health::v1::{HealthCheckRequest, HealthCheckResponse, HealthListResponse};

use super::decode;
use crate::grpc::{Code, Inbound, Outbound, Reply, Status};

pub(super) fn check(core: &Core, message: Bytes) -> Result<Reply, Status> {
    let request: HealthCheckRequest = decode(message)?;
    match request.service.is_empty() {
        true => Ok(reply(status(core))),
        false => Err(Status::new(Code::NotFound, "unknown service")),
    }
}

/// All services with their states.
pub(super) fn list(core: &Core) -> Reply {
    let status = status(core).into();
    let statuses = [(String::new(), HealthCheckResponse { status })];
    Reply::encode(&HealthListResponse {
        statuses: statuses.into(),
    })
}

/// Sends the state and each change of it. The stream stays open also for an unknown service.
pub(super) async fn watch(
    core: &Core,
    mut inbound: Inbound,
    outbound: Outbound,
) -> Result<(), Status> {
    let request: HealthCheckRequest = decode(inbound.only().await?)?;
    if !request.service.is_empty() {
        outbound.send(reply(ServingStatus::ServiceUnknown)).await?;
        return pending().await;
    }
    loop {
        let sent = status(core);
        outbound.send(reply(sent)).await?;
        core.context()
            .fitness
            .wait_for_change(sent == ServingStatus::Serving)
            .await;
    }
}

fn status(core: &Core) -> ServingStatus {
    if core.context().fitness.is_fit() {
        ServingStatus::Serving
    } else {
        ServingStatus::NotServing
    }
}

fn reply(status: ServingStatus) -> Reply {
    let status = status.into();
    Reply::encode(&HealthCheckResponse { status })
}
