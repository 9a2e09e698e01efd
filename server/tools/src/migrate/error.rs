//! Why a migration cannot go on, whether that may pass, and what the operator can do.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use client::Status;
use server::fatal::Exit;

use crate::remote;

pub const BEGIN_AGAIN: &str =
    "stop Stoa, move its data aside and begin again with `stoa migrate start`";
pub const HOW_TO_FINISH: &str =
    "run `stoa migrate cut` to finish, or `stoa migrate abort` to stay with etcd";

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Remote(#[from] remote::Error),
    /// From the server's code, which reads and restores snapshots.
    #[error(transparent)]
    Server(#[from] Exit),
    #[error(transparent)]
    Usage(#[from] Usage),
    #[error(transparent)]
    Transient(#[from] Transient),
    /// A transient error that has lasted too long.
    #[error(transparent)]
    GaveUp(Box<Error>),
    #[error("a temporary file in {}: {error}", dir.display())]
    TemporaryFile { dir: PathBuf, error: io::Error },
    #[error("the temporary server failed: {0}")]
    TemporaryServer(io::Error),
    #[error("the process that passes on etcd's lease renewals failed: {0}")]
    Renewer(io::Error),
    #[error("{0}")]
    Thread(io::Error),
    #[error(
        "--to is not a standby: it was cut over already, or its data does not come from `stoa \
         migrate restore`"
    )]
    NotStandby,
    #[error("the standby follows cluster {follows:x}, but --endpoints is {given:x}")]
    OtherSource { follows: u64, given: u64 },
    #[error("{side}: {}; {BEGIN_AGAIN}", status.message)]
    CannotCopy { side: &'static str, status: Status },
    #[error(
        "Stoa: {}; raise its --quota-backend-bytes or free its disk or memory, and disarm its \
         alarm", .0.message
    )]
    Full(Status),
    #[error(
        "at revision {revision}, etcd has the hash {etcd} and Stoa's member {member:x} has {stoa}; \
         if `etcdctl endpoint hashkv --cluster` shows that one member of either cluster differs, \
         replace it; otherwise {BEGIN_AGAIN}"
    )]
    HashDiffers {
        revision: i64,
        etcd: u32,
        member: u64,
        stoa: u32,
    },
    #[error(
        "Stoa's Raft term, {stoa}, is below etcd's, {etcd}; set the clocks of Stoa's hosts, then \
         {BEGIN_AGAIN}"
    )]
    TermBehind { etcd: u64, stoa: u64 },
    #[error(
        "etcd has a CORRUPT alarm for member {member:x}: its members differ, or it was cut over to \
         another cluster; nothing was changed"
    )]
    Alarmed { member: u64 },
    #[error("etcd still refuses writes: it has another CORRUPT alarm, for member {member:x}")]
    StillAlarmed { member: u64 },
    #[error("something disarmed etcd's alarm during the cut")]
    Disarmed,
    #[error("the cut took longer than --max-pause ({0:?})")]
    PauseExceeded(Duration),
    #[error("interrupted")]
    Interrupted,
    #[error(
        "Stoa takes writes, so etcd was left as it is; docs/operate/migrate-live.md has the way \
         back"
    )]
    Promoted,
    #[error(
        "Stoa takes writes, and so does etcd in spite of its alarm; stop etcd at once, since Stoa \
         lacks what it has taken since the cut"
    )]
    BothWritable,
    #[error(
        "cannot tell whether Stoa takes writes: {0}; start it, or stop it for good and run \
         `etcdctl alarm disarm` on etcd"
    )]
    InDoubt(Box<Error>),
    #[error("{0}; etcd is unchanged")]
    Unchanged(Box<Error>),
    #[error("{0}; etcd is unchanged, and `stoa migrate follow` goes on once the standby runs")]
    Resumable(Box<Error>),
    #[error("{0}; etcd takes writes, and Stoa is still a standby")]
    Undone(Box<Error>),
    #[error("{cause}; etcd may refuse writes ({obstacle}); {HOW_TO_FINISH}")]
    NotUndone {
        cause: Box<Error>,
        obstacle: Box<Error>,
    },
}

/// Only other arguments can help.
#[derive(Debug, thiserror::Error)]
pub enum Usage {
    #[error("--max-pause: give a duration above 0")]
    NoPause,
    #[error("a standby keeps etcd's revisions; remove --bump-revision and --mark-compacted")]
    BumpedRevision,
    #[error("{} exists; move it aside or choose another name", .0.display())]
    FileExists(PathBuf),
    #[error("--to is a standby already; run `stoa migrate follow`")]
    AlreadyStandby,
    #[error("--to is running and is no standby; Stoa starts later, from the snapshot")]
    AlreadyRunning,
    #[error("--to names a server that is not Stoa, or an older build")]
    NotStoa,
    #[error(
        "--endpoints and --to lead to the same cluster, perhaps through a gateway; if they do not, \
         restore Stoa with another --initial-cluster-token"
    )]
    SameCluster,
}

/// Another attempt may succeed.
#[derive(Debug, thiserror::Error)]
pub enum Transient {
    #[error("a cut is under way; if it was killed, {HOW_TO_FINISH}")]
    OtherCut,
    #[error("etcd's users and roles keep changing")]
    AccountsChanged,
    #[error("a compaction overtook the comparison of hashes")]
    Compacted,
    #[error("a failover or another command overtook a call")]
    Overtaken,
    #[error("Stoa: {}", .0.message)]
    MemberFailed(Status),
    #[error(
        "Stoa's member {member:x} ({name}) does not serve at --to or its client URLs, so it cannot \
         be verified; start it, add it to --to, or remove it from the cluster"
    )]
    MemberAbsent { member: u64, name: String },
}

impl Error {
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Remote(error) => error.is_transient(),
            other => matches!(other, Self::Transient(_)),
        }
    }
}

impl From<Error> for Exit {
    fn from(error: Error) -> Self {
        let text = error.to_string();
        match error {
            Error::Remote(error) => error.into(),
            Error::Server(exit) => exit,
            Error::GaveUp(error) => (*error).into(),
            Error::Usage(_) => Self::BadConfig(text),
            Error::Transient(_) | Error::InDoubt(_) => Self::Unavailable(text),
            Error::Thread(_) => Self::ExecutorsFailed(text),
            Error::TemporaryFile { dir, error } => {
                Self::of_io(&format!("a temporary file in {}", dir.display()), &error)
            }
            _ => Self::MigrationFailed(text),
        }
    }
}
