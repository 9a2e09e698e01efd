//! Ways to start a task, and to have it yield or wait.

use std::pin::Pin;
use std::time::Duration;

use futures::FutureExt;

use crate::env::Env;

/// Lets every other task that is ready run first.
pub async fn yield_now<E: Env>() {
    E::sleep(Duration::ZERO).await;
}

/// Builds a future in its box. `Box::pin` would copy all of it, although a future that has not begun
/// is mostly room for later.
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
