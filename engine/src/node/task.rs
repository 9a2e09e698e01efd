//! Cooperative yielding, so that long tasks do not delay short ones.

use std::time::Duration;

use crate::env::Env;

/// Lets every other task that is ready run first.
pub async fn yield_now<E: Env>() {
    E::sleep(Duration::ZERO).await;
}
