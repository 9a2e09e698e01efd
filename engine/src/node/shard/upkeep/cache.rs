//! The task that fills a shard's cache after a start, and keeps it within its memory from then on.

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
        make_room(&shard, 0).await;
    }

    warm(&pages, async || make_room(&shard, 0).await).await;
    while context.stopped().is_none() {
        Trimmer(&pages).wait_until_crowded().await;
        make_room(&shard, 0).await;
    }
}

/// Fits the cache to its memory, and trims it until it has room for `bytes` of pages. Whoever adds
/// many pages calls this first, so that current values stay before history at any rate.
pub(crate) async fn make_room(shard: &ShardData, bytes: usize) {
    let (context, pages) = (&shard.context, shard.pages());
    let trimmer = Trimmer(&pages);
    loop {
        if !trimmer.step(&shard.store.borrow().index, context.order.settled(), bytes) {
            return;
        }
        context.pace(trimmer.is_late()).await;
    }
}
