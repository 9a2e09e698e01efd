//! The owner that the file headers in the data directory name: a cluster, a member and a store.

use super::fault::Fault;
use crate::ids::{ClusterId, MemberId, StoreId};

/// The store that owns a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    pub cluster: ClusterId,
    pub member: MemberId,
    pub store: StoreId,
}

impl Identity {
    /// Any store of this member.
    pub fn new(cluster: u64, member: u64) -> Self {
        Self {
            cluster: ClusterId(cluster),
            member: MemberId(member),
            store: StoreId(0),
        }
    }

    #[must_use]
    pub fn with_store(self, store: StoreId) -> Self {
        Self { store, ..self }
    }

    /// Fails if `self`, read from the file at `path`, is not `own`.
    pub fn check(&self, own: &Self, path: &str) -> Result<(), Fault> {
        let path = || path.to_owned();
        if (self.cluster, self.member) != (own.cluster, own.member) {
            return Err(Fault::Foreign {
                path: path(),
                found_cluster: self.cluster.0,
                found_member: self.member.0,
                cluster: own.cluster.0,
                member: own.member.0,
            });
        }
        match self.is_other_store(own) {
            true => Err(Fault::OtherStore { path: path() }),
            false => Ok(()),
        }
    }

    /// Whether both name a store, and not the same one. Formats before 5 name none.
    pub fn is_other_store(&self, own: &Self) -> bool {
        self.store != own.store && self.store.0 != 0 && own.store.0 != 0
    }
}
