//! How far away other members are. Work that is batched waits for its predecessor where members are
//! near, and overlaps with it where they are far. Only speed depends on this.

use std::time::Duration;

/// From this round trip on, waiting for one costs more than the CPU that a larger batch saves.
pub const FAR: Duration = Duration::from_millis(1);

/// Between far members, so many batches may begin in one round trip.
pub const BATCHES_PER_ROUND_TRIP: u32 = 5;

const HOLD_MAX: Duration = Duration::from_millis(5);

/// A sample is forgotten after one to two times this many calm ones.
const WINDOW: u32 = 256;

/// The longest time by which a batch begins after its predecessor.
pub fn hold_max(round_trip: Duration) -> Duration {
    match round_trip < FAR {
        true => HOLD_MAX,
        false => HOLD_MAX.min(round_trip / BATCHES_PER_ROUND_TRIP),
    }
}

/// The least of the recent samples, which leaves out the time in queues.
#[derive(Debug, Default)]
pub struct RoundTrip {
    /// The shortest round trip of the current window and the one before.
    least: [Option<Duration>; 2],
    samples: u32,
}

impl RoundTrip {
    /// A sample that is not calm may have stood in a queue, so it can only lower the estimate.
    pub fn note(&mut self, took: Duration, is_calm: bool) {
        if !is_calm {
            if self.get().is_some_and(|least| took < least) {
                self.least[0] = Some(took);
            }
            return;
        }
        if self.samples == WINDOW {
            (self.least, self.samples) = ([None, self.least[0]], 0);
        }
        self.samples += 1;
        self.least[0] = Some(self.least[0].map_or(took, |least| least.min(took)));
    }

    pub fn get(&self) -> Option<Duration> {
        self.least.into_iter().flatten().min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trip_ignores_a_busy_spell_but_follows_a_lasting_change() {
        let mut round_trip = RoundTrip::default();
        round_trip.note(FAR, true);
        for expected in [FAR, 20 * FAR] {
            (0..WINDOW).for_each(|_| round_trip.note(20 * FAR, true));
            assert_eq!(round_trip.get(), Some(expected));
        }
    }
}
