//! Polls files and reloads them when they change.
//!
//! Polling follows replaced symbolic links, and waits out half-written files.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use runtime::background;

/// Polling interval. A change is loaded only when two consecutive polls agree, since the file may
/// be half-written at the first.
pub const POLL_INTERVAL: Duration = Duration::from_millis(400);

/// Inode, length and mtime of each file; `None` for a missing file.
type Stamps = BTreeMap<PathBuf, Option<(u64, u64, i64, i64)>>;

/// Runs `watch` on a background thread. If the thread cannot be spawned, logs an error; changes
/// then take effect only after a restart.
pub fn spawn_watcher(what: &str, watch: impl FnOnce() + Send + 'static) {
    if let Err(error) = background::start(watch) {
        tracing::error!(
            what,
            %error,
            "cannot start the file watcher; changed files take effect only after a restart"
        );
    }
}

#[derive(Debug)]
pub struct Watched {
    /// Describes the files in log messages.
    what: &'static str,
    files: Vec<PathBuf>,
    /// Stamps at the last successful load (`read`) and at the last poll (`seen`).
    read: Stamps,
    seen: Stamps,
    /// The last load error, kept to avoid logging it repeatedly.
    last_error: String,
}

impl Watched {
    /// Records the files' current state. Call this before first reading them.
    pub fn new(what: &'static str, files: Vec<PathBuf>) -> Self {
        let now = stamps(&files);
        Self {
            what,
            files,
            read: now.clone(),
            seen: now,
            last_error: String::new(),
        }
    }

    /// The files' state, if it differs from the last one read and has stopped changing.
    fn poll(&mut self) -> Option<Stamps> {
        let now = stamps(&self.files);
        let is_stable = now == self.seen;
        self.seen.clone_from(&now);
        (is_stable && now != self.read).then_some(now)
    }

    /// Whether the files changed. Each change is reported once.
    pub fn take_change(&mut self) -> bool {
        self.poll().map(|now| self.read = now).is_some()
    }

    /// Calls `load` if the files changed. `None` if they did not or the load fails. A failed load
    /// is retried at every poll, because the file permissions may not have been set yet.
    pub fn load_if_changed<T>(&mut self, load: impl FnOnce() -> Result<T, String>) -> Option<T> {
        let now = self.poll()?;
        let what = self.what;
        match load() {
            Ok(loaded) => {
                self.read = now;
                self.last_error.clear();
                tracing::info!(what, files = ?self.files, "reloaded changed files");
                Some(loaded)
            }
            Err(error) => {
                if error != self.last_error {
                    tracing::warn!(
                        what,
                        %error,
                        "cannot reload changed files; keeping their previous contents"
                    );
                    self.last_error = error;
                }
                None
            }
        }
    }
}

fn stamps(files: &[PathBuf]) -> Stamps {
    let stamp = |path: &PathBuf| {
        let found = std::fs::metadata(path).ok();
        let found = found.map(|it| (it.ino(), it.len(), it.mtime(), it.mtime_nsec()));
        (path.clone(), found)
    };
    files.iter().map(stamp).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn partial_or_invalid_file_is_retried() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        let write = |text: &str| std::fs::write(&file, text).unwrap();
        write("1");
        let mut watched = Watched::new("the files", vec![file.clone()]);
        let read = || std::fs::read_to_string(&file).map_err(|e| e.to_string());
        assert_eq!(watched.load_if_changed(read), None);
        write("");
        assert_eq!(watched.load_if_changed(read), None);
        write("22");
        assert_eq!(watched.load_if_changed(read), None);
        assert_eq!(
            watched.load_if_changed(|| Err::<String, _>("permission denied".to_owned())),
            None
        );
        assert_eq!(watched.load_if_changed(read), Some("22".to_owned()));
        assert_eq!(watched.load_if_changed(read), None);
    }
}
