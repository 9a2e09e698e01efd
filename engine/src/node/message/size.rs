//! The bytes each request reserves against its core's in-flight limit (see `node/load.rs`).

use crate::keys::KeyRange;
use crate::node::check;
use crate::node::shared::alarms::THIS_MEMBER;

use super::{
    Ask, BeginHeavy, CoreRequest, NodeRequest, SetAlarm, ShardRequest, TransferLeadership,
};

/// Reads and deletes up to this size reserve no bytes.
const SHORT_BYTES: usize = 1024;

/// The same threshold for requests waiting for a permit. Higher because there are fewer of them.
const WAITING_SHORT_BYTES: usize = 16 << 10;

impl Ask {
    /// Approximate bytes that the request holds in memory. `None` for internal requests that belong
    /// to already admitted work and are never rejected.
    pub fn reserved_bytes(&self) -> Option<usize> {
        match self {
            Self::Shard(_, request) => request.reserved_bytes(),
            Self::Core(
                CoreRequest::Pick(_)
                | CoreRequest::Batch(_)
                | CoreRequest::Encode(_)
                | CoreRequest::PublishCounts(_),
            ) => Some(0),
            Self::Core(CoreRequest::Txn(txn)) => Some(txn.plan.bytes),
            Self::Core(_) | Self::Lane(_) => None,
            Self::Node(request) => request.reserved_bytes(),
        }
    }
}

impl ShardRequest {
    /// As [`Ask::reserved_bytes`].
    pub fn reserved_bytes(&self) -> Option<usize> {
        match self {
            Self::TakeLead(_)
            | Self::Progress(_)
            | Self::SetGroupMembers(_)
            | Self::WriteBarrier(_)
            | Self::Rejoin(_)
            | Self::AttachedLeases(_)
            | Self::ReadKeys(_)
            | Self::Compact(_)
            | Self::Digest(_)
            | Self::Scrub(_)
            | Self::WriteCheckpoint(_)
            | Self::ReleaseCheckpoint(_)
            | Self::CloseDump(_) => None,
            Self::Put(request) => Some(check::put_cost(request) as usize),
            Self::WaitForRoom(wait) => Some(wait.0),
            Self::Get(read) => Some(alone(&read.request.range)),
            Self::History(history) => Some(alone(&history.range)),
            _ => Some(0),
        }
    }
}

impl NodeRequest {
    fn reserved_bytes(&self) -> Option<usize> {
        match self {
            Self::SetAlarm(SetAlarm {
                member: THIS_MEMBER,
                ..
            })
            | Self::Checkpoint(_)
            // Other clients' load must not cost anybody a lease.
            | Self::RenewLeases(_)
            | Self::TransferLeadership(TransferLeadership { to: 0 }) => None,
            Self::Migrate(piece) => Some(piece.bytes.len()),
            Self::BeginHeavy(BeginHeavy { request_bytes, .. })
                if *request_bytes > WAITING_SHORT_BYTES =>
            {
                Some(*request_bytes)
            }
            _ => Some(0),
        }
    }
}

/// Bytes that a standalone read or delete reserves. Small ones are limited only by the request
/// count, so they are admitted even when waiting puts have used up the byte limit.
pub fn alone(range: &KeyRange) -> usize {
    match check::range_bytes(range) {
        ..=SHORT_BYTES => 0,
        bytes => bytes,
    }
}
