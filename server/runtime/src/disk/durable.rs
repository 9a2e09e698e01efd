//! Selects the durable write method from recent latencies, for disks opened with
//! [`super::DirectDisk::with_adaptive_sync`].
//!
//! A write with `RWF_DSYNC` is a single request and uses the least CPU. But if the device has a
//! write cache and no FUA, the kernel completes it on a kernel worker, which can wait milliseconds
//! for a CPU on a busy host. A write followed by a sync runs on this process's threads, which
//! request short time slices (`time_slice`). The winner depends on the device and on changing
//! host load, so the chooser periodically tries the other method for a few writes and keeps the
//! faster.

use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How one write becomes durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum SyncMethod {
    /// The write carries `RWF_DSYNC`.
    #[default]
    Dsync,
    /// A plain write, then a sync of the file.
    WriteSync,
}

/// Writes per measurement window.
const WINDOW: usize = 32;
/// Writes per trial of the other method.
const TRIAL: usize = 16;
/// Maximum windows between trials. At this spacing trials cost under 1%, even if the other method
/// is three times slower.
const PAUSE_MAX: u32 = 128;
/// The slowest `1 / OUTLIERS` of the samples are discarded as noise from other processes.
const OUTLIERS: usize = 16;

/// All cores write to the same device, so they share their trials.
pub(super) fn chooser() -> MutexGuard<'static, Chooser> {
    static SHARED: LazyLock<Mutex<Chooser>> = LazyLock::new(Mutex::default);
    SHARED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Selection state for a disk.
#[derive(Debug, Default)]
pub(super) struct Chooser {
    way: SyncMethod,
    /// Write latencies of the current window or trial, in microseconds.
    times: Vec<u64>,
    /// Mean latency of the last complete window of `way`, in microseconds.
    mean: u64,
    /// Whether a trial of the other method is in progress.
    trying: bool,
    /// The windows after this one until the next trial.
    left: u32,
    /// The trials in a row that the other method has lost.
    losses: u32,
}

impl Chooser {
    /// The method to use for the next write.
    pub(super) fn way(&self) -> SyncMethod {
        match (self.way, self.trying) {
            (way, false) => way,
            (SyncMethod::Dsync, true) => SyncMethod::WriteSync,
            (SyncMethod::WriteSync, true) => SyncMethod::Dsync,
        }
    }

    /// Records the latency of a durable write that used `way`.
    pub(super) fn took(&mut self, way: SyncMethod, time: Duration) {
        // Ignore a write that was in flight when the method changed.
        if way != self.way() {
            return;
        }
        self.times.push(time.as_micros() as u64);
        let wanted = if self.trying { TRIAL } else { WINDOW };
        if self.times.len() < wanted && !self.has_lost() {
            return;
        }
        let mean = mean(&mut self.times);
        self.times.clear();
        if self.trying {
            self.judge(mean);
        } else {
            self.window(mean);
        }
    }

    /// Whether the trial, minus its slowest write, has already taken longer than `TRIAL` writes
    /// with the current method. Finishing it would only delay clients.
    fn has_lost(&self) -> bool {
        let longest = self.times.iter().max().copied().unwrap_or(0);
        let all: u64 = self.times.iter().sum();
        self.trying && all - longest > self.mean * TRIAL as u64
    }

    fn window(&mut self, mean: u64) {
        // Latency doubled, so the host or disk may have changed. Start a trial after two more
        // windows, since any method would beat this one if it was only a hiccup.
        if self.mean > 0 && mean > 2 * self.mean {
            self.left = self.left.min(2);
        }
        (self.mean, self.trying) = (mean, self.left == 0);
        self.left = self.left.saturating_sub(1);
    }

    fn judge(&mut self, tried: u64) {
        let is_quicker = match self.way {
            // Write-then-sync takes three wake-ups instead of one, so it must win by a margin.
            SyncMethod::Dsync => 2 * tried < self.mean,
            SyncMethod::WriteSync => tried < self.mean + self.mean / 2,
        };
        if is_quicker {
            (self.way, self.mean) = (self.way(), tried);
        }
        self.losses = u32::from(!is_quicker) * (self.losses + 1).min(PAUSE_MAX.ilog2());
        (self.trying, self.left) = (false, (1 << self.losses) - 1);
    }
}

