//! Re-execution: the process replaces itself to install a checkpoint from another member, or to
//! heal its store.
//!
//! No operator asked for this start, so it must run as the first one did. It uses the same binary
//! and settings even if their files have changed, and does not repeat `--force-new-cluster`. The
//! main thread performs it, because the new process inherits the calling thread's CPU mask,
//! scheduling attributes and parent-death signal.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::process::CommandExt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::process::Command;
use std::sync::{LazyLock, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::Duration;

use flume::{Receiver, Sender};
use rustix::fs::{MemfdFlags, memfd_create};

use crate::fatal::Exit;

/// Set for the new process, to a [`Handover`] in JSON.
const VARIABLE: &str = "STOA_REEXEC";

/// A variable for [`request`] that only the next process gets, and no later one.
pub const DAMAGE: &str = "STOA_DAMAGE";

/// The process ID, the process name, and a descriptor from which to read the [`Files`].
type Handover = (u32, Vec<u8>, Option<RawFd>);

/// The contents of settings files, by path.
type Files = BTreeMap<String, Vec<u8>>;

/// The usual stack size of a main thread.
const STACK_BYTES: usize = 8 << 20;

const FLUSH_MAX: Duration = Duration::from_millis(500);

/// What the previous image of this process had read. Set only after a re-execution.
static INHERITED: OnceLock<Files> = OnceLock::new();

static READ: Mutex<Files> = Mutex::new(Files::new());

enum Event {
    /// With an environment variable for the new process.
    Requested(Option<(&'static str, String)>),
    Ended(thread::Result<Exit>),
}

static EVENTS: LazyLock<(Sender<Event>, Receiver<Event>)> = LazyLock::new(|| flume::bounded(1));

/// Takes over from the previous image of this process, if there was one. Call it on the main thread
/// before reading the configuration.
pub fn resume() {
    let text = std::env::var(VARIABLE).unwrap_or_default();
    let handover = serde_json::from_str::<Handover>(&text).ok();
    // The variable may have been copied from another process.
    let Some((_, name, descriptor)) = handover.filter(|it| it.0 == std::process::id()) else {
        return;
    };
    // The kernel has named the process after `/proc/self/exe`.
    if let Ok(name) = CString::new(name) {
        let _ = rustix::thread::set_name(&name);
    }
    let files = descriptor.and_then(|descriptor| {
        let bytes = fs::read(format!("/proc/self/fd/{descriptor}")).ok()?;
        // SAFETY: `exec` opened the descriptor for this function, and nothing else refers to it.
        unsafe { libc::close(descriptor) };
        serde_json::from_slice(&bytes).ok()
    });
    let _ = INHERITED.set(files.unwrap_or_default());
}

/// Whether this process has re-executed itself.
pub fn has_happened() -> bool {
    INHERITED.get().is_some()
}

/// Reads a settings file that takes effect only at a start. After a re-execution, returns what the
/// file held at the first start.
pub fn read_settings(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let name = path.as_ref().to_string_lossy().into_owned();
    let bytes = match INHERITED.get().and_then(|files| files.get(&name)) {
        Some(bytes) => bytes.clone(),
        None => fs::read(path)?,
    };
    files_read().insert(name, bytes.clone());
    Ok(bytes)
}

/// [`read_settings`] for a text file, with any line ends.
pub fn read_settings_text(path: impl AsRef<Path>) -> io::Result<String> {
    let text = client::text::decode(&read_settings(path)?).map_err(io::Error::other)?;
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

fn files_read() -> MutexGuard<'static, Files> {
    READ.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs `node` on another thread, and keeps the calling main thread ready for a [`request`].
/// Returns the reason to exit.
pub fn supervise(node: impl FnOnce() -> Exit + Send + 'static) -> Exit {
    let run = || {
        let ended = catch_unwind(AssertUnwindSafe(node));
        let _ = EVENTS.0.send(Event::Ended(ended));
    };
    if let Err(error) = thread::Builder::new().stack_size(STACK_BYTES).spawn(run) {
        return Exit::ExecutorsFailed(format!(
            "cannot start a thread (check ulimit -u or the container's process limit): {error}"
        ));
    }
    match EVENTS.1.recv().expect("the sender is static") {
        Event::Ended(ended) => ended.unwrap_or_else(|panic| resume_unwind(panic)),
        Event::Requested(variable) => {
            let error = exec(variable);
            Exit::ExecutorsFailed(format!("cannot re-execute the server: {error}"))
        }
    }
}

/// Re-executes the server, optionally with one more environment variable. Work in progress on other
/// threads is lost, as in a power failure.
pub fn request(variable: Option<(&'static str, String)>) -> ! {
    let _ = EVENTS.0.send(Event::Requested(variable));
    loop {
        thread::park();
    }
}

fn exec(variable: Option<(&str, String)>) -> io::Error {
    let files = save_files().inspect_err(|error| {
        tracing::warn!(%error, "failed to save settings for the restart; their files will be read \
                                again");
    });
    let name = rustix::thread::name().unwrap_or_default().into_bytes();
    let descriptor = files.as_ref().ok().map(File::as_raw_fd);
    let handover: Handover = (std::process::id(), name, descriptor);
    let handover = serde_json::to_string(&handover).unwrap_or_default();
    crate::log::flush(FLUSH_MAX);
    let mut args = std::env::args_os();
    // Unlike the binary's path, this link leads to the running one even after an upgrade.
    Command::new("/proc/self/exe")
        .arg0(args.next().unwrap_or_default())
        .args(args)
        .env_remove(DAMAGE)
        .envs(variable)
        .env(VARIABLE, handover)
        .exec()
}

/// Writes the settings files to an anonymous file that stays open across `exec`. They may hold
/// secrets, so they do not go into the environment.
fn save_files() -> io::Result<File> {
    let mut file = File::from(memfd_create("stoa-settings", MemfdFlags::empty())?);
    file.write_all(&serde_json::to_vec(&*files_read())?)?;
    Ok(file)
}
