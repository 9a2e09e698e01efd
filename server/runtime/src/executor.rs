//! Validates the CPU configuration, starts one executor thread per core and reports when one exits.
//! Used by `node`, tests and benches.
//!
//! A panicking task terminates its executor. The other cores cannot continue without it, so
//! [`Executors::wait`] reports the first exit and its cause.

use std::any::Any;
use std::fmt;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::Duration;

use engine::ids::CoreId;
use rustix::process::{Resource, getrlimit};
use rustix::thread::CpuSet;

use super::driver::Driver;
use super::{local, on_glommio, time_slice};

pub use super::task::spawn as spawn_scheduled;

/// Locked memory sufficient for a ring, on kernels that charge rings to `RLIMIT_MEMLOCK`.
const LOCKED_MEMORY_BYTES: u64 = 512 << 10;

/// What runs the tasks and does the I/O.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Runtime {
    /// [`Runtime::Uring`], or [`Runtime::Epoll`] where io_uring is unavailable.
    #[default]
    Auto,
    Glommio,
    /// Stoa's own executor on io_uring.
    Uring,
    /// Stoa's own executor on epoll, with threads for file I/O.
    Epoll,
}

impl Runtime {
    pub const ALL: [Self; 4] = [Self::Auto, Self::Glommio, Self::Uring, Self::Epoll];

    /// The value of `--runtime`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Glommio => "glommio",
            Self::Uring => "uring",
            Self::Epoll => "epoll",
        }
    }

    /// Checks that this host can run it.
    ///
    /// # Errors
    /// A message with the cause and how to fix it.
    pub fn check(self) -> Result<(), String> {
        if self == Self::Glommio && !Path::new("/proc/self/fd").is_dir() {
            return Err("--runtime glommio needs /proc; mount it or use --runtime auto".to_owned());
        }
        match self {
            Self::Auto | Self::Epoll => Ok(()),
            Self::Glommio | Self::Uring => check_io_uring()
                .map_err(|why| format!("--runtime {} needs io_uring: {why}", self.name())),
        }
    }
}

impl FromStr for Runtime {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let found = Self::ALL.into_iter().find(|it| it.name() == text);
        found.ok_or("use auto, glommio, uring or epoll")
    }
}

/// One thread's executor.
pub(crate) enum Executor {
    Local(local::Executor),
    Glommio(on_glommio::Executor),
}

impl Executor {
    /// Pins this thread to `cpu`, if given, and creates its executor.
    pub(crate) fn new(runtime: Runtime, cpu: Option<usize>, spin: Duration) -> io::Result<Self> {
        if let Some(cpu) = cpu {
            let mut only = CpuSet::new();
            only.set(cpu);
            rustix::thread::sched_setaffinity(None, &only)?;
        }
        if let Err(error) = time_slice::ask() {
            tracing::info!(target: "debug", %error, "failed to set a short scheduler time slice");
        }
        let driver = match runtime {
            Runtime::Glommio => return on_glommio::Executor::new(cpu, spin).map(Self::Glommio),
            Runtime::Auto => Driver::new(),
            Runtime::Uring => Driver::on_uring(),
            Runtime::Epoll => Driver::on_epoll(),
        };
        local::Executor::on(driver?, spin).map(Self::Local)
    }

    /// Runs `future` and all spawned tasks until `future` completes.
    pub(crate) fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        match self {
            Self::Local(executor) => executor.block_on(future),
            Self::Glommio(executor) => executor.block_on(future),
        }
    }

    /// One executor of each backend that this host can run.
    #[cfg(test)]
    pub(crate) fn of_each_backend() -> impl Iterator<Item = Self> {
        let runtimes = [Runtime::Uring, Runtime::Glommio, Runtime::Epoll].into_iter();
        let runtimes = runtimes.filter(|runtime| runtime.check().is_ok());
        runtimes.map(|runtime| Self::new(runtime, None, Duration::ZERO).expect("an executor"))
    }
}

/// Which CPUs the executors run on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Pinning {
    /// Not pinned.
    #[default]
    Unbound,
    /// Pinned to these CPUs, one per core.
    Cpus(Vec<usize>),
}

#[derive(Clone, Debug)]
pub struct ExecutorConfig {
    /// Number of cores, at least 1.
    pub cores: u16,
    pub runtime: Runtime,
    pub pinning: Pinning,
    /// How long an idle executor polls for work before parking. 0 saves CPU. 100 us cuts the round
    /// trip between busy cores from about 80 us to 15 us, but keeps the CPU fully busy.
    pub spin_before_park: Duration,
}

