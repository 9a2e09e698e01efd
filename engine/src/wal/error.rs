//! WAL errors, handled by `group` and by node startup.

use std::io;
use std::sync::Arc;

use thiserror::Error;

use crate::error::{Class, Error, IoFailure};
use crate::format::fault::{Fault, OTHER_STORE};

const CHECK_DIRS: &str = "check --data-dir and --wal-dir, which a restore needs too";

#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum WalError {
    /// An I/O error. Unless space was lacking, the lane rejects all appends after a failed write.
    #[error(transparent)]
    Io(IoFailure),
    /// Durable data failed validation.
    #[error("{file}: offset {offset}: {what}")]
    Corrupt {
        file: Arc<str>,
        offset: u64,
        what: &'static str,
    },
    /// There is a gap in the segment numbers.
    #[error("{dir}/{number:020}.seg: the segment is missing, though later ones are there")]
    LostSegment {
        dir: Arc<str>,
        /// The first missing segment.
        number: u64,
    },
    /// A lane ends before a frame that the checkpoint or the witness records as durable.
    #[error(
        "{file}: missing or truncated at offset {offset}: the log ends with frame \
         {found}, but frame {known} was durable"
    )]
    EndsEarly {
        /// The segment that the frame was in.
        file: Arc<str>,
        /// The offset at which its valid frames end; 0 if the file is missing.
        offset: u64,
        /// The last recovered LSN.
        found: u64,
        /// The last LSN that is recorded as durable.
        known: u64,
    },
    /// Written by a later version of this program.
    #[error("{file}: format version {found} is newer than {known}, the newest known here")]
    NewerFormat {
        file: Arc<str>,
        found: u32,
        known: u32,
    },
    /// Written in a format that is no longer supported.
    #[error("{file}: format version {found} is older than {oldest}, the oldest read here")]
    OlderFormat {
        file: Arc<str>,
        found: u32,
        oldest: u32,
    },
    #[error("{file}: belongs to cluster {found:x}, not to {own:x}; {CHECK_DIRS}")]
    OtherCluster {
        file: Arc<str>,
        found: u64,
        own: u64,
    },
    #[error("{file}: belongs to member {found:x}, not to {own:x}; {CHECK_DIRS}")]
    OtherMember {
        file: Arc<str>,
        found: u64,
        own: u64,
    },
    #[error("{file}: {OTHER_STORE}")]
    OtherStore { file: Arc<str> },
    /// No space for another segment. Nothing was queued; appends work again when there is space.
    #[error("no space is left for the log")]
    NoSpace,
    /// The queue is full and the frame was not added. Retry once some writes have completed.
    #[error("the WAL write queue is full")]
    Busy,
    #[error("a log entry of {len} bytes exceeds the segment limit of {max}")]
    TooLarge { len: u64, max: u64 },
    #[error("the log is stopped")]
    Stopped,
    /// The lane has segments already, but `create` was given no tail.
    #[error("{0}: segments already exist")]
    Exists(Arc<str>),
    /// Invalid lane parameters, or a violated internal precondition.
    #[error("{0}")]
    Misuse(&'static str),
}

impl WalError {
    /// Whether the disk is full or the quota is exceeded.
    pub fn is_no_space(&self) -> bool {
        match self {
            Self::Io(failure) => failure.is_no_space(),
            error => *error == Self::NoSpace,
        }
    }

    /// Whether a segment is another store's.
    pub fn is_foreign(&self) -> bool {
        matches!(
            self,
            Self::OtherCluster { .. } | Self::OtherMember { .. } | Self::OtherStore { .. }
        )
    }

    pub fn class(&self) -> Class {
        match self {
            Self::NoSpace | Self::Busy => Class::Retry,
            Self::TooLarge { .. } => Class::Caller,
            Self::Stopped => Class::Unknown,
            Self::Io(_)
            | Self::Corrupt { .. }
            | Self::LostSegment { .. }
            | Self::EndsEarly { .. }
            | Self::NewerFormat { .. }
            | Self::OlderFormat { .. }
            | Self::OtherCluster { .. }
            | Self::OtherMember { .. }
            | Self::OtherStore { .. }
            | Self::Exists(_)
            | Self::Misuse(_) => Class::Fatal,
        }
    }
}

/// For a log error that stops the node, so even a lack of space is fatal.
impl From<WalError> for Error {
    fn from(error: WalError) -> Self {
        match error {
            WalError::Io(failure) => Self::Io(Box::new(failure)),
            WalError::NoSpace => Fault::NoSpace {
                path: "wal".to_owned(),
            }
            .into_fatal(),
            WalError::Corrupt { .. }
            | WalError::LostSegment { .. }
            | WalError::EndsEarly { .. }
            | WalError::NewerFormat { .. }
            | WalError::OlderFormat { .. }
            | WalError::OtherCluster { .. }
            | WalError::OtherMember { .. }
            | WalError::OtherStore { .. } => Self::Damaged(error.to_string()),
            WalError::Stopped => Self::Stopped,
            WalError::Busy
            | WalError::TooLarge { .. }
            | WalError::Exists(_)
            | WalError::Misuse(_) => Self::Internal(error.to_string()),
        }
    }
}

/// Adds the attempted action and the file to an I/O error.
pub(super) trait IoContext<T> {
    fn io_context(self, act: &'static str, file: &str) -> Result<T, WalError>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn io_context(self, act: &'static str, file: &str) -> Result<T, WalError> {
        self.map_err(|error| WalError::Io(IoFailure::new(file, act, &error)))
    }
}

pub(super) fn corrupt<T>(file: &str, offset: u64, what: &'static str) -> Result<T, WalError> {
    Err(WalError::Corrupt {
        file: file.into(),
        offset,
        what,
    })
}
