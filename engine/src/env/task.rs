//! Ways to start a task, and to have it yield or wait.

use std::pin::Pin;
use std::time::Duration;

use futures::FutureExt;

use crate::env::Env;
use crate::ids::CoreId;

/// From one core's periodic work to the next one's.
const CORE_OFFSET: Duration = Duration::from_millis(31);

/// Lets every other task that is ready run first.
pub async fn yield_now<E: Env>() {
    E::sleep(Duration::ZERO).await;
}

/// Sleeps for about `period`, until a moment at which the other periodic tasks of `core` wake too.
/// Each core has its own moments, so that their work does not come all at once.
pub fn next_period<E: Env>(period: Duration, core: CoreId) -> impl Future<Output = ()> + use<E> {
    let least = period / 2;
    let earliest = Duration::from_nanos(E::now_ns()) + least + CORE_OFFSET * core.0.into();
    let past = Duration::from_nanos((earliest.as_nanos() % period.as_nanos()) as u64);
    E::sleep(least + period - past)
}

/// Builds a future in its box. `Box::pin` would copy all of it, although a future that has not
/// begun is mostly room for later.
#[inline(always)]
pub fn boxed<F: Future>(make: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(Box::write(Box::new_uninit(), make()))
}

/// Begins `task` at once, and spawns it only if it has to wait.
pub(crate) fn start<E: Env, F: Future<Output = ()> + 'static>(task: impl FnOnce() -> F) {
    let mut task = boxed(task);
    if task.as_mut().now_or_never().is_none() {
        E::spawn(task);
    }
}
