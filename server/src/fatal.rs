//! Fatal errors. Each unrecoverable condition has a name, a distinct exit code and a one-line
//! message with the remedy. Only this module exits the process; it is called at boot, by the
//! watchdog and on disk failure.
//!
//! Panics are for bugs and exits are for problems in the environment.
//! `docs/reference/exit-codes.md` lists the codes for operators, and a test keeps it in sync.

pub mod boot;
pub mod lock;

use std::fmt;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use engine::error::{Error, IoFailure};
use runtime::descriptors;

/// The reason for a fatal exit. Codes below 10 are reserved for the system and shells.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum Exit {
    #[error("{0}")]
    BadConfig(String),
    #[error(
        "data directory {} is in use by {holder}; stop it or give another --data-dir",
        dir.display()
    )]
    DataDirInUse {
        dir: PathBuf,
        /// `process 123`, or `another process`.
        holder: String,
    },
    #[error("data directory {}: {why}; use a --data-dir writable by this user", dir.display())]
    DataDirUnusable { dir: PathBuf, why: String },
    /// The data has an unsupported format version or was written by another program.
    #[error("{file}: {what}")]
    NewerFormat { file: String, what: String },
    /// The data belongs to a different member or cluster than the flags specify.
    #[error("member identity mismatch: {0}")]
    IdentityMismatch(String),
    #[error("{address} is already in use; stop the process using it or change {flag}")]
    PortInUse { address: String, flag: &'static str },
    #[error("cannot listen on {address}: {why}; change {flag}")]
    ListenFailed {
        address: String,
        flag: &'static str,
        why: String,
    },
    #[error("{0}; change --cores or the CPUs this process may use")]
    ExecutorsFailed(String),
    #[error(
        "the open file limit of {have} is too low ({kept} are reserved for storage): raise it \
         with `ulimit -n`, LimitNOFILE= in the systemd unit, or the container's nofile ulimit"
    )]
    TooFewDescriptors { have: u64, kept: u64 },
    /// The disk has no space for the log or the pages to grow.
    #[error("no space left for {0}; free disk space and restart; no data was lost")]
    NoSpace(String),
    /// Data read from disk differs from what was written.
    #[error(
        "corruption: {0}; if other members are healthy, move this member's data aside and \
         restart it with --initial-cluster-state existing; otherwise restore a snapshot, or make \
         one of what is sound with `stoa salvage FILE --data-dir DIR` and any --wal-dir, and \
         restore that"
    )]
    Corruption(String),
    /// A read, write or sync failed. A failed sync is never retried.
    #[error("disk I/O failed: {0}; check the device, then restart")]
    DiskFailed(String),
    /// This member was removed from the cluster.
    #[error(
        "the member has been permanently removed from the cluster; move its data aside and add \
         it again with `etcdctl member add`; but if a peer was started with --force-new-cluster by \
         mistake, this member may have writes that the peer lacks: stop the peer and start this one"
    )]
    MemberRemoved,
    /// The cluster or this member's data requires a newer release.
    #[error("{0}")]
    OutdatedRelease(String),
    /// A snapshot file is invalid, corrupt or otherwise unusable.
    #[error("cannot use the snapshot: {0}")]
    BadSnapshot(String),
    /// A salvage has written a snapshot that is not the store's state at any revision.
    #[error("{0} holds what is sound, but is not whole; read the report before you restore it")]
    PartialSalvage(String),
    #[error("{0}: no file of the store is sound; restore a snapshot")]
    NothingSound(String),
    /// The process's file size limit is too low for log segments or page files.
    #[error(
        "{0}: raise the file size limit with `ulimit -f`, LimitFSIZE= in the systemd unit, \
         or --ulimit fsize="
    )]
    FileSizeLimited(String),
    #[error("core {core} made no progress for {stalled_ms} ms; restart and report a bug")]
    CoreStalled { core: u16, stalled_ms: u64 },
    #[error("core {core} panicked: {message}; restart and report a bug")]
    CorePanicked { core: u16, message: String },
    #[error("shutdown timed out after {0:?}")]
    StopTimedOut(Duration),
    /// DNS or the other members did not answer for [`UNAVAILABLE_AFTER`]. A restart may help.
    #[error("{0}")]
    Unavailable(String),
    /// The message says which cluster takes writes, and how to go on.
    #[error("{0}")]
    MigrationFailed(String),
}

/// How long a start waits for DNS or for other members, as in etcd.
pub const UNAVAILABLE_AFTER: Duration = Duration::from_secs(30);

