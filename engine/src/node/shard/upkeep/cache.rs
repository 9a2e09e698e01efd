//! The task that fills a shard's cache after a start, and trims it from then on.

use std::rc::Rc;

use crate::env::task::sleep;
use crate::mvcc::pages::{Trimmer, warm};
use crate::node::shard::data::ShardData;

pub(crate) async fn run(shard: Rc<ShardData>) {
    let (context, pages) = (&shard.context, shard.pages());
    // The log and the election need the disk first.
    while !context.status.is_ready() {
        sleep(context.timing.heartbeat()).await;
        if context.stopped().is_some() {
            return;
        }
    }

    let mut trimmer = Trimmer::new(pages.clone());
    warm(&pages, async || trim(&shard, &mut trimmer).await).await;
    while context.stopped().is_none() {
        trimmer.wait_until_crowded().await;
        trim(&shard, &mut trimmer).await;
    }
}

async fn trim(shard: &ShardData, trimmer: &mut Trimmer) {
    let context = &shard.context;
    context.pace(false).await;
    while trimmer.step(&shard.store.borrow().index, context.order.settled()) {
        context.pace(false).await;
    }
}
