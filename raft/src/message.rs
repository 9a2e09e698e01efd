//! Inputs and outputs of an election: messages between nodes and actions for the caller.

use std::collections::BTreeMap;

use crate::NodeId;
use crate::terms::Position;

/// An election or heartbeat message.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Message {
    /// Asks whether the receiver would vote for the sender in `term`. Changes no state.
    PreVote {
        /// The term that the sender would campaign in.
        term: u64,
        /// The last revision that the sender has in full.
        reach: u64,
        /// The sender's membership version.
        members: u64,
    },
    /// Grants a pre-vote.
    PreVoted {
        /// The term of the request.
        term: u64,
    },
    /// Requests a vote.
    Vote {
        /// The candidate's term.
        term: u64,
        /// Set for a leadership transfer: the receiver votes even if it has a live leader.
        takes_over: bool,
        /// The candidate's membership version.
        members: u64,
    },
    /// Grants a vote.
    Voted {
        /// The term of the request.
        term: u64,
        /// The end of each of the voter's logs.
        ends: Vec<Position>,
    },
    /// Rejects a request: the sender has seen a later term or voted for another node.
    Refused {
        /// The highest term known to the sender.
        term: u64,
    },
    /// Asserts the sender's leadership.
    Heartbeat {
        /// The leader's term.
        term: u64,
        /// Increases with each leadership confirmation.
        round: u64,
    },
    /// Acknowledges a heartbeat.
    Heard {
        /// The heartbeat's term.
        term: u64,
        /// The heartbeat's round.
        round: u64,
    },
    /// Leadership transfer: the leader asks the receiver to campaign immediately.
    TakeOver {
        /// The leader's term.
        term: u64,
    },
}

/// A side effect that the caller must perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send the message to the given node.
    Send(NodeId, Message),
    /// Persist `term` and `vote`, seal all replicas for the term, wait until their writes are
    /// durable, then call [`crate::Election::promised`].
    Promise {
        /// The term to persist.
        term: u64,
        /// The candidate voted for, if any.
        vote: Option<NodeId>,
    },
    /// Make all replicas follow the given leader in the given term.
    Follow(u64, NodeId),
    /// Make all replicas lead in this term, and call [`crate::Election::opened`] once they do.
    Lead {
        /// The term that this node won.
        term: u64,
        /// The log ends reported with the votes, by voter and then by log.
        ends: BTreeMap<NodeId, Vec<Position>>,
    },
    /// This node has stepped down. Stop proposing and stop responding as the leader.
    Rest,
    /// A quorum acknowledged this node as leader after the given round started.
    Confirmed(u64),
    /// Send the current membership to the given node, whose version is outdated.
    Inform(NodeId),
}

/// Heartbeat interval and election timeout, in the caller's time unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Timing {
    /// Interval between the leader's heartbeats.
    pub heartbeat: u64,
    /// A follower campaigns after 1 to 1.25 times this long without a heartbeat. A leader steps
    /// down if no quorum responds, or if it cannot complete its logs, within this time.
    pub election: u64,
}
