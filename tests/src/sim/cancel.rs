//! Clients that give up: each drops its call at one of the call's awaits.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use engine::error::Error;
use engine::keys::KeyRange;
use engine::node::frontend::dump::Dump;
use engine::watch::CreateRequest;
use futures::future::join_all;
use testkit::random::Random;

use crate::sim::node::SimCore;
use crate::sim::tasks;

/// No client that is going to give up waits longer.
const PATIENCE: Duration = Duration::from_secs(2);

/// Drops `call` after `steps`, of which each wait takes two: it begins, and it is woken. Returns
/// `None` if the call had not ended by then.
pub async fn after<T>(mut steps: u64, call: impl Future<Output = T>) -> Option<T> {
    let mut call = pin!(call);
    let stepped = poll_fn(|cx| {
        if steps == 0 {
            return Poll::Ready(None);
        }
        match call.as_mut().poll(cx) {
            Poll::Ready(answer) => Poll::Ready(Some(answer)),
            Poll::Pending if steps == 1 => Poll::Ready(None),
            Poll::Pending => {
                steps -= 2;
                Poll::Pending
            }
        }
    });
    tasks::timeout(PATIENCE, stepped).await.ok().flatten()
}

/// Begins one of the calls that no workload has, and gives it up.
pub async fn any_call(core: SimCore, mut random: Random) {
    match random.below(4) {
        0 => drop(after(random.between(1, 40), dump(&core)).await),
        1 => {
            // More than there are permits.
            let hash = |_| after(random.between(1, 4), core.maintenance.hash_kv(0));
            join_all((0..6).map(hash)).await;
        }
        _ => drop(after(random.between(1, 6), watch(&core, random.one_in(2))).await),
    }
}

/// Reads a whole dump, and returns the number of its records.
pub async fn dump(core: &SimCore) -> Result<usize, Error> {
    let (mut dump, mut records) = (Dump::open(core).await?, 0);
    dump.rewind(true).await?;
    while dump.next().await?.is_some() {
        records += 1;
    }
    Ok(records)
}

/// Watches all keys from the first revision, forever.
pub async fn watch(core: &SimCore, prev_kv: bool) -> Result<(), Error> {
    let mut request = CreateRequest::new(KeyRange::From("\0".into()), 1);
    request.prev_kv = prev_kv;
    let stream = core.watches.open(0);
    stream.create(&request).await?;
    loop {
        stream.next().await;
    }
}
