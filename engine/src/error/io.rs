//! A failed disk operation, with the error that the operating system gave.

use std::io;
use std::sync::Arc;

use thiserror::Error;

/// It is `Clone` so that callers who share one operation can share its result.
#[derive(Clone, Debug, Error)]
#[error("{path}: cannot {action}: {source}")]
pub struct IoFailure {
    /// Relative to the data directory.
    pub path: Arc<str>,
    /// A verb, such as "read".
    pub action: &'static str,
    pub source: Arc<io::Error>,
}

impl IoFailure {
    pub fn new(path: &str, action: &'static str, error: &io::Error) -> Self {
        let source = match error.raw_os_error() {
            Some(number) => io::Error::from_raw_os_error(number),
            None => io::Error::new(error.kind(), error.to_string()),
        };
        Self {
            path: path.into(),
            action,
            source: Arc::new(source),
        }
    }

    /// Whether a file is missing, cut or of the wrong type. The device is not at fault then.
    pub fn is_damage(&self) -> bool {
        use io::ErrorKind::{InvalidData, IsADirectory, NotADirectory, NotFound, UnexpectedEof};
        let kind = self.source.kind();
        matches!(
            kind,
            NotFound | IsADirectory | NotADirectory | InvalidData | UnexpectedEof
        )
    }

    /// Whether the disk is full or a disk quota is exceeded.
    pub fn is_no_space(&self) -> bool {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        matches!(self.source.kind(), StorageFull | QuotaExceeded)
    }
}

impl PartialEq for IoFailure {
    fn eq(&self, other: &Self) -> bool {
        (&self.path, self.action, self.source.kind())
            == (&other.path, other.action, other.source.kind())
    }
}

impl Eq for IoFailure {}
