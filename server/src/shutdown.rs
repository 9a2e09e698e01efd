//! Signal handling and service manager notifications. Used by `main.rs` and boot.
//!
//! `sd-notify` 0.5 is not used because it reaches no abstract socket, and may block.

use std::io;
use std::mem::MaybeUninit;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};
use runtime::timer::Sleep;
use rustix::process::{Signal, getpid, kill_process};

use crate::fatal::{self, Exit};

/// The stop signals, which are blocked and can be received synchronously.
#[derive(Debug)]
pub struct Signals(Vec<libc::c_int>);

/// How often `exit_on_signal_during` checks whether its work has finished.
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// How often `unless_stopped` looks for a signal.
const POLL_EVERY: Duration = Duration::from_millis(100);

/// Makes a debug build re-execute itself, so that tests need not provoke a checkpoint transfer.
fn reexec_signal() -> libc::c_int {
    libc::SIGRTMIN()
}

/// Signals that terminate a process by default but have no use here. They come from operator
/// mistakes or from inherited timers and limits. etcd ignores them too.
const UNUSED_SIGNALS: [libc::c_int; 9] = [
    libc::SIGUSR1,
    libc::SIGUSR2,
    libc::SIGALRM,
    libc::SIGVTALRM,
    libc::SIGPROF,
    libc::SIGXCPU,
    libc::SIGXFSZ,
    libc::SIGIO,
    libc::SIGPWR,
];

/// Ignores unused signals, including real-time ones, that would otherwise terminate the process.
pub fn ignore_unused_signals() {
    // `SIGRTMIN` already excludes the real-time signals that the C library reserves.
    let real_time = libc::SIGRTMIN() + 1..=libc::SIGRTMAX();
    for signal in UNUSED_SIGNALS.into_iter().chain(real_time) {
        ignore(signal);
    }
}

/// Keeps a terminal from suspending the process, by Ctrl-Z or for its output.
pub fn ignore_job_control() {
    ignore(libc::SIGTSTP);
    ignore(libc::SIGTTOU);
}

/// Returns whether the signal was ignored already.
fn ignore(signal: libc::c_int) -> bool {
    // SAFETY: `SIG_IGN` installs no handler and affects no other signal. The call fails only for
    // invalid signal numbers.
    unsafe { libc::signal(signal, libc::SIG_IGN) == libc::SIG_IGN }
}

impl Signals {
    /// Blocks SIGTERM and SIGINT in this thread and the threads it spawns later. Call it first in
    /// `main`.
    pub fn block() -> io::Result<Self> {
        Self::block_with(cfg!(debug_assertions).then(reexec_signal))
    }

    /// Like [`Self::block`], for a command that must clean up however it is stopped. SIGQUIT stops
    /// it too, and so does SIGHUP unless that is ignored, as under `nohup`.
    pub fn block_for_cleanup() -> io::Result<Self> {
        ignore_unused_signals();
        ignore(reexec_signal());
        // Linux queues a blocked signal even while it is ignored.
        let hangup = (!ignore(libc::SIGHUP)).then_some(libc::SIGHUP);
        Self::block_with(hangup.into_iter().chain([libc::SIGQUIT]))
    }

    fn block_with(others: impl IntoIterator<Item = libc::c_int>) -> io::Result<Self> {
        let signals = Vec::from_iter(others.into_iter().chain([libc::SIGTERM, libc::SIGINT]));
        let set = set_of(&signals);
        // SAFETY: `set` is an initialised signal set that outlives the call, and a null pointer
        // for the old mask is allowed.
        let status =
            unsafe { libc::pthread_sigmask(libc::SIG_BLOCK, &raw const set, std::ptr::null_mut()) };
        match status {
            0 => Ok(Self(signals)),
            errno => Err(io::Error::from_raw_os_error(errno)),
        }
    }

