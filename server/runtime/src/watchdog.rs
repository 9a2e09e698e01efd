//! A thread that detects stalled cores. `node` starts it, spawns a [`Pulse`] on every core and
//! supplies the handler that terminates the node. Metrics read the counters.
//!
//! Each core increments a heartbeat counter from a timer. If that is unchanged for
//! [`WatchdogConfig::stall_checks`] checks, the watchdog counts a stall and wakes the core. After
//! [`WatchdogConfig::give_up_checks`] it calls the handler. Counting checks instead of time avoids
//! false alarms after the machine was suspended.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Duration;

use crossbeam::utils::CachePadded;
use engine::env::task::next_period;
use engine::ids::CoreId;
use futures::FutureExt;
use futures::task::AtomicWaker;

/// Watchdog intervals and thresholds.
#[derive(Clone, Copy, Debug)]
pub struct WatchdogConfig {
    /// Interval between a core's heartbeats.
    pub pulse: Duration,
    /// Interval between checks.
    pub check: Duration,
    /// Checks without a pulse after which a core counts as stalled and is woken. At least 1.
    pub stall_checks: u32,
    /// Checks without a pulse after which the handler is called.
    pub give_up_checks: u32,
}

impl Default for WatchdogConfig {
    /// Counts a stall after 2 s and calls the handler after 60 s.
    fn default() -> Self {
        Self {
            pulse: Duration::from_millis(500),
            check: Duration::from_millis(1000),
            stall_checks: 2,
            give_up_checks: 60,
        }
    }
}

/// One core's counters.
#[derive(Default)]
struct Heart {
    beats: AtomicU64,
    stalls: AtomicU64,
    task: AtomicWaker,
}

/// One core's heartbeat task.
pub struct Pulse {
    hearts: Arc<[CachePadded<Heart>]>,
    core: CoreId,
    period: Duration,
}

/// The watchdog thread, which is stopped on drop.
#[derive(Debug)]
pub struct Watchdog {
    stop: Option<Sender<()>>,
    thread: Option<thread::JoinHandle<()>>,
}

/// A shared, read-only view of the counters, for metrics.
#[derive(Clone)]
pub struct StallCounts(Arc<[CachePadded<Heart>]>);

impl StallCounts {
    /// Number of stalls detected on `core` since startup.
    pub fn stalls(&self, core: CoreId) -> u64 {
        self.0
            .get(usize::from(core.0))
            .map_or(0, |heart| heart.stalls.load(Ordering::Relaxed))
    }

    /// Number of heartbeats of `core` since startup.
    #[cfg(test)]
    pub fn beats(&self, core: CoreId) -> u64 {
        self.0
            .get(usize::from(core.0))
            .map_or(0, |heart| heart.beats.load(Ordering::Relaxed))
    }
}

/// Starts the watchdog for `cores` cores. Monitoring of a core begins with the first beat of its
/// [`Pulse`]. `give_up` runs on the watchdog thread, at most once per stall, with the core and its
/// number of missed checks.
///
/// # Errors
/// The thread could not be spawned.
pub fn watch(
    config: WatchdogConfig,
    cores: u16,
    give_up: impl FnMut(CoreId, u32) + Send + 'static,
) -> std::io::Result<(Watchdog, Vec<Pulse>, StallCounts)> {
    let hearts: Arc<[CachePadded<Heart>]> = (0..cores).map(|_| CachePadded::default()).collect();
    let (stop, stopped) = channel::<()>();
    let watched = hearts.clone();
    let thread = thread::Builder::new()
        .name("stoa-watchdog".to_string())
        .spawn(move || {
            let mut round = Round::new(config, watched, give_up);
            while stopped.recv_timeout(config.check) == Err(RecvTimeoutError::Timeout) {
                round.check();
            }
        })
        .map_err(crate::background::spawn_error)?;
    let pulse = |core| Pulse {
        hearts: hearts.clone(),
        core: CoreId(core),
        period: config.pulse,
    };
    let pulses = (0..cores).map(pulse).collect();
    let watchdog = Watchdog {
        stop: Some(stop),
        thread: Some(thread),
    };
    Ok((watchdog, pulses, StallCounts(hearts)))
}

impl Pulse {
    /// Emits heartbeats forever. Spawn it on its core and keep it alive as long as the watchdog,
    /// which would treat a dropped task as a stall.
    pub async fn run(self) {
        let heart = &self.hearts[usize::from(self.core.0)];
        loop {
            heart.beats.fetch_add(1, Ordering::Relaxed);
            let mut timer = pin!(next_period(self.period, self.core));
            poll_fn(|cx| {
                heart.task.register(cx.waker());
                timer.poll_unpin(cx).map(|_| ())
            })
            .await;
        }
    }
}

impl Drop for Pulse {
    fn drop(&mut self) {
        // Drop the waker here so that no other thread ends up with the last reference to the task.
        self.hearts[usize::from(self.core.0)].task.take();
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        self.stop = None;
        if let Some(thread) = self.thread.take() {
            // Only the handler can panic, and that panic was already reported.
            let _ = thread.join();
        }
    }
}

/// The watchdog thread's state between checks.
struct Round<F> {
    config: WatchdogConfig,
    hearts: Arc<[CachePadded<Heart>]>,
    /// Per core: the last heartbeat count and for how many checks it has been unchanged.
    seen: Vec<(u64, u32)>,
    give_up: F,
}

impl<F: FnMut(CoreId, u32)> Round<F> {
    fn new(config: WatchdogConfig, hearts: Arc<[CachePadded<Heart>]>, give_up: F) -> Self {
        let seen = vec![(0, 0); hearts.len()];
        Self {
            config,
            hearts,
            seen,
            give_up,
        }
    }

    fn check(&mut self) {
        for (i, heart) in self.hearts.iter().enumerate() {
            let beats = heart.beats.load(Ordering::Relaxed);
            let (last, standing) = &mut self.seen[i];
            if beats != *last || beats == 0 {
                (*last, *standing) = (beats, 0);
                continue;
            }
            *standing += 1;
            if *standing == self.config.stall_checks {
                heart.stalls.fetch_add(1, Ordering::Relaxed);
            }
            if *standing >= self.config.stall_checks {
                heart.task.wake();
            }
            if *standing == self.config.give_up_checks {
                (self.give_up)(CoreId(i as u16), *standing);
            }
        }
    }
}

#[cfg(test)]
mod tests;
