//! The engine's errors, one variant for each case that callers may handle differently. The messages
//! are etcd's (`api/v3rpc/rpctypes`), because clients compare them byte for byte.

use thiserror::Error;

pub use auth::AuthError;
pub use io::IoFailure;
pub use limit::Limit;
pub use obstacle::Obstacle;

use crate::limits::RESPONSE_BYTES_MAX;

mod auth;
mod io;
mod limit;
mod obstacle;

/// How a caller should handle an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// The request is invalid; a retry would fail again.
    Caller,
    /// The request had no effect; a retry may succeed.
    Retry,
    /// The request may or may not have taken effect (a write whose response was lost).
    Unknown,
    /// This node must stop: its disk or its code is broken.
    Fatal,
}

/// An engine error. It uses etcd's message where etcd has one.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum Error {
    #[error("etcdserver: key is not provided")]
    EmptyKey,
    /// `ignore_value`/`ignore_lease` on a missing key, or an empty request operation.
    #[error("etcdserver: key not found")]
    KeyNotFound,
    /// A put has both a value and `ignore_value`.
    #[error("etcdserver: value is provided")]
    ValueProvided,
    /// A put has both a lease and `ignore_lease`.
    #[error("etcdserver: lease is provided")]
    LeaseProvided,
    /// More operations than `--max-txn-ops`.
    #[error("etcdserver: too many operations in txn request")]
    TooManyOps,
    /// A key put twice, or put and deleted, in one branch.
    #[error("etcdserver: duplicate key given in txn request")]
    DuplicateKey,
    /// An unknown sort order or sort target.
    #[error("etcdserver: invalid sort option")]
    InvalidSortOption,
    /// The request exceeds `--max-request-bytes`.
    #[error("etcdserver: request is too large")]
    RequestTooLarge,
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision,
    /// The TTL exceeds 9,000,000,000 s.
    #[error("etcdserver: too large lease TTL")]
    LeaseTtlTooLarge,
    #[error("etcdserver: requested lease not found")]
    LeaseNotFound,
    #[error("etcdserver: lease already exists")]
    LeaseExists,
    /// The quota is exceeded or the NOSPACE alarm is active.
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,
    #[error(
        "etcdserver: mvcc: database space exceeded: a member's index is at its memory limit; \
         delete keys and compact, or give it more memory"
    )]
    NoMemory,
    #[error(
        "etcdserver: mvcc: database space exceeded: the quorum needs a member that is at its \
         memory limit and cannot catch up; start the members that are down, or give it more memory"
    )]
    NoMemoryForQuorum,
    #[error("not enough memory for this delete: compact first, or delete fewer keys at a time")]
    NoMemoryToDelete { bytes: u64 },
    #[error("not enough memory for this range: read it in parts, with a limit")]
    NoMemoryToRead,
    #[error(
        "not enough memory for the values that this write reads: leave out prev_kv, or take \
         fewer keys at a time"
    )]
    NoMemoryForValues,
    #[error("not enough memory for the events of one revision: list, and watch from there")]
    NoMemoryForEvents,
    #[error("not enough memory for {0}: try again later, or give the member more memory")]
    NoMemoryFor(&'static str),
    /// A CORRUPT alarm is active.
    #[error("etcdserver: corrupt cluster")]
    Corrupt,
    #[error("etcdserver: this standby refuses writes until the migration is cut over")]
    Standby,
    /// A standby cannot take this revision of its source.
    #[error("revision {0} does not follow from the standby's data")]
    CopyDiffers(i64),
    #[error("the migration step is malformed; run `stoa migrate` from the server's build")]
    MalformedStep,
    /// The response exceeds [`RESPONSE_BYTES_MAX`]. Holds its size in bytes.
    #[error("grpc: trying to send message larger than max ({0} vs. {RESPONSE_BYTES_MAX})")]
    ResponseTooLarge(u64),
    /// Too many requests are in flight.
    #[error("etcdserver: too many requests")]
    TooManyRequests,
    /// The same text, since clients compare all of it. The server logs the cause.
    #[error("etcdserver: too many requests")]
    Limit(#[from] Limit),
    #[error("etcdserver: no leader")]
    NoLeader,
    #[error("this member has fallen behind because {0}: ask another member")]
    Behind(Obstacle),
    #[error("this member's data is under a CORRUPT alarm: ask another member")]
    OwnDataCorrupt,
    /// The leader changed. A write may or may not have taken effect.
    #[error("etcdserver: leader changed")]
    LeaderChanged,
    #[error("etcdserver: server stopped")]
    Stopped,
    /// Another member's checkpoint was merged with this node's, which must restart to install it.
    #[error("etcdserver: server stopped")]
    Replaced,
    /// No response within the proposal timeout.
    #[error("etcdserver: request timed out")]
    Timeout,
    #[error("etcdserver: member ID already exist")]
    MemberExists,
    /// The id is unknown or belongs to a removed member.
    #[error("etcdserver: member not found")]
    MemberNotFound,
    #[error("etcdserver: Peer URLs already exists")]
    PeerUrlExists,
    #[error("etcdserver: can only promote a learner member")]
    NotLearner,
    /// The learner's logs are too far behind the leader's.
    #[error("etcdserver: can only promote a learner member which is in sync with leader")]
    LearnerNotReady,
    /// The change would exceed `--max-learners`.
    #[error("etcdserver: too many learner members in cluster")]
    TooManyLearners,
    /// After the change, the members that have ever started would not form a quorum.
    #[error("etcdserver: re-configuration failed due to not enough started members")]
    NotEnoughStarted,
    /// After the change, the connected members would not form a quorum.
    #[error("etcdserver: unhealthy cluster")]
    Unhealthy,
    /// The target is not the version immediately before the cluster's.
    #[error("etcdserver: invalid downgrade target version")]
    InvalidDowngrade,
    #[error("etcdserver: cluster has a downgrade job in progress")]
    DowngradeInProgress,
    /// The cluster has committed data that this release cannot read, so the node must stop. The
    /// message includes the remedy.
    #[error("{0}")]
    Outdated(String),
    /// This member was removed from the cluster, so the node must stop.
    #[error("etcdserver: server stopped")]
    Removed,
    /// The data directory belongs to another member, or is not the one that the cluster expects
    /// this member to have, so the node must stop. The message includes the remedy.
    #[error("{0}")]
    Identity(String),
    #[error(transparent)]
    Auth(#[from] AuthError),
    /// A disk operation failed, so the node must stop.
    #[error(transparent)]
    Io(Box<IoFailure>),
    /// Stored data is invalid, and none of it is served. The message gives the file and offset, or
    /// the log entry.
    #[error("{0}")]
    Damaged(String),
    /// An invariant of this program is broken.
    #[error("internal error: {0}")]
    Internal(String),
}

/// Checks that a response of `bytes` bytes is small enough to send.
///
/// # Errors
/// [`Error::ResponseTooLarge`].
pub fn check_response_size(bytes: u64) -> Result<(), Error> {
    match bytes > RESPONSE_BYTES_MAX {
        true => Err(Error::ResponseTooLarge(bytes)),
        false => Ok(()),
    }
}

impl Error {
    /// For a member whose history is not that of its cluster, as `evidence` shows.
    pub fn diverged(evidence: &str) -> Self {
        Self::Identity(format!(
            "{evidence}: the other members have lost data that this one has, or were founded \
             anew; this member's files are unchanged; to keep its data and discard theirs, stop \
             them and start it with --force-new-cluster; to rejoin them, move its data aside and \
             start with --initial-cluster-state existing"
        ))
    }

    /// The error for a release of level `has` ([`crate::level`]) that reads data of level `needed`.
    pub fn outdated(needed: u16, has: u16) -> Self {
        let minor = crate::level::minor_version(has);
        let [needed, has] = [needed, has].map(crate::level::data_format);
        Self::Outdated(format!(
            "the cluster's data format {needed} is newer than this release supports ({has}): \
             start the newer release; to downgrade, run `etcdctl downgrade enable \
             3.{minor}` on it first"
        ))
    }

    /// Whether this refusal depends on the store's contents, so that only a confirmed leader may
    /// give it (protocol.md, rule 4).
    pub fn rests_on_state(&self) -> bool {
        matches!(
            self,
            Self::KeyNotFound
                | Self::LeaseNotFound
                | Self::LeaseExists
                | Self::Compacted
                | Self::FutureRevision
                | Self::MemberExists
                | Self::MemberNotFound
                | Self::PeerUrlExists
                | Self::NotLearner
                | Self::TooManyLearners
                | Self::Auth(AuthError::Denied)
        )
    }

    pub fn class(&self) -> Class {
        match self {
            Self::EmptyKey
            | Self::KeyNotFound
            | Self::ValueProvided
            | Self::LeaseProvided
            | Self::TooManyOps
            | Self::DuplicateKey
            | Self::InvalidSortOption
            | Self::RequestTooLarge
            | Self::ResponseTooLarge(_)
            | Self::Compacted
            | Self::FutureRevision
            | Self::LeaseTtlTooLarge
            | Self::LeaseNotFound
            | Self::LeaseExists
            | Self::MemberExists
            | Self::MemberNotFound
            | Self::PeerUrlExists
            | Self::NotLearner
            | Self::Standby
            | Self::CopyDiffers(_)
            | Self::MalformedStep
            | Self::InvalidDowngrade
            | Self::DowngradeInProgress
            | Self::TooManyLearners => Class::Caller,
            Self::Auth(
                AuthError::StalePermit | AuthError::OldRevision | AuthError::InvalidToken,
            ) => Class::Retry,
            Self::Auth(_) => Class::Caller,
            Self::Limit(_) | Self::Behind(_) | Self::OwnDataCorrupt => Class::Retry,
            Self::NoMemory
            | Self::NoMemoryForQuorum
            | Self::NoMemoryToDelete { .. }
            | Self::NoMemoryToRead
            | Self::NoMemoryForValues
            | Self::NoMemoryForEvents
            | Self::NoMemoryFor(_) => Class::Retry,
            Self::LearnerNotReady | Self::NotEnoughStarted | Self::Unhealthy => Class::Retry,
            Self::NoSpace | Self::Corrupt | Self::TooManyRequests | Self::NoLeader => Class::Retry,
            Self::LeaderChanged | Self::Stopped | Self::Replaced | Self::Timeout => Class::Unknown,
            Self::Io(_)
            | Self::Internal(_)
            | Self::Damaged(_)
            | Self::Identity(_)
            | Self::Outdated(_)
            | Self::Removed => Class::Fatal,
        }
    }
}
