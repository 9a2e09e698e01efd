//! What a workload calls: a member over gRPC, or the engine of one core.

use engine::error::Error;
use engine::ids::MemberId;
use engine::request::{
    DeleteReply, DeleteRequest, PutReply, PutRequest, RangeReply, RangeRequest, RevokeLease,
    TxnReply, TxnRequest,
};

use crate::sim::node::SimCore;
use crate::sim::workload::REFUSALS;

/// The response to a grant or a renewal.
pub struct Extended {
    pub revision: i64,
    pub ttl_s: i64,
}

#[expect(async_fn_in_trait, reason = "the simulator has one thread")]
pub trait Store {
    fn member(&self) -> MemberId;
    async fn range(&self, request: &RangeRequest) -> Result<RangeReply, Error>;
    async fn put(&self, request: &PutRequest) -> Result<PutReply, Error>;
    async fn delete(&self, request: DeleteRequest) -> Result<DeleteReply, Error>;
    async fn txn(&self, request: TxnRequest) -> Result<TxnReply, Error>;
    async fn grant(&self, id: i64, ttl_s: i64) -> Result<Extended, Error>;
    async fn keep_alive(&self, id: i64) -> Result<Extended, Error>;
    /// Returns the revision.
    async fn revoke(&self, id: i64) -> Result<i64, Error>;
    async fn compact(&self, revision: i64, physical: bool) -> Result<(), Error>;
    async fn checkpoint(&self) -> Result<(), Error>;
    async fn defragment(&self) -> Result<(), Error>;
}

impl Store for SimCore {
    fn member(&self) -> MemberId {
        self.about().member
    }

    async fn range(&self, request: &RangeRequest) -> Result<RangeReply, Error> {
        self.reads.range(request).await
    }

    async fn put(&self, request: &PutRequest) -> Result<PutReply, Error> {
        confirmed(self, self.writes.put(request)).await
    }

    async fn delete(&self, request: DeleteRequest) -> Result<DeleteReply, Error> {
        confirmed(self, self.writes.delete(request)).await
    }

    async fn txn(&self, request: TxnRequest) -> Result<TxnReply, Error> {
        confirmed(self, self.writes.txn(request)).await
    }

    async fn grant(&self, id: i64, ttl_s: i64) -> Result<Extended, Error> {
        let lease = confirmed(self, self.leases.grant(id, ttl_s, None)).await?;
        Ok(Extended {
            revision: lease.revision,
            ttl_s: lease.ttl_s,
        })
    }

    async fn keep_alive(&self, id: i64) -> Result<Extended, Error> {
        let lease = self.leases.keep_alive(id).await?;
        Ok(Extended {
            revision: lease.revision,
            ttl_s: lease.ttl_s,
        })
    }

    async fn revoke(&self, id: i64) -> Result<i64, Error> {
        confirmed(self, self.leases.revoke(RevokeLease::by_node(id))).await
    }

    async fn compact(&self, revision: i64, physical: bool) -> Result<(), Error> {
        confirmed(self, self.maintenance.compact(revision, physical, None))
            .await
            .map(drop)
    }

    async fn checkpoint(&self) -> Result<(), Error> {
        self.maintenance.checkpoint_now().await
    }

    async fn defragment(&self) -> Result<(), Error> {
        self.maintenance.defragment().await
    }
}

/// Runs a change, and confirms a refusal as the server does.
async fn confirmed<T>(
    core: &SimCore,
    change: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let rests_on_state = |error: &Error| REFUSALS.contains(error);
    core.leader.decide(change, rests_on_state).await
}
