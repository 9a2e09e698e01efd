//! Classifies OS errors as transient or permanent. `disk` retries transient ones. Only the rest
//! reach the engine, which stops on any write error.

use std::io;
use std::time::{Duration, Instant};

use super::timer::Sleep;

/// Delay before retrying after a transient error.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Minimum interval between warnings about an operation that is still retrying.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Whether the error is transient: the call had no effect because it was interrupted or short of
/// descriptors or memory. A retry may succeed, and the disk is not at fault.
pub(super) fn is_transient(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(
            libc::EMFILE | libc::ENFILE | libc::ENOMEM | libc::ENOBUFS | libc::EAGAIN | libc::EINTR
        )
    )
}

/// Whether the file system or a disk quota is full.
pub(super) fn is_no_space(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// Strips the errno so that the error is never retried. A failed sync may have discarded dirty
/// data, and a retry would falsely succeed.
pub(super) fn final_error(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), error.to_string())
}

/// Retry delay with a rate-limited warning.
#[derive(Default)]
pub(super) struct RetryDelay(Option<Instant>);

impl RetryDelay {
    pub(super) async fn wait(&mut self, path: &str, error: &io::Error) {
        if self.0.is_none_or(|logged| logged.elapsed() >= LOG_INTERVAL) {
            self.0 = Some(Instant::now());
            tracing::warn!(path, %error, "file operation failed; retrying");
        }
        Sleep::new(RETRY_DELAY).await;
    }
}

/// An operator hint for errors caused by configuration rather than the device, or an empty string.
pub(super) fn advice(error: &io::Error) -> &'static str {
    match error.raw_os_error() {
        Some(libc::EFBIG) => " (check the file size limit: LimitFSIZE=, ulimit -f)",
        Some(libc::EROFS) => " (the file system is mounted read-only)",
        Some(libc::EACCES | libc::EPERM) => " (check the owner and mode of the data directory)",
        _ => "",
    }
}

#[cfg(test)]
mod tests;
