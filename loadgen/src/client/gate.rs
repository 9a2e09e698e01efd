//! Admits a run's writes up to a budget of bytes, and lists the leases that it holds.

use std::collections::HashSet;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rand::RngExt;

use super::Status;
use crate::progress::Stop;

/// How often a waiting write looks at the budget.
const RETRY: Duration = Duration::from_millis(100);

/// An upper estimate of what a request of `bytes` adds to the store. etcd's pages may be half
/// empty, and a small key takes three times its size.
fn cost(bytes: usize) -> u64 {
    3 * bytes as u64 + 256
}

/// Shared by all connections of a run. The counters are sums of `cost` since the run began.
#[derive(Debug)]
pub struct Gate {
    admitted: AtomicU64,
    /// The admitted writes whose calls have ended.
    ended: AtomicU64,
    /// How far `admitted` may rise.
    budget: AtomicU64,
    /// The cost of the largest write that has waited since [`Gate::take_waiting`].
    waiting: AtomicU64,
    is_closed: AtomicBool,
    /// Whether a write ended without an acknowledgement, and so may still be applied.
    is_in_doubt: AtomicBool,
    leases: Mutex<HashSet<i64>>,
    stop: Stop,
}

/// An admitted write. Dropping it ends the write.
pub(super) struct Permit<'a> {
    gate: &'a Gate,
    cost: u64,
    is_acknowledged: bool,
}

impl Permit<'_> {
    pub fn acknowledged(mut self) {
        self.is_acknowledged = true;
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.gate.ended.fetch_add(self.cost, Relaxed);
        if !self.is_acknowledged {
            self.gate.is_in_doubt.store(true, Relaxed);
        }
    }
}

impl Gate {
    /// Creates a gate with no budget. Writes stop waiting for one when `stop` is set.
    pub fn new(stop: Stop) -> Gate {
        Gate {
            admitted: AtomicU64::default(),
            ended: AtomicU64::default(),
            budget: AtomicU64::default(),
            waiting: AtomicU64::default(),
            is_closed: AtomicBool::default(),
            is_in_doubt: AtomicBool::default(),
            leases: Mutex::default(),
            stop,
        }
    }

    /// Admits a request of `bytes`, if it fits the budget now.
    pub(super) fn try_admit(&self, bytes: usize) -> Option<Permit<'_>> {
        let (cost, budget) = (cost(bytes), self.budget.load(Relaxed));
        let fits = |sum: &u64| *sum <= budget && !self.is_closed.load(Relaxed);
        // In one step, or several threads could take the same room.
        let take = |admitted: u64| Some(admitted + cost).filter(fits);
        self.admitted.try_update(Relaxed, Relaxed, take).ok()?;
        Some(Permit {
            gate: self,
            cost,
            is_acknowledged: false,
        })
    }

    /// Waits until a request of `bytes` fits the budget.
    pub(super) async fn admit(&self, bytes: usize) -> Result<Permit<'_>, Status> {
        while !self.is_closed.load(Relaxed) {
            if let Some(permit) = self.try_admit(bytes) {
                return Ok(permit);
            }
            self.waiting.fetch_max(cost(bytes), Relaxed);
            // Boxed, to keep the future of every call small.
            Box::pin(tokio::time::sleep(RETRY)).await;
            if self.stop.is_set() {
                break;
            }
        }
        let text = "not sent: the run has stopped";
        Err(Status::new(Status::CANCELLED, text))
    }

    pub fn set_budget(&self, budget: u64) {
        self.budget.store(budget, Relaxed);
    }

    pub fn ended(&self) -> u64 {
        self.ended.load(Relaxed)
    }

    /// The cost of the largest write that has had to wait since the last call, or 0.
    pub fn take_waiting(&self) -> u64 {
        self.waiting.swap(0, Relaxed)
    }

    /// Admits no more writes, and waits up to `limit` for the admitted ones to be applied.
    pub async fn close(&self, limit: Duration) {
        self.is_closed.store(true, Relaxed);
        let drained = async {
            while self.ended() < self.admitted.load(Relaxed) {
                tokio::time::sleep(RETRY).await;
            }
            if self.is_in_doubt.load(Relaxed) {
                tokio::time::sleep(5 * RETRY).await;
            }
        };
        // A server that is down must not hold up the report.
        let _ = tokio::time::timeout(limit, drained).await;
    }

    /// The leases that were requested and are not known to have ended.
    pub fn leases(&self) -> Vec<i64> {
        self.lock().iter().copied().collect()
    }

    pub(super) fn new_lease(&self) -> i64 {
        let id = rand::rng().random_range(1..i64::MAX);
        self.lock().insert(id);
        id
    }

    pub fn forget_lease(&self, id: i64) {
        self.lock().remove(&id);
    }

    fn lock(&self) -> MutexGuard<'_, HashSet<i64>> {
        self.leases.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
