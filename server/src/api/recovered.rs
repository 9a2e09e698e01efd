//! The response to a forwarded write whose own response was lost, and which the log shows to have
//! taken effect (protocol.md, rule 15).

use bytes::Bytes;
use engine::error::Error;
use engine::request::origin::Logged;
use proto::etcdserverpb as pb;

use super::{Api, convert, decode};
use crate::grpc::{Method, Reply, Status, wire};

impl Api {
    /// # Errors
    /// The state before the write is compacted, or there is no memory for what the write read.
    pub(super) async fn recovered(
        &self,
        method: Method,
        message: Bytes,
        logged: Logged,
    ) -> Result<Reply, Status> {
        let (writes, revision) = (&self.core.writes, logged.revision);
        // The responses to compactions, revokes and changes of users have only a header.
        let header = self.pb_header(revision);
        let header_only = || Reply::encode(&pb::CompactionResponse { header });
        Ok(match method {
            Method::KvPut => {
                let reply = writes.replay_put(convert::put(decode(message)?), revision);
                wire::put(self.header(revision), &reply.await?)
            }
            Method::KvDeleteRange => {
                let reply = writes.replay_delete(convert::delete(decode(message)?), revision);
                wire::delete(self.header(revision), &reply.await?)
            }
            Method::KvTxn => {
                let plan = writes.plan(convert::txn(decode(message)?), self.limits.txn_ops);
                let reply = writes
                    .replay(plan.map_err(|it| it.error)?, revision)
                    .await?;
                wire::txn(self.header(revision), &reply)
            }
            Method::LeaseGrant => {
                let no_grant = || Error::Internal("a grant has logged no lease".to_owned());
                let (id, ttl) = logged.lease.ok_or_else(no_grant)?;
                Reply::encode(&pb::LeaseGrantResponse {
                    header,
                    id,
                    ttl,
                    error: String::new(),
                })
            }
            Method::KvCompact => {
                let pb::CompactionRequest { revision, physical } = decode(message)?;
                let maintenance = &self.core.maintenance;
                maintenance.wait_for_compaction(revision, physical).await?;
                header_only()
            }
            _ => header_only(),
        })
    }
}