/// The mean without the slowest outliers. Requires at least two samples.
fn mean(times: &mut [u64]) -> u64 {
    times.sort_unstable();
    let counted = &times[..times.len() - times.len().div_ceil(OUTLIERS)];
    counted.iter().sum::<u64>() / counted.len() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates `writes` writes that take `cost` microseconds. Returns how many used `way`.
    fn write(
        chooser: &mut Chooser,
        writes: u64,
        way: SyncMethod,
        cost: impl Fn(SyncMethod, u64) -> u64,
    ) -> u64 {
        let mut count = 0;
        for number in 0..writes {
            let chosen = chooser.way();
            count += u64::from(chosen == way);
            chooser.took(chosen, Duration::from_micros(cost(chosen, number)));
        }
        count
    }

    fn idle(way: SyncMethod, _: u64) -> u64 {
        match way {
            SyncMethod::Dsync => 100,
            SyncMethod::WriteSync => 130,
        }
    }

    /// Models a busy host, where every third `RWF_DSYNC` write waits for a CPU.
    fn busy(way: SyncMethod, number: u64) -> u64 {
        match way {
            SyncMethod::Dsync if number.is_multiple_of(3) => 4000,
            way => idle(way, number),
        }
    }

    #[test]
    fn idle_host_and_throttled_disk_keep_dsync() {
        let limited = |way, _| match way {
            SyncMethod::Dsync => 6_600,
            SyncMethod::WriteSync => 19_800,
        };
        let mut chooser = Chooser::default();
        assert!(write(&mut chooser, 100_000, SyncMethod::Dsync, idle) > 99_000);
        let mut chooser = Chooser::default();
        assert!(write(&mut chooser, 100_000, SyncMethod::Dsync, limited) > 99_000);
    }

    #[test]
    fn busy_host_switches_to_write_sync_and_back() {
        let mut chooser = Chooser::default();
        write(&mut chooser, 10_000, SyncMethod::Dsync, idle);
        assert!(write(&mut chooser, 10_000, SyncMethod::WriteSync, busy) > 9_500);
        assert!(write(&mut chooser, 20_000, SyncMethod::Dsync, idle) > 14_000);
    }

    #[test]
    fn losing_trial_ends_early() {
        let mut chooser = Chooser::default();
        write(&mut chooser, 10_000, SyncMethod::Dsync, idle);
        write(&mut chooser, 10_000, SyncMethod::Dsync, busy);
        let always = |way, _| match way {
            SyncMethod::Dsync => 4000,
            SyncMethod::WriteSync => 130,
        };
        assert!(write(&mut chooser, 10_000, SyncMethod::Dsync, always) < 30);
    }

    #[test]
    fn single_slow_write_does_not_switch_method() {
        let mut chooser = Chooser::default();
        let hiccup = |way, number: u64| match number % 40 {
            7 => 20_000,
            _ => idle(way, number),
        };
        assert!(write(&mut chooser, 100_000, SyncMethod::Dsync, hiccup) > 95_000);
    }

    #[test]
    fn slow_spell_that_is_over_does_not_switch_method() {
        let spell = |way, number: u64| idle(way, number) * if number % 1000 < 20 { 10 } else { 1 };
        let mut chooser = Chooser::default();
        let others = write(&mut chooser, 100_000, SyncMethod::WriteSync, spell);
        assert!(others < 2_500, "{others}");
    }

    #[test]
    fn samples_from_previous_method_are_ignored() {
        let mut chooser = Chooser::default();
        write(&mut chooser, WINDOW as u64, SyncMethod::Dsync, idle);
        assert_eq!(chooser.way(), SyncMethod::WriteSync, "the first trial");
        for _ in 0..TRIAL {
            chooser.took(SyncMethod::Dsync, Duration::from_micros(1));
        }
        assert_eq!(chooser.way(), SyncMethod::WriteSync, "the trial goes on");
    }
}