    /// Runs `work` and exits cleanly if a stop signal arrives meanwhile. For long, restartable
    /// steps that run before the signal thread exists.
    pub fn exit_on_signal_during<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        std::thread::scope(|scope| {
            let working = std::thread::Builder::new().spawn_scoped(scope, work);
            let working = working.unwrap_or_else(|error| {
                let why = runtime::background::spawn_error(error).to_string();
                fatal::exit(&Exit::ExecutorsFailed(why))
            });
            while !working.is_finished() {
                if let Some(signal) = wait_for_signal(&self.0, LOOK_EVERY) {
                    tracing::info!(signal, "received signal; shutting down");
                    fatal::exit_cleanly();
                }
            }
            let done = working.join();
            done.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// Runs `work` on the caller's executor. Drops it and returns `None` if a stop signal arrives.
    pub async fn unless_stopped<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let stopped = async {
            while wait_for_signal(&self.0, Duration::ZERO).is_none() {
                Sleep::new(POLL_EVERY).await;
            }
        };
        match select(pin!(work), pin!(stopped)).await {
            Either::Left((done, _)) => Some(done),
            Either::Right(_) => None,
        }
    }

    /// Starts a thread that calls `stop` with etcd's name for the first signal, and forces an exit
    /// ([`Exit::StopTimedOut`]) after `grace`. Further signals are ignored, as in etcd, because
    /// service managers and process groups send several.
    pub fn listen(
        self,
        grace: Duration,
        stop: impl FnOnce(&str) + Send + 'static,
    ) -> io::Result<()> {
        let watch = move || {
            let first = loop {
                if let Some(signal) = wait_for_signal(&self.0, Duration::from_secs(3600)) {
                    break signal;
                }
            };
            // A signal that stays pending also stops a re-execution that is under way.
            let _ = kill_process(getpid(), Signal::TERM);
            tracing::info!(signal = first, "received signal; shutting down");
            stop(first);
            std::thread::sleep(grace);
            fatal::exit(&Exit::StopTimedOut(grace))
        };
        std::thread::Builder::new()
            .name("stoa-signals".to_owned())
            .spawn(watch)
            .map_err(runtime::background::spawn_error)
            .map(drop)
    }
}

/// Waits up to `time` for a stop signal and returns etcd's name for it. `None` on timeout or if
/// another signal's handler interrupts the wait.
fn wait_for_signal(signals: &[libc::c_int], time: Duration) -> Option<&'static str> {
    let set = set_of(signals);
    let limit = libc::timespec {
        tv_sec: time.as_secs() as libc::time_t,
        tv_nsec: libc::c_long::from(time.subsec_nanos() as i32),
    };
    // SAFETY: both are initialised and outlive the call; a null pointer for the signal's details is
    // allowed.
    match unsafe { libc::sigtimedwait(&raw const set, std::ptr::null_mut(), &raw const limit) } {
        libc::SIGTERM => Some("terminated"),
        libc::SIGINT => Some("interrupt"),
        libc::SIGHUP => Some("hangup"),
        libc::SIGQUIT => Some("quit"),
        other if other == reexec_signal() => crate::reexec::request(None),
        _ => None,
    }
}

fn set_of(signals: &[libc::c_int]) -> libc::sigset_t {
    let mut set = MaybeUninit::uninit();
    // SAFETY: `sigemptyset` initialises the set it is given; `sigaddset` gets an initialised set
    // and signal numbers that exist.
    unsafe {
        libc::sigemptyset(set.as_mut_ptr());
        for signal in signals {
            libc::sigaddset(set.as_mut_ptr(), *signal);
        }
        set.assume_init()
    }
}

/// `sd_notify` state: the server is serving clients.
pub const SERVING: &str = "READY=1";

/// `sd_notify` state: the server is shutting down.
pub const STOPPING: &str = "STOPPING=1";

/// Sends a state to the service manager, if `NOTIFY_SOCKET` names one. Units of `Type=notify` wait
/// for [`SERVING`].
pub fn notify(state: &str) -> io::Result<()> {
    match std::env::var_os("NOTIFY_SOCKET") {
        Some(path) if !path.is_empty() => send(path.as_bytes(), state),
        _ => Ok(()),
    }
}

/// Sends to the socket at `path`. A leading `@` denotes an abstract socket.
fn send(path: &[u8], state: &str) -> io::Result<()> {
    let address = match path.strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(std::ffi::OsStr::from_bytes(path))?,
    };
    let socket = UnixDatagram::unbound()?;
    // A service manager that does not read must not block startup.
    socket.set_nonblocking(true)?;
    socket.send_to_addr(state.as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests;