impl ExecutorConfig {
    /// `cores` executors that do not spin and are not pinned.
    pub fn new(cores: u16) -> Self {
        Self {
            cores,
            runtime: Runtime::Auto,
            pinning: Pinning::Unbound,
            spin_before_park: Duration::ZERO,
        }
    }
}

/// A failure to start the executors.
#[derive(Debug, thiserror::Error)]
pub enum RuntimeError {
    /// The core count or CPU list is invalid.
    #[error("{0}")]
    Cpus(String),
    /// This host cannot run the chosen backend.
    #[error("{0}")]
    Unavailable(String),
    #[error("the executor of core {core} did not start: {why}")]
    Start { core: CoreId, why: String },
}

/// How an executor ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ending {
    /// Its body returned.
    Returned,
    /// A task panicked, with this message.
    Panicked(String),
}

/// The exit notification of one executor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CoreExit {
    pub core: CoreId,
    pub ending: Ending,
}

impl fmt::Display for CoreExit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.ending {
            Ending::Returned => write!(f, "core {} ended", self.core),
            Ending::Panicked(why) => write!(f, "core {} panicked: {why}", self.core),
        }
    }
}

#[derive(Debug)]
pub struct Executors {
    exits: Receiver<CoreExit>,
    threads: Vec<thread::JoinHandle<()>>,
}

/// Checks that io_uring is available. Without it, executors use epoll and file I/O threads, which
/// behave the same but cost more CPU.
///
/// # Errors
/// A message with the cause and how to fix it.
pub fn check_io_uring() -> Result<(), String> {
    Driver::on_uring()
        .map(drop)
        .map_err(|error| explain_io_uring_error(&error, &io_uring_sysctl(), locked_memory_bytes()))
}

/// Starts `config.cores` executors. Executor `i` runs `body(CoreId(i), inputs[i])` and exits when
/// that completes.
///
/// # Errors
/// The backend is unavailable, the CPU list is invalid or an executor fails to start.
///
/// # Panics
/// If the number of inputs differs from the number of cores.
pub fn start<I, F, Fut>(
    config: &ExecutorConfig,
    inputs: Vec<I>,
    body: F,
) -> Result<Executors, RuntimeError>
where
    I: Send + 'static,
    F: Fn(CoreId, I) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = ()> + 'static,
{
    assert_eq!(
        inputs.len(),
        usize::from(config.cores),
        "one input per core"
    );
    config.runtime.check().map_err(RuntimeError::Unavailable)?;
    let cpus = cpus(config)?;
    let body = Arc::new(body);
    let (exit, exits) = channel();
    let (started, starts) = channel();
    let mut threads = Vec::with_capacity(inputs.len());
    for ((i, input), cpu) in inputs.into_iter().enumerate().zip(cpus) {
        let core = CoreId(i as u16);
        let (body, exit, started) = (body.clone(), exit.clone(), started.clone());
        let (runtime, spin) = (config.runtime, config.spin_before_park);
        let thread = thread::Builder::new()
            .name(format!("stoa-core-{i}"))
            .spawn(move || {
                let made = || Executor::new(runtime, cpu, spin);
                run_core(core, made, &started, &exit, move || body(core, input));
            })
            .map_err(|e| RuntimeError::Start {
                core,
                why: crate::background::spawn_error(e).to_string(),
            })?;
        threads.push(thread);
    }
    drop(started);
    // Take one report per executor. The channel stays open while they run.
    for result in starts.iter().take(threads.len()) {
        result?;
    }
    Ok(Executors { exits, threads })
}

impl Executors {
    /// Blocks until an executor exits. Returns `None` once all have. After a panic or an
    /// unrequested exit, the caller must stop the process.
    pub fn wait(&self) -> Option<CoreExit> {
        self.exits.recv().ok()
    }

    /// Joins all executors and returns the exits not yet returned by `wait`.
    pub fn join(self) -> Vec<CoreExit> {
        let exits = self.exits.iter().collect();
        for thread in self.threads {
            // A panic was already caught and reported through the channel.
            let _ = thread.join();
        }
        exits
    }
}

