//! Why a backup, or a look at one, failed.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use server::fatal::Exit;

use super::moment::Moment;
use crate::remote;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{}: {what}", path.display())]
    Damaged { path: PathBuf, what: String },
    #[error("revisions {first} to {last} are missing in {}", dir.display())]
    Missing { dir: PathBuf, first: i64, last: i64 },
    #[error("{cause}; the last before that is --timeline {timeline} --revision {revision}")]
    EndsEarly {
        cause: Box<Self>,
        timeline: u32,
        revision: i64,
    },
    /// What is damaged, a sentence each.
    #[error("{}", .0.join("; "))]
    Faults(Vec<String>),
    #[error("format {version} is newer than this build's; use the version that wrote it")]
    NewerFormat { path: PathBuf, version: u32 },
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("no space left for {}: {source}", path.display())]
    NoSpace { path: PathBuf, source: io::Error },
    #[error("the backup ends at revision {revision}, and the cluster {what}")]
    Gap { revision: i64, what: &'static str },
    #[error("member {0:x} has got a CORRUPT alarm")]
    NewAlarm(u64),
    #[error("at revision {revision}, member {member:x} has another hash than {others:x?}")]
    Contradicted {
        revision: i64,
        member: u64,
        others: Vec<u64>,
    },
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Remote(remote::Error),
    /// The server's library cannot read a snapshot, and says why.
    #[error("{0}")]
    Snapshot(String),
    #[error(transparent)]
    Server(Exit),
}

/// The command asks for what the directory does not have.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    #[error("{} holds no snapshot made by `stoa backup run`", .0.display())]
    NoBackup(PathBuf),
    #[error("{} is in use by another `stoa backup run`; give each its own directory", .0.display())]
    InUse(PathBuf),
    #[error(
        "{} mixes two backups: {} and {} have one number; give each its own directory",
        dir.display(), names[0], names[1]
    )]
    Mixed { dir: PathBuf, names: [String; 2] },
    #[error("{what}; {}", windows.join("; "))]
    Outside { what: String, windows: Vec<String> },
    #[error("--compact-revision is above the revision to restore, {0}")]
    CompactsAhead(i64),
    #[error("{what}; for its later data, at revision {revision}, give --timeline {timeline}")]
    WentBack {
        what: String,
        timeline: u32,
        revision: i64,
    },
    #[error(
        "the backup did not see the cluster between {} (revision {}) and {} (revision {}); give \
         one of these times, or a --revision",
        from.0, from.1, to.0, to.1
    )]
    Unseen {
        from: (Moment, i64),
        to: (Moment, i64),
    },
    #[error(
        "{time} is ambiguous, since the backup's clock was set back; give {}",
        choices.join(", or ")
    )]
    Ambiguous { time: Moment, choices: Vec<String> },
}

impl Error {
    pub fn io(path: &Path, source: io::Error) -> Self {
        let path = path.to_owned();
        match source.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Self::NoSpace { path, source },
            _ => Self::Io { path, source },
        }
    }

    /// For a file that the directory lists. A fault of the medium is damage. A lack of permission,
    /// descriptors or memory says nothing about the file.
    pub fn unreadable(path: &Path, source: io::Error) -> Self {
        match Errno::from_io_error(&source) {
            Some(Errno::IO | Errno::UCLEAN | Errno::BADMSG | Errno::NOENT) => {
                Self::damaged(path, source.to_string())
            }
            _ => Self::io(path, source),
        }
    }

    pub fn damaged(path: &Path, what: impl Into<String>) -> Self {
        let (path, what) = (path.to_owned(), what.into());
        Self::Damaged { path, what }
    }

    /// Whether some of the backup's files are unusable, while others may serve.
    pub fn is_damage(&self) -> bool {
        use Error::{Damaged, EndsEarly, Faults, Missing, Snapshot};
        matches!(
            self,
            Damaged { .. } | Missing { .. } | EndsEarly { .. } | Faults(_) | Snapshot(_)
        )
    }

    /// Whether a member may have served wrong data.
    pub fn is_corruption(&self) -> bool {
        matches!(
            self,
            Self::NewAlarm(_)
                | Self::Contradicted { .. }
                | Self::Remote(remote::Error::Alarmed { .. })
        )
    }

    /// Whether only other arguments or permissions can help.
    pub fn is_misconfiguration(&self) -> bool {
        match self {
            Self::Io { source, .. } => matches!(
                source.kind(),
                ErrorKind::NotFound
                    | ErrorKind::NotADirectory
                    | ErrorKind::AlreadyExists
                    | ErrorKind::PermissionDenied
                    | ErrorKind::ReadOnlyFilesystem
            ),
            Self::Remote(error) => error.is_misconfiguration(),
            other => matches!(other, Self::Refused(_)),
        }
    }
}

impl From<remote::Error> for Error {
    fn from(error: remote::Error) -> Self {
        match error {
            remote::Error::Write(path, source) => Self::io(&path, source),
            other => Self::Remote(other),
        }
    }
}

impl From<Exit> for Error {
    fn from(exit: Exit) -> Self {
        match exit {
            Exit::BadSnapshot(why) => Self::Snapshot(why),
            other => Self::Server(other),
        }
    }
}

impl From<Error> for Exit {
    fn from(error: Error) -> Self {
        let what = error.to_string();
        match error {
            Error::Server(exit) => exit,
            Error::Remote(error) => error.into(),
            _ if error.is_misconfiguration() => Self::BadConfig(what),
            Error::Io { path, source } | Error::NoSpace { path, source } => {
                Self::of_io(&path.display().to_string(), &source)
            }
            Error::NewerFormat { path, .. } => {
                let file = path.display().to_string();
                Self::NewerFormat { file, what }
            }
            _ => Self::BadSnapshot(what),
        }
    }
}
