//! Polls until a condition holds. A loop that must catch a brief state, or that works in each
//! round, uses a [`Deadline`](crate::limit::Deadline) instead.

use std::fmt::Display;
use std::panic::Location;
use std::time::{Duration, Instant};

use crate::limit::WAIT_TIMEOUT;

const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Calls `attempt` until it returns `true`, `Some` or `Ok`, and returns the value.
///
/// # Panics
/// After [`WAIT_TIMEOUT`], with the caller's line and the last error.
#[track_caller]
pub fn until<A: Attempt>(mut attempt: impl FnMut() -> A) -> A::Value {
    let (caller, begun) = (Location::caller(), Instant::now());
    loop {
        match attempt().result() {
            Ok(value) => return value,
            Err(why) => std::thread::sleep(pause(caller, begun, &why)),
        }
    }
}

/// As [`until`], without blocking the thread.
#[track_caller]
pub fn until_async<A: Attempt>(
    mut attempt: impl AsyncFnMut() -> A,
) -> impl Future<Output = A::Value> {
    let (caller, begun) = (Location::caller(), Instant::now());
    async move {
        loop {
            match attempt().await.result() {
                Ok(value) => return value,
                Err(why) => tokio::time::sleep(pause(caller, begun, &why)).await,
            }
        }
    }
}

/// An attempt that says what it has `seen`, should the wait time out.
pub fn check(holds: bool, seen: impl Display) -> Result<(), String> {
    if holds { Ok(()) } else { Err(seen.to_string()) }
}

/// Grows with the wait, so that a long one leaves the CPU to the servers.
fn pause(caller: &Location<'_>, begun: Instant, why: &str) -> Duration {
    let waited = begun.elapsed();
    assert!(waited < WAIT_TIMEOUT, "timed out at {caller}: {why}");
    (waited / 4).clamp(PAUSE_MIN, PAUSE_MAX)
}

/// What one look at a condition returns.
pub trait Attempt {
    type Value;

    fn result(self) -> Result<Self::Value, String>;
}

impl Attempt for bool {
    type Value = ();

    fn result(self) -> Result<(), String> {
        check(self, "the condition is false")
    }
}

impl<T> Attempt for Option<T> {
    type Value = T;

    fn result(self) -> Result<T, String> {
        self.ok_or_else(|| "nothing was found".to_owned())
    }
}

impl<T, E: Display> Attempt for Result<T, E> {
    type Value = T;

    fn result(self) -> Result<T, String> {
        self.map_err(|error| error.to_string())
    }
}