fn run_core<Fut: Future<Output = ()> + 'static>(
    core: CoreId,
    executor: impl FnOnce() -> io::Result<Executor>,
    started: &Sender<Result<(), RuntimeError>>,
    exit: &Sender<CoreExit>,
    body: impl FnOnce() -> Fut,
) {
    let executor = match executor() {
        Ok(executor) => executor,
        Err(e) => {
            let why = e.to_string();
            let _ = started.send(Err(RuntimeError::Start { core, why }));
            return;
        }
    };
    let _ = started.send(Ok(()));
    let ending = run_body(executor, body);
    // If the receiver is gone, the process is already shutting down.
    let _ = exit.send(CoreExit { core, ending });
}

fn run_body<Fut: Future<Output = ()> + 'static>(
    executor: Executor,
    body: impl FnOnce() -> Fut,
) -> Ending {
    let run = AssertUnwindSafe(|| executor.block_on(async { body().await }));
    match catch_unwind(run) {
        Ok(()) => Ending::Returned,
        Err(panic) => {
            // Its tasks are in an unknown state: dropping them could panic again and abort the
            // process before the first reason is reported.
            std::mem::forget(executor);
            Ending::Panicked(panic_text(panic.as_ref()))
        }
    }
}

fn panic_text(panic: &(dyn Any + Send)) -> String {
    if let Some(text) = panic.downcast_ref::<&str>() {
        return (*text).to_string();
    }
    panic
        .downcast_ref::<String>()
        .cloned()
        .unwrap_or_else(|| "no message".to_string())
}

/// Validates the configuration and returns each core's CPU, or `None` if unpinned.
fn cpus(config: &ExecutorConfig) -> Result<Vec<Option<usize>>, RuntimeError> {
    let cores = usize::from(config.cores);
    if cores == 0 {
        return Err(RuntimeError::Cpus(
            "a node needs at least one core".to_string(),
        ));
    }
    let allowed = allowed_cpus();
    let Pinning::Cpus(cpus) = config.pinning.clone() else {
        return Ok(vec![None; cores]);
    };
    if cpus.len() != cores {
        let given = cpus.len();
        return Err(RuntimeError::Cpus(format!(
            "{given} CPUs are listed for {cores} cores"
        )));
    }
    if let Some(cpu) = cpus.iter().find(|cpu| !allowed.contains(cpu)) {
        let text = format!("CPU {cpu} is listed, but this process may use only {allowed:?}");
        return Err(RuntimeError::Cpus(text));
    }
    Ok(cpus.into_iter().map(Some).collect())
}

/// The CPUs in this process's affinity mask. Empty if it cannot be read.
fn allowed_cpus() -> Vec<usize> {
    match rustix::thread::sched_getaffinity(None) {
        Ok(set) => (0..CpuSet::MAX_CPU)
            .filter(|cpu| set.is_set(*cpu))
            .collect(),
        Err(_) => Vec::new(),
    }
}

fn locked_memory_bytes() -> u64 {
    getrlimit(Resource::Memlock).current.unwrap_or(u64::MAX)
}

/// The value of `kernel.io_uring_disabled`. Empty if the kernel lacks that sysctl.
fn io_uring_sysctl() -> String {
    std::fs::read_to_string("/proc/sys/kernel/io_uring_disabled").unwrap_or_default()
}

fn explain_io_uring_error(error: &io::Error, switch: &str, locked: u64) -> String {
    let switch = switch.trim();
    match error.raw_os_error() {
        // Kernels before 5.12 charge a ring's memory to the limit on locked memory.
        Some(libc::ENOMEM) if locked < LOCKED_MEMORY_BYTES => format!(
            "the locked memory limit is {locked} bytes and io_uring needs {LOCKED_MEMORY_BYTES}: \
             raise it with `ulimit -l`, LimitMEMLOCK= in the systemd unit, or the container's \
             memlock ulimit"
        ),
        Some(libc::EPERM) if matches!(switch, "1" | "2") => format!(
            "the sysctl kernel.io_uring_disabled is {switch}; set it to 0, or to 1 with \
             kernel.io_uring_group naming a group of this process"
        ),
        Some(libc::EPERM) => "a sandbox forbids it (EPERM); allow io_uring_setup, \
             io_uring_enter and io_uring_register in the container's seccomp profile"
            .to_string(),
        Some(libc::ENOSYS) => {
            "the kernel lacks it or a sandbox blocks it (ENOSYS); use Linux 5.11 or later, and \
             allow io_uring_setup, io_uring_enter and io_uring_register in the container's seccomp \
             profile"
                .to_string()
        }
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests;
