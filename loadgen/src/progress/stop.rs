//! Ctrl-C, SIGTERM and SIGHUP handling.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::flag::register_conditional_shutdown;
use signal_hook::iterator::Signals;
use tokio::sync::watch;

/// The shell's conventional exit code for Ctrl-C.
const ENDED_BY_SIGNAL: i32 = 130;

/// The process-wide instance that the signal handlers set.
static SIGNAL_STOP: Mutex<Option<Stop>> = Mutex::new(None);

/// A request to stop the run. The first Ctrl-C or SIGTERM sets it, so that the run can report
/// partial results. The second exits immediately with code 130.
#[derive(Clone, Copy, Debug)]
pub struct Stop {
    state: &'static StopState,
}

/// The stop state, kept both as an atomic for cheap polling and as a channel for async waiters.
#[derive(Debug)]
struct StopState {
    flag: AtomicBool,
    sender: watch::Sender<bool>,
}

/// Whether the process ignores `signal`, as it does SIGHUP under `nohup`.
fn is_ignored(signal: i32) -> bool {
    let status = procfs::process::Process::myself().and_then(|it| it.status());
    !status.is_ok_and(|it| it.sigign >> (signal - 1) & 1 == 0)
}

impl Stop {
    /// Installs the signal handlers; further calls in this process return the same `Stop`.
    ///
    /// # Errors
    /// When the handlers cannot be installed.
    pub fn listen() -> io::Result<Stop> {
        let mut installed = SIGNAL_STOP.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(stop) = *installed {
            return Ok(stop);
        }
        let stop = Stop::without_signals();
        let signalled = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM] {
            // Order matters: the shutdown handler must run before the flag is set, so that only the
            // second signal exits. It exits inside the handler, so a hung thread cannot block it.
            register_conditional_shutdown(signal, ENDED_BY_SIGNAL, signalled.clone())?;
            signal_hook::flag::register(signal, signalled.clone())?;
        }
        let mut signals = Signals::new([SIGINT, SIGTERM])?;
        // A closing terminal may send SIGHUP twice, so it never counts as the second signal.
        if !is_ignored(SIGHUP) {
            signals.add_signal(SIGHUP)?;
        }
        let forward = move || {
            for _ in signals.forever() {
                stop.set();
            }
        };
        std::thread::Builder::new()
            .name("signals".to_owned())
            .spawn(forward)?;
        *installed = Some(stop);
        Ok(stop)
    }

    /// Creates a `Stop` that ignores signals and is set only by [`Stop::set`]. Leaks a small
    /// allocation.
    pub fn without_signals() -> Stop {
        let state = StopState {
            flag: AtomicBool::new(false),
            sender: watch::Sender::new(false),
        };
        Stop {
            state: Box::leak(Box::new(state)),
        }
    }

    /// The flag behind [`Stop::is_set`], for code that does not use this type.
    #[cfg(any(test, feature = "benches"))]
    pub fn flag(self) -> &'static AtomicBool {
        &self.state.flag
    }

    /// Whether a stop was requested. Cheap enough to call before every operation.
    pub fn is_set(self) -> bool {
        // Relaxed suffices: the flag publishes no other data.
        self.state.flag.load(Ordering::Relaxed)
    }

    pub fn set(self) {
        self.state.flag.store(true, Ordering::Relaxed);
        self.state.sender.send_replace(true);
    }

    /// Waits for a stop request. Returns immediately if there already was one.
    pub async fn wait(self) {
        let mut receiver = self.state.sender.subscribe();
        // Cannot fail: the sender is never dropped.
        let _ = receiver.wait_for(|state| *state).await;
    }
}
