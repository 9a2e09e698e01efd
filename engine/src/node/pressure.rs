//! What a core does when the [ledger](crate::memory) is short: it has all cores give back what they
//! can, lets large work wait, and then refuses that.

use std::time::Duration;

use crate::env::Env;
use crate::error::Error;
use crate::memory::{Charge, Purpose};
use crate::node::context::CoreContext;
use crate::node::message::FreeMemory;

/// The cores are asked for memory no more often.
const INTERVAL: Duration = Duration::from_millis(25);

/// Work is refused after so many intervals. By then, clients that stall have lost their responses.
const INTERVALS_MAX: usize = 200;

/// Call it wherever memory grows.
pub(crate) fn relieve(context: &CoreContext) {
    context.memory.measure_if_stale(|| context.clock.now_ns());
    if context.memory.is_scarce() {
        let now_ns = context.clock.now_ns();
        if now_ns >= context.freed_at_ns.get() + INTERVAL.as_nanos() as u64 {
            context.freed_at_ns.set(now_ns);
            context.notify_cores(&FreeMemory);
        }
    }
}

/// Reserves `bytes`, and waits for them unless they can never fit.
///
/// # Errors
/// `refusal`, or the node is stopping.
pub(crate) async fn reserve<E: Env>(
    context: &CoreContext,
    bytes: u64,
    refusal: Error,
) -> Result<Charge, Error> {
    let (memory, mut wanted) = (&context.memory, None);
    for _ in 0..INTERVALS_MAX {
        memory.measure_if_stale(|| context.clock.now_ns());
        if let Some(reserved) = memory.try_reserve(bytes) {
            return Ok(reserved);
        }
        if bytes.saturating_add(context.index_memory.bytes()) > memory.usable() {
            break;
        }
        wanted.get_or_insert_with(|| memory.charge(Purpose::Wanted, bytes));
        relieve(context);
        E::sleep(INTERVAL).await;
        context.check_running()?;
    }
    Err(memory.refuse(refusal))
}

/// The same for bytes that the caller allocates at once, or under a permit.
pub(crate) async fn wait_for_room<E: Env>(
    context: &CoreContext,
    bytes: u64,
    refusal: Error,
) -> Result<(), Error> {
    match context.memory.fits(bytes) {
        true => Ok(()),
        false => Box::pin(reserve::<E>(context, bytes, refusal))
            .await
            .map(drop),
    }
}
