//! Messages between the replicas of one group. Any may be lost, repeated or overtaken. An answer
//! carries the token of its request.

use std::sync::Arc;

use crate::group::raft::Ballot;
use crate::group::types::{Entry, LogId, Members};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogMessage {
    /// Raft's AppendEntries. Without entries, it is a probe.
    Append {
        token: u64,
        /// Numbers the messages that share a token.
        number: u64,
        head: Head,
        entries: Vec<Entry>,
    },
    /// Answers `Append`. An acceptance means that the entries are durable.
    Appended {
        token: u64,
        number: u64,
        /// The term of the request.
        term: u64,
        outcome: Outcome,
    },
    /// An `Append` that only announces a commit, and is not answered.
    Commit(Head),
    /// An `Append` without entries whose answer does not wait for the disk.
    Heartbeat { token: u64, head: Head },
    /// Answers `Heartbeat`.
    Heard {
        token: u64,
        /// The term of the request.
        term: u64,
        outcome: Outcome,
        /// The member has all its data, and votes.
        is_whole: bool,
    },
    /// A follower asks for a heartbeat, to learn what is committed.
    AskHeartbeat,
    /// Raft's RequestVote.
    AskVote {
        token: u64,
        kind: VoteKind,
        term: u64,
        /// The candidate's last entry.
        last: Option<LogId>,
    },
    /// Answers `AskVote`.
    Voted {
        token: u64,
        kind: VoteKind,
        is_granted: bool,
        /// The voter's vote and last entry.
        ballot: Ballot,
        last: Option<LogId>,
    },
    /// The leader of group 0 asks where the receiver's log ends.
    AskEnd { token: u64 },
    /// Answers `AskEnd`.
    End { token: u64, end: LogEnd },
    /// The leader of group 0 asks the receiver to campaign, because it needs its entries.
    Campaign {
        /// The sender's term in group 0.
        reign: u64,
        /// The term that the receiver reported. The request is void in any other.
        term: u64,
        /// The members in group 0.
        members: Arc<Members>,
    },
    /// The leader asks the receiver to campaign as soon as it has stored the entry `last`.
    TakeOver { term: u64, last: Option<LogId> },
}

/// What a leader says with every `Append` and `Heartbeat`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Head {
    pub term: u64,
    /// The entry that the message's entries follow.
    pub after: Option<LogId>,
    /// The last committed entry.
    pub committed: Option<LogId>,
}

/// A follower's verdict on an `Append` or `Heartbeat`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Accepted,
    /// The follower lacks this entry, which the message was to follow.
    Lacks(LogId),
    /// The follower has moved on to this vote.
    Refused(Ballot),
}

/// Why a candidate asks for a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteKind {
    /// To learn whether it could win. The voter changes nothing.
    PreVote,
    /// It has heard no leader.
    Election,
    /// The leader of group 0 in this term wants it to, so the voter's lease does not apply.
    Transfer(u64),
}

/// What a member reports for a takeover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogEnd {
    pub last: Option<LogId>,
    pub term: u64,
    /// The member has all its data, and votes.
    pub is_whole: bool,
    /// Its log does not exclude it from the voters.
    pub may_campaign: bool,
}

impl LogMessage {
    /// Whether a group that receives this message may need ticks. Answering a heartbeat leaves
    /// nothing to repeat.
    pub(crate) fn ends_receivers_rest(&self) -> bool {
        !matches!(self, Self::Heartbeat { .. })
    }

    /// The same for the group that sends it.
    pub(crate) fn ends_senders_rest(&self) -> bool {
        !matches!(self, Self::Heard { .. })
    }

    /// Whether the receiver counts this toward the quorum of a read.
    pub(super) fn confirms_leader(&self) -> bool {
        matches!(self, Self::Heard { outcome, .. } if !matches!(outcome, Outcome::Refused(_)))
    }

    /// The token of an answer.
    pub(super) fn answers(&self) -> Option<u64> {
        match self {
            Self::Appended { token, .. }
            | Self::Heard { token, .. }
            | Self::Voted { token, .. }
            | Self::End { token, .. } => Some(*token),
            _ => None,
        }
    }

    /// Whether the message must not queue behind entries. `Commit` and `TakeOver` follow them.
    pub fn is_urgent(&self) -> bool {
        !matches!(
            self,
            Self::Append { .. } | Self::Appended { .. } | Self::Commit(_) | Self::TakeOver { .. }
        )
    }
}
