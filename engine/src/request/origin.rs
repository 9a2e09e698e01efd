//! What a forwarded write carries so that it takes effect exactly once (protocol.md, rule 15).

use crate::ids::{Epoch, WriteId};

/// One sending of a write to the leader. A write that is sent again has a new origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// Logged with the write's effects.
    pub id: WriteId,
    /// The write runs in this epoch or not at all.
    pub epoch: Epoch,
}

/// What has to hold in the turn in which a write takes its revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Warrant {
    /// The version of the accounts that authorized the write
    /// ([`Permit::stamp`](crate::auth::Permit::stamp)), which must still be current. 0 skips the
    /// check.
    pub stamp: u64,
    /// `None` for a write of the leader's own clients.
    pub origin: Option<Origin>,
}

impl Warrant {
    /// The ID to log.
    pub fn id(self) -> Option<WriteId> {
        self.origin.map(|origin| origin.id)
    }
}

/// What the log says of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Logged {
    /// The write's revision. A change without one takes effect when this revision settles.
    pub revision: i64,
    /// The ID and the TTL in seconds of the lease, if the write is a grant.
    pub lease: Option<(i64, i64)>,
}
