//! Cluster membership.

use crate::NodeId;

/// One version of the membership. Consecutive versions differ by one voter, so their quorums
/// overlap. A version takes effect as soon as it is decided. The caller must ensure that a quorum
/// of the previous voters has logged it, and that every log has an entry on a quorum of the new
/// voters before the next version is decided.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Members {
    /// Increases with each change to the voters.
    pub version: u64,
    /// Members that count toward election and commit quorums.
    pub voters: Vec<NodeId>,
    /// Members that receive all entries but count toward no quorum.
    pub learners: Vec<NodeId>,
}

impl Members {
    /// Creates version 0, without learners.
    pub fn of(voters: &[NodeId]) -> Self {
        Self {
            version: 0,
            voters: voters.to_vec(),
            learners: Vec::new(),
        }
    }

    /// Whether `node` is a voter.
    pub fn has_voter(&self, node: NodeId) -> bool {
        self.voters.contains(&node)
    }

    /// Whether `node` is the only voter.
    pub fn is_sole_voter(&self, node: NodeId) -> bool {
        self.voters == [node]
    }

    /// All voters except `node`.
    pub fn other_voters(&self, node: NodeId) -> impl Iterator<Item = NodeId> + use<'_> {
        let all = self.voters.iter().copied();
        all.filter(move |id| *id != node)
    }

    /// All voters and learners except `node`.
    pub fn beside(&self, node: NodeId) -> impl Iterator<Item = NodeId> + use<'_> {
        let all = self.voters.iter().chain(&self.learners).copied();
        all.filter(move |id| *id != node)
    }
}
