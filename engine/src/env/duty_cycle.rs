//! Pauses between the steps of upkeep that nobody waits for, while clients write. A write to the
//! log waits behind each write of upkeep, and on a rationed disk those would use up the ration.

use std::time::Duration;

use super::task::now_ns;

/// A step that has stalled says little about the next.
const PAUSE_MAX: Duration = Duration::from_millis(250);

pub(crate) struct DutyCycle {
    /// A pause takes this many times as long as the step before it.
    pause_times: u32,
    began_ns: u64,
    /// A number that rises with the clients' writes, as it was before the last pause.
    writes: u64,
}

impl DutyCycle {
    pub fn new(pause_times: u32, writes: u64) -> Self {
        Self {
            pause_times,
            began_ns: now_ns(),
            writes,
        }
    }

    pub fn took(&self) -> Duration {
        Duration::from_nanos(now_ns() - self.began_ns)
    }

    /// Ends a step. Calls `pause` if the count of `writes` has changed since the last step.
    pub async fn step(&mut self, writes: u64, pause: impl AsyncFnOnce(Duration)) {
        if std::mem::replace(&mut self.writes, writes) != writes {
            pause((self.took() * self.pause_times).min(PAUSE_MAX)).await;
        }
        self.began_ns = now_ns();
    }
}
