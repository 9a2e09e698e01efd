//! The service through which `stoa migrate` feeds and promotes a standby.

use bytes::Bytes;
use engine::request::migration::Piece;
use proto::stoapb::{StepRequest, StepResponse};

use super::{Api, decode};
use crate::grpc::{Metadata, Reply, Status};

impl Api {
    pub(super) async fn migration_step(
        &self,
        message: Bytes,
        meta: &Metadata,
    ) -> Result<Reply, Status> {
        let request: StepRequest = decode(message)?;
        self.store(meta).await?.check_admin()?;
        let piece = Piece {
            id: request.id,
            offset: request.offset,
            bytes: request.piece,
            is_last: request.last,
        };
        let state = self.core.maintenance.migrate(piece).await?;
        Ok(Reply::encode(&StepResponse {
            header: self.pb_header(state.revision),
            standby: state.is_standby,
            source: state.source,
            cutting: state.cutting,
            compacted: state.compacted,
            auth_revision: state.auth_revision,
            auth_enabled: state.is_auth_enabled,
        }))
    }
}
