//! Why a cluster did not serve, and whether that may pass.

use std::io;
use std::path::PathBuf;

use client::Status;
use server::fatal::Exit;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Options(String),
    #[error("{endpoints}: {}{}", status.message, remedy(status))]
    Call { endpoints: String, status: Status },
    #[error("{endpoint}: member {member:x} is under a CORRUPT alarm")]
    Alarmed { endpoint: String, member: u64 },
    #[error("no member is left to ask")]
    NoMember,
    #[error("SHA-256 mismatch: the server's snapshot arrived damaged or incomplete")]
    DamagedDownload,
    #[error("{} is not a regular file", .0.display())]
    NotAFile(PathBuf),
    #[error("cannot create {}: {}", .0.display(), .1)]
    Create(PathBuf, io::Error),
    #[error("{}: {}", .0.display(), .1)]
    Write(PathBuf, io::Error),
}

impl Error {
    /// Whether the same may succeed later or on another member.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Call { status, .. } => is_transient(status),
            other => matches!(other, Self::NoMember | Self::DamagedDownload),
        }
    }

    /// Whether only other options can help.
    pub fn is_misconfiguration(&self) -> bool {
        let Self::Call { status, .. } = self else {
            return matches!(self, Self::Options(_));
        };
        let is_refused = matches!(
            status.code,
            Status::INVALID_ARGUMENT | Status::UNIMPLEMENTED
        );
        needs_root(status) || is_refused && !is_transient(status)
    }
}

impl From<Error> for Exit {
    fn from(error: Error) -> Self {
        match &error {
            Error::Alarmed { .. } => Self::Corruption(error.to_string()),
            Error::DamagedDownload => Self::BadSnapshot(error.to_string()),
            Error::Create(path, error) => Self::cannot_create(path, error),
            Error::Write(path, error) => Self::of_io(&path.display().to_string(), error),
            _ if error.is_transient() => Self::Unavailable(error.to_string()),
            _ => Self::BadConfig(error.to_string()),
        }
    }
}

/// Whether the call may succeed later or on another member.
pub fn is_transient(status: &Status) -> bool {
    match status.code {
        Status::UNAVAILABLE | Status::DEADLINE_EXCEEDED | Status::CANCELLED => true,
        // etcd has no code for the errors of its Raft library and of its calls to the leader.
        Status::UNKNOWN => !needs_root(status) && !status.message.contains("mvcc: "),
        _ => {
            let passing = ["too many requests", "for learner", "not capable"];
            is_token_stale(status) || is_leader_change(status) || ends_with(status, &passing)
        }
    }
}

/// Whether authentication is on, and the caller lacks the root role.
pub fn needs_root(status: &Status) -> bool {
    ends_with(status, &["user name is empty", "permission denied"])
}

pub(super) fn is_token_stale(status: &Status) -> bool {
    status.code == Status::UNAUTHENTICATED
        || ends_with(
            status,
            &["auth token", "auth store is old", "header is old"],
        )
}

pub(super) fn is_leader_change(status: &Status) -> bool {
    let ends = [
        "leader changed",
        "proposal dropped",
        "leader failure",
        "not leader",
    ];
    ends_with(status, &ends)
}

/// Releases of etcd differ in the codes and prefixes of their messages.
fn ends_with(status: &Status, ends: &[&str]) -> bool {
    ends.iter().any(|end| status.message.ends_with(end))
}

fn remedy(status: &Status) -> &'static str {
    match needs_root(status) {
        true => "; give a --user or --cert with the root role",
        false => "",
    }
}
