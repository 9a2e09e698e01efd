//! The task that fills a shard's cache after a start.

use std::rc::Rc;

use crate::env::Env;
use crate::mvcc::pages::{Pages, warm};
use crate::node::cores::context::CoreContext;

pub(crate) async fn run<E: Env>(context: Rc<CoreContext>, pages: Pages<E::Disk>) {
    // The log and the election need the disk first.
    while !context.status.is_ready() {
        E::sleep(context.timing.heartbeat()).await;
        if context.stopped().is_some() {
            return;
        }
    }
    let mut pacer = context.background.pacer();
    warm(&pages, async || pacer.rest::<E>(false).await).await;
}
