//! When each operation of one thread is due. A backlog is a range of numbers, and takes no memory.

use std::time::{Duration, Instant};

use super::schedule::Schedule;
use crate::threads::Share;

pub(super) struct Timetable {
    pub schedule: Schedule,
    pub share: Share,
    /// Runs at the schedule's first rate, and ends at `start`.
    pub warmup: Duration,
    pub start: Instant,
    pub duration: Duration,
}

impl Timetable {
    pub fn end(&self) -> Instant {
        self.start + self.duration
    }

    /// When this thread's operation `place` is due. For those beyond the last, that is the end.
    pub fn due(&self, place: u64) -> Instant {
        let Some(rate) = self.schedule.first() else {
            return self.end();
        };
        let number = self.share.nth(place as usize) as u64;
        let warming = (rate * self.warmup.as_secs_f64()) as u64;
        match number.checked_sub(warming) {
            Some(number) => {
                self.start
                    + self
                        .schedule
                        .time_of(number, self.duration)
                        .min(self.duration)
            }
            None => self.start - Duration::from_secs_f64((warming - number) as f64 / rate),
        }
    }

    /// How many operations are due before `at`, given that at least `known` are.
    pub fn count_before(&self, at: Instant, known: u64) -> u64 {
        let (at, mut count, mut stride) = (at.min(self.end()), known, 1);
        while stride > 0 {
            if self.due(count + stride - 1) < at {
                count += stride;
                stride *= 2;
            } else {
                stride /= 2;
            }
        }
        count
    }

    /// The ends of the warm-up and of each step.
    pub fn boundaries(&self) -> impl Iterator<Item = Instant> {
        let steps = self.schedule.parts().len().max(1) as u32;
        (0..=steps).map(move |step| self.start + self.duration * step / steps)
    }
}
