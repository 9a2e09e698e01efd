//! One attempt at a transaction that only reads: its compares, then its branch, each in batches.

use super::batch::Batch;
use super::{Found, Pairs, RangeRead, reply};
use crate::env::turn::pace;
use crate::error::{Error, check_response_size};
use crate::mvcc::pages::HeldPages;
use crate::mvcc::read::Run;
use crate::node::execution::shards::Shards;
use crate::node::shard::evaluate;
use crate::request::budget::{Demand, Grant};
use crate::request::cost::ReadCost;
use crate::request::txn::plan::{FlatOp, TxnPlan};
use crate::request::txn::program;
use crate::request::{Compare, OpReply, RangeRequest, TxnReply};

pub(crate) struct TxnRead<'a> {
    pub shards: &'a Shards,
    pub plan: &'a TxnPlan,
    /// A settled revision.
    pub current: i64,
    pub grant: &'a Grant,
    pub held: &'a HeldPages,
}

/// The results of the last batch that are not used yet.
type Ahead = std::vec::IntoIter<Option<Pairs>>;

impl TxnRead<'_> {
    /// # Errors
    /// A revision cannot be read, a page is damaged, or the response is too large.
    pub async fn run(&self) -> Result<Found<TxnReply>, Error> {
        let Some(succeeded) = self.compare().await? else {
            // The permit must also cover the other compares and whichever branch follows.
            return self
                .shards
                .weigh(self.plan.reads().collect())
                .await
                .map(|cost| Err(Demand::heavy(cost)));
        };
        let ops = &self.plan.ops[self.plan.root.branches[usize::from(!succeeded)].ops.clone()];
        let (revision, oldest) = (self.current, self.shards.context.order.oldest_readable());
        if let Some((_, error)) = program::check_revisions(ops.iter().enumerate(), revision, oldest)
        {
            return Err(error);
        }
        let reads = Vec::from_iter(ops.iter().map(|op| match op {
            FlatOp::Range(read) => read,
            FlatOp::Put(_) | FlatOp::Delete(_) => unreachable!("it only reads"),
        }));
        let responses = self.branch(&reads).await?;
        Ok(responses.map(|responses| TxnReply {
            revision,
            succeeded,
            responses,
        }))
    }

    /// Whether all compares hold. `None` if that needs a permit.
    async fn compare(&self) -> Result<Option<bool>, Error> {
        let reads = Vec::from_iter(self.plan.compares.iter().map(Compare::read));
        let (reads, mut ahead) = (Vec::from_iter(&reads), Ahead::default());
        for (at, compare) in self.plan.compares.iter().enumerate() {
            let Ok(pairs) = self.next(&reads[at..], &mut ahead, None).await? else {
                return Ok(None);
            };
            if !evaluate::conclude_pairs(compare, pairs.runs.iter().flat_map(Run::fields)) {
                return Ok(Some(false));
            }
        }
        Ok(Some(true))
    }

    async fn branch(&self, reads: &[&RangeRequest]) -> Result<Found<Vec<OpReply>>, Error> {
        let (mut responses, mut ahead) = (Vec::with_capacity(reads.len()), Ahead::default());
        let mut cost = ReadCost::default();
        for at in 0..reads.len() {
            let pairs = match self
                .next(&reads[at..], &mut ahead, Some(self.grant))
                .await?
            {
                Ok(pairs) => pairs,
                // One permit covers all reads in the branch.
                Err(Demand {
                    response_bytes: 0,
                    permit: Some(own),
                }) => {
                    let rest = reads[at + 1..].iter().copied().cloned().collect();
                    return Ok(Err(Demand::heavy(
                        cost + own + self.shards.weigh(rest).await?,
                    )));
                }
                // Doubling keeps the attempts few.
                Err(mut demand) => {
                    demand.response_bytes *= 1 + usize::from(at + 1 < reads.len());
                    return Ok(Err(demand));
                }
            };
            let bytes = pairs.runs.iter().map(|run| run.bytes.len() as u64).sum();
            cost = cost + ReadCost::from_bytes(bytes);
            check_response_size(cost.bytes())?;
            if cost.outgrows(self.grant.permit, reads.len() - at - 1) {
                return Ok(Err(Demand::heavy(cost.extrapolated(at + 1, reads.len()))));
            }
            responses.push(OpReply::Range(reply(
                self.current,
                pairs.runs,
                pairs.more,
                pairs.count,
            )));
        }
        Ok(Ok(responses))
    }

    /// The result of the first of `reads`. `grant` is asked for it if it is part of the response.
    async fn next(
        &self,
        reads: &[&RangeRequest],
        ahead: &mut Ahead,
        grant: Option<&Grant>,
    ) -> Result<Found<Pairs>, Error> {
        let (shards, current, held) = (self.shards, self.current, self.held);
        let is_heavy = self.grant.permit.is_some();
        if ahead.len() == 0 && reads.len() > 1 {
            let batch = Batch {
                shards,
                current,
                is_heavy,
                held,
            };
            *ahead = Box::pin(batch.run(reads)).await?.into_iter();
            if ahead.len() < reads.len() {
                pace().await;
            }
        }
        match ahead.next() {
            Some(Some(pairs)) => {
                let bytes = pairs.runs.iter().map(|run| run.bytes.len()).sum();
                return Ok(grant.map_or(Ok(()), |it| it.add(bytes)).map(|()| pairs));
            }
            Some(None) => pace().await,
            None => {}
        }
        let alone = RangeRead {
            shards,
            request: reads[0],
            shares: false,
            at: reads[0].revision_or(current),
            is_heavy,
            grant,
            held: (self.plan.compares.len() + self.plan.ops.len() > 1).then_some(held),
        };
        Box::pin(alone.run()).await
    }
}
