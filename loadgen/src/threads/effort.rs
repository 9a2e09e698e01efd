//! Tells whether a thread of the generator had time to spare.

use std::time::{Duration, Instant};

use procfs::FromRead;
use procfs::process::Schedstat;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

/// A thread that is idle for less than a tenth of the time holds the load back.
const BUSY_MAX: f64 = 0.9;

/// How a thread spent a measurement, in fractions of its length.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Effort {
    pub running: f64,
    /// Ready to run, while others had the CPUs.
    pub waiting_for_cpu: f64,
}

impl Effort {
    fn busy(self) -> f64 {
        self.running + self.waiting_for_cpu
    }

    /// The effort of the busier of two threads.
    pub fn max(self, other: Effort) -> Effort {
        if other.busy() > self.busy() {
            other
        } else {
            self
        }
    }

    pub fn is_limit(self) -> bool {
        self.busy() > BUSY_MAX
    }

    /// What a report says if the generator was the limit.
    pub fn warning(self) -> Option<String> {
        let percent = |part: f64| (part * 100.0).min(100.0).round();
        let (running, waiting) = (percent(self.running), percent(self.waiting_for_cpu));
        let advice = match self.waiting_for_cpu > 1.0 - BUSY_MAX {
            true => format!(" and waited for a CPU for {waiting}%. Give it CPUs of its own"),
            false => ". Give it more --threads".to_owned(),
        };
        self.is_limit().then(|| {
            format!(
                "The load generator was the limit, so the server may be faster. Its busiest \
                 thread ran for {running}% of the time{advice}."
            )
        })
    }
}

/// Measures the calling thread.
#[derive(Clone, Copy, Debug)]
pub struct EffortClock {
    at: Instant,
    ran: Duration,
    waited: Duration,
}

/// How long this thread has waited for a CPU. `None` on kernels without scheduler statistics.
pub fn waited() -> Option<Duration> {
    let counts = Schedstat::from_file("/proc/thread-self/schedstat").ok()?;
    Some(Duration::from_nanos(counts.run_delay))
}

impl EffortClock {
    pub fn now() -> EffortClock {
        EffortClock {
            at: Instant::now(),
            ran: Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default(),
            waited: waited().unwrap_or_default(),
        }
    }

    /// The effort since this reading, which the same thread must have taken.
    pub fn elapsed(self) -> Effort {
        let now = EffortClock::now();
        let length = (now.at - self.at).max(Duration::from_millis(1));
        Effort {
            running: (now.ran - self.ran).div_duration_f64(length),
            waiting_for_cpu: now
                .waited
                .saturating_sub(self.waited)
                .div_duration_f64(length),
        }
    }
}
