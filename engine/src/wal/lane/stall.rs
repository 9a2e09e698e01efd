//! Waits out a full disk in the middle of an operation that cannot be given up. Preallocation does
//! not rule that out: copy-on-write file systems, reflinked files and thin volumes need space for
//! an overwrite, and a rename may need it anywhere.

use std::cell::Cell;

use super::Lane;
use crate::wal::WalError;

/// After this many failed attempts, the owner's remedies have not helped.
const STUCK_AFTER: u32 = 3;

/// The two tasks of a running lane.
#[derive(Clone, Copy)]
pub(in crate::wal) enum Task {
    Writer,
    Segments,
}

#[derive(Default)]
pub(in crate::wal) struct Stalls {
    /// Whether the lane runs. Before that nobody would ask for a retry.
    pub(in crate::wal) may_wait: Cell<bool>,
    /// Failed attempts of each task's current operation.
    failures: [Cell<u32>; 2],
    /// Calls of [`Lane::retry_stalled`].
    retries: Cell<u64>,
}

impl Lane {
    /// Runs `attempt`, and again after each [`Lane::retry_stalled`] for as long as it finds no
    /// space. Each attempt must repeat all its writes, since a failed sync may drop them.
    pub(in crate::wal) async fn until_space<T>(
        &self,
        task: Task,
        mut attempt: impl AsyncFnMut() -> Result<T, WalError>,
    ) -> Result<T, WalError> {
        let stalls = &self.0.stalls;
        let failures = &stalls.failures[task as usize];
        loop {
            match attempt().await {
                Err(error) if error.is_no_space() && stalls.may_wait.get() => {
                    if failures.replace(failures.get().saturating_add(1)) == 0 {
                        tracing::warn!(%error, "WAL writes are waiting for disk space");
                    }
                }
                done => {
                    if failures.replace(0) > 0 {
                        self.publish_room();
                    }
                    return done;
                }
            }
            self.publish_room();
            self.0.progress.notify();
            let retries = stalls.retries.get();
            let look = || match self.0.state.borrow().stopping {
                true => Some(Err(WalError::Stopped)),
                false => (stalls.retries.get() != retries).then_some(Ok(())),
            };
            self.0.progress.until(look).await?;
        }
    }

    /// Whether an operation found no space and waits for [`Lane::retry_stalled`].
    pub fn is_stalled(&self) -> bool {
        self.0.stalls.failures.iter().any(|count| count.get() > 0)
    }

    /// Whether retries have failed too, so that nobody should wait for this lane.
    pub(in crate::wal) fn is_stuck(&self) -> bool {
        let mut failures = self.0.stalls.failures.iter();
        failures.any(|count| count.get() >= STUCK_AFTER)
    }

    /// Retries the operations that found no space.
    pub fn retry_stalled(&self) {
        let retries = &self.0.stalls.retries;
        retries.set(retries.get() + 1);
        self.0.progress.notify();
    }
}
