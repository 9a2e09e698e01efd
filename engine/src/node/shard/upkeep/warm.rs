//! The task that fills a shard's cache after a start.

use std::rc::Rc;

use crate::env::task::sleep;
use crate::mvcc::pages::{Pages, warm};
use crate::node::cores::context::CoreContext;

pub(crate) async fn run(context: Rc<CoreContext>, pages: Pages) {
    // The log and the election need the disk first.
    while !context.status.is_ready() {
        sleep(context.timing.heartbeat()).await;
        if context.stopped().is_some() {
            return;
        }
    }

    warm(&pages, async || context.pace(false).await).await;
}
