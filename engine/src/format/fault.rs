//! Errors from reading or writing the data directory, with the affected file and offset. Returned
//! by the formats here and by the pages and checkpoints in `mvcc`.

use std::io;

use thiserror::Error;

use crate::error::{Class, Error, IoFailure};

/// What the operator is told about a file of another store.
pub const OTHER_STORE: &str = "belongs to another store than the superblock; check --data-dir, \
    --wal-dir and the volumes that are mounted there";

/// A file error. It is `Clone` so that callers who share one read can share its result.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum Fault {
    /// The device is full. Nothing that was durable is lost; the same call may succeed later.
    #[error("{path}: no space left on the device")]
    NoSpace { path: String },
    /// The file's contents failed validation.
    #[error("{path}: damaged at offset {offset}: {what}")]
    Corrupt {
        path: String,
        /// Byte offset in the file of the start of the invalid frame.
        offset: u64,
        what: String,
    },
    /// The file's format is newer than this build supports.
    #[error(
        "{path}: written by a newer version, format {found}; this build reads up to {supported}"
    )]
    Newer {
        path: String,
        found: u16,
        /// The newest format version that this build reads.
        supported: u16,
    },
    /// The file's format is older than any this build reads.
    #[error("{path}: written by an older version, format {found}; this build reads from {oldest}")]
    Older {
        path: String,
        found: u16,
        /// The oldest format version that this build reads.
        oldest: u16,
    },
    /// The file was written by another member or for another cluster.
    #[error(
        "{path}: belongs to cluster {found_cluster:x} member {found_member:x}, \
         not to cluster {cluster:x} member {member:x}"
    )]
    Foreign {
        path: String,
        found_cluster: u64,
        found_member: u64,
        cluster: u64,
        member: u64,
    },
    /// The file has this member's IDs, but was written for an earlier store or another cluster.
    #[error("{path}: {OTHER_STORE}")]
    OtherStore { path: String },
    /// An I/O error that cannot be retried. The node must stop.
    #[error(transparent)]
    Io(IoFailure),
}

impl Fault {
    /// Converts an I/O error. A full disk or exceeded quota becomes the retryable `NoSpace`.
    pub fn io(path: &str, action: &'static str, error: &io::Error) -> Self {
        let failure = IoFailure::new(path, action, error);
        match failure.is_no_space() {
            true => Self::NoSpace {
                path: path.to_owned(),
            },
            false => Self::Io(failure),
        }
    }

    /// Like [`Fault::io`], but always fatal, even if the disk is merely full.
    pub fn fatal_io(path: &str, action: &'static str, error: &io::Error) -> Self {
        Self::Io(IoFailure::new(path, action, error))
    }

    pub fn corrupt(path: &str, offset: u64, what: impl Into<String>) -> Self {
        Self::Corrupt {
            path: path.to_owned(),
            offset,
            what: what.into(),
        }
    }

    /// The error for a file whose format version `found` is above `supported`.
    pub fn newer(path: &str, found: u16, supported: u16) -> Self {
        Self::Newer {
            path: path.to_owned(),
            found,
            supported,
        }
    }

    /// For a step that cannot wait for space: a full disk stops the node, too.
    pub fn into_fatal(self) -> Error {
        match self {
            Self::NoSpace { path } => {
                Self::fatal_io(&path, "write", &io::ErrorKind::StorageFull.into()).into()
            }
            other => other.into(),
        }
    }

    /// Whether the file is damaged, missing or misplaced, and not merely out of reach.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Corrupt { .. } | Self::Foreign { .. } | Self::OtherStore { .. } => true,
            Self::Io(failure) => failure.is_damage(),
            Self::NoSpace { .. } | Self::Newer { .. } | Self::Older { .. } => false,
        }
    }

    pub fn class(&self) -> Class {
        match self {
            Self::NoSpace { .. } => Class::Retry,
            _ => Class::Fatal,
        }
    }
}

/// Adds the attempted action and the path to an I/O error.
pub trait IoContext<T> {
    fn io_context(self, action: &'static str, path: &str) -> Result<T, Fault>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn io_context(self, action: &'static str, path: &str) -> Result<T, Fault> {
        self.map_err(|error| Fault::io(path, action, &error))
    }
}

impl From<Fault> for Error {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::NoSpace { .. } => Self::NoSpace,
            Fault::Io(failure) => Self::Io(Box::new(failure)),
            // The start has checked the format and the owner of the files.
            Fault::Corrupt { .. }
            | Fault::Newer { .. }
            | Fault::Older { .. }
            | Fault::Foreign { .. }
            | Fault::OtherStore { .. } => Self::Damaged(fault.to_string()),
        }
    }
}

/// Joins a directory and a file name. An empty `dir` is the disk's root.
pub fn join(dir: &str, name: &str) -> String {
    if dir.is_empty() {
        name.to_owned()
    } else {
        format!("{dir}/{name}")
    }
}