impl Exit {
    /// Exit code and name, as in `docs/reference/exit-codes.md`. A name's code must never change.
    const fn code_and_name(&self) -> (u8, &'static str) {
        match self {
            Self::BadConfig(_) => (10, "BadConfig"),
            Self::DataDirInUse { .. } => (11, "DataDirInUse"),
            Self::DataDirUnusable { .. } => (12, "DataDirUnusable"),
            Self::NewerFormat { .. } => (13, "NewerFormat"),
            Self::IdentityMismatch(_) => (14, "IdentityMismatch"),
            Self::PortInUse { .. } => (15, "PortInUse"),
            Self::ListenFailed { .. } => (16, "ListenFailed"),
            Self::ExecutorsFailed(_) => (19, "ExecutorsFailed"),
            Self::NoSpace(_) => (20, "NoSpace"),
            Self::Corruption(_) => (21, "Corruption"),
            Self::DiskFailed(_) => (22, "DiskFailed"),
            Self::BadSnapshot(_) => (23, "BadSnapshot"),
            Self::MemberRemoved => (crate::log::MEMBER_REMOVED_CODE, "MemberRemoved"),
            Self::OutdatedRelease(_) => (25, "OutdatedRelease"),
            Self::PartialSalvage(_) => (26, "PartialSalvage"),
            Self::NothingSound(_) => (27, "NothingSound"),
            Self::CoreStalled { .. } => (30, "CoreStalled"),
            Self::CorePanicked { .. } => (31, "CorePanicked"),
            Self::StopTimedOut(_) => (41, "StopTimedOut"),
            Self::Unavailable(_) => (42, "Unavailable"),
            Self::TooFewDescriptors { .. } => (50, "TooFewDescriptors"),
            Self::FileSizeLimited(_) => (51, "FileSizeLimited"),
            Self::MigrationFailed(_) => (60, "MigrationFailed"),
        }
    }

    /// The exit for an `error` that stopped the engine, whose data is in `dir`.
    pub fn of_engine(dir: &Path, error: Error) -> Self {
        match error {
            Error::Io(failure) => Self::of_disk(dir, &failure),
            Error::Damaged(what) => Self::Corruption(what),
            Error::Identity(what) => Self::IdentityMismatch(what),
            Error::Outdated(what) => Self::OutdatedRelease(what),
            Error::NoSpace => Self::NoSpace("the log".to_owned()),
            Error::Removed => Self::MemberRemoved,
            other => Self::DiskFailed(other.to_string()),
        }
    }

    pub const fn code(&self) -> u8 {
        self.code_and_name().0
    }

    pub const fn name(&self) -> &'static str {
        self.code_and_name().1
    }

    /// The message to print, with any line breaks replaced by spaces.
    pub fn line(&self) -> String {
        let text = self.to_string().replace(['\n', '\r'], " ");
        format!("stoa: {} (exit code {}): {text}", self.name(), self.code())
    }

    pub fn of_listener(addr: impl fmt::Display, error: &io::Error, flag: &'static str) -> Self {
        let (address, why) = (addr.to_string(), error.to_string());
        match error.kind() {
            ErrorKind::AddrInUse => Self::PortInUse { address, flag },
            _ => Self::ListenFailed { address, flag, why },
        }
    }

    /// For a file that a subcommand was told to write. `error` may name a temporary one instead.
    pub fn cannot_create(path: &Path, error: &io::Error) -> Self {
        let why = match error.kind() {
            ErrorKind::NotFound => "no such directory".to_owned(),
            other => other.to_string(),
        };
        Self::BadConfig(format!("cannot create {}: {why}", path.display()))
    }

    /// Classifies an I/O error. `what` names the file and, if known, the offset.
    pub fn of_io(what: &str, error: &io::Error) -> Self {
        Self::of_host(error, what.as_ref(), error.to_string())
            .unwrap_or_else(|| Self::DiskFailed(format!("{what}: {error}")))
    }

    fn of_disk(dir: &Path, failure: &IoFailure) -> Self {
        Self::of_host(&failure.source, dir, failure.to_string())
            .unwrap_or_else(|| Self::DiskFailed(failure.to_string()))
    }

    /// Classifies the errors that come from the host's limits and permissions, not from a device.
    fn of_host(error: &io::Error, at: &Path, why: String) -> Option<Self> {
        Some(match (error.kind(), error.raw_os_error()) {
            (ErrorKind::StorageFull | ErrorKind::QuotaExceeded, _) => {
                Self::NoSpace(format!("{} ({why})", at.display()))
            }
            (ErrorKind::ReadOnlyFilesystem | ErrorKind::PermissionDenied, _) => {
                let dir = at.into();
                Self::DataDirUnusable { dir, why }
            }
            (ErrorKind::FileTooLarge, _) => {
                Self::FileSizeLimited(format!("{}: {why}", at.display()))
            }
            (_, Some(libc::EMFILE | libc::ENFILE)) => Self::TooFewDescriptors {
                have: descriptors::limit(),
                kept: descriptors::RESERVED_FDS,
            },
            _ => return None,
        })
    }
}

/// Timeout for flushing the log before the process exits.
const FLUSH_MAX: Duration = Duration::from_millis(500);

/// Writes one line to the log and to stderr and exits with the reason's code. Callable from any
/// thread. Work in progress on other threads is lost, as in a power failure.
pub fn exit(reason: &Exit) -> ! {
    tracing::error!(exit_code = reason.code(), name = reason.name(), "{reason}");
    crate::log::flush(FLUSH_MAX);
    // Exit even if writing to stderr fails.
    let _ = writeln!(io::stderr(), "{}", reason.line());
    std::process::exit(i32::from(reason.code()))
}

pub fn exit_cleanly() -> ! {
    crate::log::flush(FLUSH_MAX);
    std::process::exit(0)
}

#[cfg(test)]
mod tests;
