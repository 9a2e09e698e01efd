//! Voter changes encoded as entries of log 0. One entry marks a change as decided and a later one
//! puts it in force. No node uses the new voters before the second.

use raft::{Members, NodeId};

const MARK: u64 = 1 << 63;
const IN_FORCE: u64 = 1 << 62;
const VERSION_AT: u32 = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    pub version: u64,
    /// Bitmask indexed by node ID.
    voters: u64,
    pub is_in_force: bool,
}

impl Change {
    /// The next version of `members`, with `who` toggled between voter and learner. `None` if no
    /// voter would remain.
    pub fn of(members: &Members, who: NodeId) -> Option<Self> {
        let bits = members.voters.iter().map(|id| 1 << id).sum::<u64>() ^ (1 << who);
        (bits != 0).then_some(Self {
            version: members.version + 1,
            voters: bits,
            is_in_force: false,
        })
    }

    pub fn in_force(self) -> Self {
        Self {
            is_in_force: true,
            ..self
        }
    }

    /// Encodes the change as the value of a log entry.
    pub fn value(self) -> u64 {
        let flag = if self.is_in_force { IN_FORCE } else { 0 };
        MARK | flag | self.version << VERSION_AT | self.voters
    }

    pub fn read(value: u64) -> Option<Self> {
        (value & MARK != 0).then_some(Self {
            version: (value & !(MARK | IN_FORCE)) >> VERSION_AT,
            voters: value & ((1 << VERSION_AT) - 1),
            is_in_force: value & IN_FORCE != 0,
        })
    }

    /// The membership after this change. All non-voters are learners.
    pub fn members(self, nodes: u64) -> Members {
        let votes = |id: &NodeId| self.voters & (1 << id) != 0;
        let (voters, learners) = (1..=nodes).partition(votes);
        Members {
            version: self.version,
            voters,
            learners,
        }
    }
}
