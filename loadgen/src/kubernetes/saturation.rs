//! Measures how far a thread of the generator may have delayed what it measured. A relist can
//! saturate it for seconds, which its mean effort does not show.

use std::cell::Cell;
use std::time::{Duration, Instant};

use super::cluster::Cluster;
use crate::threads::{Effort, EffortClock};

const INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, Default)]
pub struct Saturation {
    /// Until the end of the load.
    pub effort: Effort,
    /// The longest stretch in which the thread had no time to spare, or did not run.
    pub longest: Duration,
}

impl Saturation {
    pub fn max(self, other: Saturation) -> Saturation {
        Saturation {
            effort: self.effort.max(other.effort),
            longest: self.longest.max(other.longest),
        }
    }

    /// Keeps `result` up to date for the calling thread, until it is dropped.
    pub async fn measure(cluster: &Cluster, result: &Cell<Saturation>) {
        let (whole, mut stretch) = (EffortClock::now(), Duration::ZERO);
        let mut found = Saturation::default();
        loop {
            result.set(found);
            let (began, clock) = (Instant::now(), EffortClock::now());
            tokio::time::sleep(INTERVAL).await;
            match clock.elapsed().is_limit() || began.elapsed() > 2 * INTERVAL {
                true => stretch += began.elapsed(),
                false => stretch = Duration::ZERO,
            }
            found.longest = found.longest.max(stretch);
            if !cluster.is_over_at(began) {
                found.effort = whole.elapsed();
            }
        }
    }
}
