//! Outcomes of one attempt at a shard request.

use crate::error::Error;
use crate::node::cost::ReadCost;
use crate::node::message::{Answer, Changed, Permitted, Reply, ShardPlan, ShardRequest, Verdicts};
use crate::node::request::{DeleteReply, TxnReply};

/// Builds the response to a request that needs a permit. A write is handed back for the retry.
pub(super) fn needs_permit(request: ShardRequest, cost: ReadCost) -> Result<Answer, Error> {
    match request {
        ShardRequest::Txn(txn) => {
            Ok(Changed::<_, Box<TxnReply>>::NeedsPermit(txn.request, cost).erase())
        }
        ShardRequest::Delete(delete) => {
            Ok(Changed::<_, DeleteReply>::NeedsPermit(delete.request, cost).erase())
        }
        ShardRequest::Compare(_) => Ok(Permitted::<Verdicts>::Heavy(cost).erase()),
        ShardRequest::Plan(_) | ShardRequest::PlanRevoke(_) => {
            Ok(Permitted::<ShardPlan>::Heavy(cost).erase())
        }
        _ => Err(Error::TooManyRequests),
    }
}

/// Builds the response to a request whose operation `op` was rejected.
pub(super) fn refusal(request: &ShardRequest, op: usize, error: Error) -> Result<Answer, Error> {
    match request {
        // Core 0 needs the index to pick the earliest failure across shards.
        ShardRequest::Plan(_) | ShardRequest::PlanRevoke(_) => {
            Ok(Permitted::<ShardPlan>::Done(Err((op, error))).erase())
        }
        _ => Err(error),
    }
}

/// When and how to respond after an attempt.
pub(crate) enum Outcome {
    /// Respond once this revision is settled.
    At(i64, Answer),
    /// Nothing changed. Respond once this revision is settled and leadership is confirmed.
    Unchanged(i64, Answer),
    /// Respond immediately.
    Now(Answer),
    /// The request must run in a background task.
    Background,
}

impl Outcome {
    pub fn at(revision: i64, reply: impl Reply) -> Self {
        Self::At(revision, reply.erase())
    }

    /// [`Outcome::at`] if `is_changed`, otherwise `Unchanged`.
    pub(super) fn of(is_changed: bool, revision: i64, reply: impl Reply) -> Self {
        match is_changed {
            true => Self::at(revision, reply),
            false => Self::Unchanged(revision, reply.erase()),
        }
    }

    pub fn now(reply: impl Reply) -> Self {
        Self::Now(reply.erase())
    }
}
