//! A write whose shards are all on this core. It is evaluated and staged without yielding, so it
//! holds nobody up: if it lacks a page, it loads that and begins again.

use std::rc::Rc;

use futures::FutureExt;
use smallvec::SmallVec;

use crate::env::task::start;
use crate::node::cores::message::{Responder, RunTxn};
use crate::node::execution::shards::Shards;
use crate::node::execution::write::commit::{Preconditions, stage_sent};
use crate::node::execution::write::evaluate::Evaluator;
use crate::node::execution::write::steps::{Committed, Prepared, conclude, respond};
use crate::node::shard::attempt::{Miss, Swap};
use crate::request::TxnReply;
use crate::request::txn::job::Halt;

/// After so many loads a write keeps a claim, so that others cannot outdate its pages forever.
const UNCLAIMED_LOADS_MAX: usize = 16;

pub(crate) fn serve(shards: Rc<Shards>, txn: RunTxn, responder: Responder) {
    if let Some(ended) = swap(&shards, &txn) {
        return respond(&shards, responder, ended);
    }
    start(|| async move {
        let ended = run(&shards, &txn).await;
        respond(&shards, responder, ended);
    });
}

/// Runs a swap as a put, if its compare holds and it waits for nothing.
fn swap(shards: &Shards, txn: &RunTxn) -> Option<Result<Committed, Halt>> {
    let (compare, put) = txn.plan.as_swap()?;
    let shard = shards.own(txn.plan.op_owners[0]?);
    let swap = Swap {
        compare: Some(compare),
        put,
        warrant: txn.warrant,
    };
    match shard.attempt(swap, false) {
        Ok(put) => Some(Ok((Box::new(TxnReply::of_swap(put)), true))),
        Err(Miss::Refused(error)) => Some(Err(error.into())),
        Err(_) => None,
    }
}

async fn run(shards: &Shards, txn: &RunTxn) -> Result<Committed, Halt> {
    let context = &shards.context;
    let mut evaluator = Evaluator::new(shards, &txn.shards, false);
    let (mut claim, mut loads) = (None, 0);
    loop {
        let preconditions = Preconditions::begin(context, txn.warrant)?;
        if loads < UNCLAIMED_LOADS_MAX {
            claim = context.claims.claim_if_taken(|| txn.plan.footprint());
        } else if claim.is_none() {
            claim = Some(context.claims.claim(txn.plan.footprint()));
        }
        if let Some(claim) = &claim {
            claim.granted().await?;
        }
        match attempt(shards, txn, &mut evaluator, preconditions) {
            Err(Halt::Missing) => loads += 1,
            ended => return ended,
        }
        drop(claim.take_if(|_| loads <= UNCLAIMED_LOADS_MAX));
        evaluator.load().await?;
    }
}

fn attempt(
    shards: &Shards,
    txn: &RunTxn,
    evaluator: &mut Evaluator<'_>,
    preconditions: Preconditions,
) -> Result<Committed, Halt> {
    let prepared = Prepared::new(&shards.context, txn, async |job| evaluator.run(job));
    let prepared = prepared.now_or_never().expect("no step waits");
    let mut created = SmallVec::<_, 2>::new();
    if let Ok(prepared) = &prepared {
        prepared.created().for_each(|it| created.push(it));
    }
    for (shard, key) in &created {
        shards.own(*shard).store.borrow_mut().index.list(key);
    }
    let committed = conclude(&shards.context, txn, preconditions, prepared);
    stage_sent(shards);
    for (shard, key) in &created {
        shards.own(*shard).store.borrow_mut().index.unlist(key);
    }
    committed
}
