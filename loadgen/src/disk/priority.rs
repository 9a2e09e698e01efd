//! Detects and avoids CPU contention. On a busy machine a write appears to last until the next
//! scheduler tick. This module tracks the measuring threads' run queue delay and can give
//! synchronous writers real-time priority.

use std::time::{Duration, Instant};

use super::case::{Case, Pattern};
use crate::threads::waited;

/// Fraction of time on the run queue above which the report warns.
pub const WAITED_MAX: f64 = 0.05;

#[derive(Clone, Copy, Debug, Default, PartialEq, serde::Serialize)]
pub struct CpuContention {
    /// Whether the threads had real-time priority.
    pub is_realtime: bool,
    /// Fraction of time spent waiting for a CPU, if known.
    pub waited: Option<f64>,
}

/// Turns real-time priority on or off for this thread and those it spawns later. Returns whether
/// that succeeded; turning it on needs root or `CAP_SYS_NICE`.
///
/// Use it only for threads that block on each write. One with several writes in flight would starve
/// the kernel threads that complete them.
pub fn set(is_realtime: bool) -> bool {
    let (policy, sched_priority) = match is_realtime {
        true => (libc::SCHED_FIFO, 1),
        false => (libc::SCHED_OTHER, 0),
    };
    let parameters = libc::sched_param { sched_priority };
    // SAFETY: `parameters` is a valid `sched_param`, and pid 0 means the calling thread.
    unsafe { libc::sched_setscheduler(0, policy, &raw const parameters) == 0 }
}

/// Whether the case's threads block on each write and can therefore use real-time priority.
pub fn can_use_realtime(case: &Case) -> bool {
    case.depth == 1 || case.pattern == Pattern::Etcd
}

/// Measures the time the current thread spends runnable but waiting for a CPU.
#[derive(Clone, Copy, Debug)]
pub struct Watch {
    began: Instant,
    waited: Option<Duration>,
}

impl Watch {
    pub fn begin() -> Watch {
        Watch {
            began: Instant::now(),
            waited: waited(),
        }
    }

    /// Returns the run queue delay and the wall time since `begin`, if available.
    pub fn end(self) -> Option<(Duration, Duration)> {
        let waited = waited()?.saturating_sub(self.waited?);
        Some((waited, self.began.elapsed()))
    }
}

impl CpuContention {
    pub fn warning(&self) -> Option<String> {
        let waited = self.waited.filter(|share| *share > WAITED_MAX)?;
        let advice = match self.is_realtime {
            true => "measure again when the host is idle",
            false => "measure again when the host is idle, or as root with --realtime",
        };
        Some(format!(
            "the CPUs were busy: the measuring threads waited {:.0}% of the time to run, which \
             counts as disk latency; {advice}",
            waited * 100.0
        ))
    }
}
