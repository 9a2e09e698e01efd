//! The snapshot file that a command makes from a stopped member's directory. It takes its place
//! only once it is complete.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use server::fatal::Exit;
use server::sizing::memory::FileLimit;
use server::snapshot::file::Progress;
use server::whole_file;
use tempfile::TempDir;

/// The file's name until it is complete.
const PART: &str = "snapshot";

pub struct Output {
    /// A temporary directory beside the file's place.
    pub scratch: TempDir,
    path: PathBuf,
    file: File,
}

impl Output {
    /// Begins the file `path`, which must be outside the member's directories `dir` and `wal`.
    pub fn beside(path: &Path, dir: &Path, wal: Option<&Path>) -> Result<Self, Exit> {
        let cannot = |error: io::Error| Exit::cannot_create(path, &error);
        if path.metadata().is_ok_and(|found| !found.is_file()) {
            let what = format!("{} is not a regular file", path.display());
            return Err(Exit::BadConfig(what));
        }
        let absolute = std::path::absolute(path).map_err(cannot)?;
        let parent = absolute.parent().unwrap_or(&absolute);
        let parent = parent.canonicalize().map_err(cannot)?;
        let holds_file = |dir: &Path| dir.canonicalize().is_ok_and(|it| parent.starts_with(it));
        if holds_file(dir) || wal.is_some_and(holds_file) {
            let what = "is inside the member's directory; save it elsewhere";
            return Err(Exit::BadConfig(format!("{} {what}", path.display())));
        }
        let scratch = tempfile::Builder::new()
            .prefix(path.file_name().unwrap_or_default())
            .suffix(".part")
            .permissions(fs::Permissions::from_mode(0o700))
            .tempdir_in(&parent)
            .map_err(cannot)?;
        let file = whole_file::create(&scratch.path().join(PART));
        Ok(Self {
            file: file.map_err(|error| Exit::of_io(&path.display().to_string(), &error))?,
            path: path.to_owned(),
            scratch,
        })
    }

    /// Returns a function that appends a blob, given how many bytes follow it, and shows progress.
    pub fn appender(&self) -> impl FnMut(&[u8], u64) -> io::Result<()> {
        let limit = FileLimit::left_in(self.scratch.path());
        let (progress, mut bytes) = (Progress::new("saving", 0), 0);
        move |blob, left| {
            bytes += blob.len() as u64;
            limit.check(bytes + left)?;
            progress.set(bytes, bytes + left);
            (&self.file).write_all(blob)
        }
    }

    /// Makes the file durable in its place, and returns its size.
    pub fn keep(&self) -> Result<u64, Exit> {
        let failed = |error| Exit::of_io(&self.path.display().to_string(), &error);
        self.file.sync_all().map_err(failed)?;
        let moved = fs::rename(self.scratch.path().join(PART), &self.path);
        moved.map_err(|error| Exit::cannot_create(&self.path, &error))?;
        whole_file::sync(&self.scratch.path().join("..")).map_err(failed)?;
        Ok(self.file.metadata().map_err(failed)?.len())
    }
}
