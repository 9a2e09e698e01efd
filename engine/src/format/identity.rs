//! The cluster and member ids that every file header in the data directory carries.

use super::fault::Fault;
use crate::ids::{ClusterId, MemberId};

/// The member that owns a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    pub cluster: ClusterId,
    pub member: MemberId,
}

impl Identity {
    pub fn new(cluster: u64, member: u64) -> Self {
        Self {
            cluster: ClusterId(cluster),
            member: MemberId(member),
        }
    }

    /// Fails if `self`, read from the file at `path`, differs from `own`.
    pub fn check(&self, own: &Self, path: &str) -> Result<(), Fault> {
        if self == own {
            return Ok(());
        }
        Err(Fault::Foreign {
            path: path.to_owned(),
            found_cluster: self.cluster.0,
            found_member: self.member.0,
            cluster: own.cluster.0,
            member: own.member.0,
        })
    }
}
