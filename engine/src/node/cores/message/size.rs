//! The bytes each request reserves against its core's in-flight limit (see
//! `node/resources/in_flight.rs`).

use super::{CoreRequest, ShardRequest};
use crate::keys::KeyRange;
use crate::request::check;

/// Reads and deletes up to this size reserve no bytes.
const SHORT_BYTES: usize = 1024;

impl CoreRequest {
    /// Approximate bytes that the request holds in memory. `None` for internal requests that belong
    /// to already admitted work and are never rejected.
    pub fn reserved_bytes(&self) -> Option<usize> {
        match self {
            Self::Pick(_) | Self::Batch(_) | Self::Encode(_) => Some(0),
            Self::Txn(txn) => Some(txn.plan.bytes),
            Self::Step(_)
            | Self::Release(_)
            | Self::ConfirmLeader(_)
            | Self::VouchFor(_)
            | Self::ReachPosition(_)
            | Self::Checkpoint(_) => None,
        }
    }
}

impl ShardRequest {
    /// Approximate bytes that the request holds in memory.
    pub fn reserved_bytes(&self) -> usize {
        match self {
            Self::Put(request) => check::put_cost(request) as usize,
            Self::WaitForRoom(wait) => wait.0,
            Self::Get(read) => alone(&read.request.range),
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
