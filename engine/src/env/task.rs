//! Cooperative yielding, so that long tasks do not delay short ones.

use std::time::Duration;

use futures::FutureExt;

use crate::env::Env;

/// Lets every other task that is ready run first.
pub async fn yield_now<E: Env>() {
    E::sleep(Duration::ZERO).await;
}

/// Begins `task` at once, and spawns it only if it has to wait.
pub(crate) fn start<E: Env>(task: impl Future<Output = ()> + 'static) {
    let mut task = Box::pin(task);
    if task.as_mut().now_or_never().is_none() {
        E::spawn(task);
    }
}
