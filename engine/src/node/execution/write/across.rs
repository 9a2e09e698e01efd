//! A write that this core runs on the shards of any cores, under claims.

use std::sync::Arc;

use futures::future::try_join_all;

use crate::error::Error;
use crate::ids::{CoreId, ShardId};
use crate::keys::KeyRange;
use crate::node::cores::message::{
    Ask, EvaluateStep, Message, ReleaseClaim, Request, Responder, RunTxn,
};
use crate::node::execution::shards::ByCore;
use crate::node::execution::write::commit::{Preconditions, stage_sent};
use crate::node::execution::write::participant::Participant;
use crate::node::execution::write::steps::{Prepared, conclude, plans_of, respond};
use crate::request::cost::ReadCost;
use crate::request::footprint::{Footprint, Resource};
use crate::request::route::{ShardList, shard_of};
use crate::request::txn::job::{Deletes, Evaluated, Halt, Job, Work, WriteLimits};
use crate::request::txn::program::ShardPlan;

/// Runs a transaction. It may be canceled at any point: it has then happened whole or not at all.
pub(crate) async fn serve(own: &Participant, txn: &RunTxn, responder: Responder) {
    let context = &own.shards.context;
    let ended = async {
        let preconditions = Preconditions::begin(context, txn.warrant)?;
        let claimed = Claimed::new(own, &txn.shards, txn.plan.footprint());
        let prepared = match Prepared::new(context, txn, async |job| claimed.step(job).await).await
        {
            Ok(rest) if txn.limits.deletes == Deletes::Skip => {
                Box::pin(rest.with_large_deletes(&own.shards, txn)).await
            }
            whole => whole,
        };
        conclude(context, txn, preconditions, prepared)
    };
    respond(&own.shards, responder, ended.await);
}

/// A write's claims. Dropping them has each core stage the parts that it was sent meanwhile.
pub(crate) struct Claimed<'a> {
    own: &'a Participant,
    write: i64,
    cores: ByCore,
}

impl<'a> Claimed<'a> {
    /// Queues for `footprint` on the cores of `shards`.
    pub fn new(own: &'a Participant, shards: &[ShardId], footprint: Footprint) -> Self {
        let (context, cores, write) = (
            &own.shards.context,
            own.shards.by_core(shards),
            own.next_number(),
        );
        let mut claims: Vec<_> = cores
            .iter()
            .map(|it| (it.0, Footprint::default()))
            .collect();
        for claimed in footprint.0 {
            if let Resource::Keys(KeyRange::One(key)) = &claimed.0 {
                let owner = own.shards.owner(shard_of(key, context.shards));
                if let Ok(at) = cores.binary_search_by_key(&owner, |it| it.0) {
                    claims[at].1.0.push(claimed);
                }
            } else {
                claims
                    .iter_mut()
                    .for_each(|it| it.1.0.push(claimed.clone()));
            }
        }
        context.writes.claims.send(claims, || Some(write));
        Self { own, write, cores }
    }

    /// Plans a write of the node's own, which has no compares and asks for no permit.
    pub async fn plan(&self, work: Work, budget: ReadCost) -> Result<Vec<ShardPlan>, Error> {
        let limits = WriteLimits {
            budget,
            shard_budget: budget,
            ..WriteLimits::default()
        };
        let job = Arc::new(Job { work, limits });
        match self.step(&job).await {
            Ok(found) => plans_of(&self.own.shards.context, &job.work, found),
            Err(Halt::Failed(error)) => Err(error),
            Err(_) => Err(Error::RequestTooLarge),
        }
    }

    async fn step(&self, job: &Arc<Job>) -> Result<Vec<Evaluated>, Halt> {
        let context = &self.own.shards.context;
        let ask = async |(core, shards): &(CoreId, ShardList)| {
            let step = EvaluateStep {
                write: self.write,
                shards: shards.clone(),
                job: job.clone(),
            };
            match *core == context.core {
                true => Box::pin(self.own.evaluate(&step)).await,
                false => context.mailbox.ask_core(*core, step).await?,
            }
        };
        let found = try_join_all(self.cores.iter().map(ask)).await?;
        Ok(found.into_iter().flatten().collect())
    }
}

impl Drop for Claimed<'_> {
    fn drop(&mut self) {
        let context = &self.own.shards.context;
        // A revoke has a part in log 0 even if it claims nothing on this core.
        stage_sent(&self.own.shards);
        for (core, _) in &self.cores {
            match *core == context.core {
                true => self.own.release(self.write),
                false => context.mailbox.send(
                    *core,
                    Message::Notify(Ask::Core(ReleaseClaim(self.write).erase())),
                ),
            }
        }
    }
}
