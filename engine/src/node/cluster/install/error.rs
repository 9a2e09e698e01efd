//! Why a checkpoint was not copied.

use thiserror::Error as ThisError;

use crate::format::fault::Fault;
use crate::mvcc::checkpoint::CheckpointError;

/// Why a fetch failed. The peer's next `NeedsCheckpoint` triggers a retry.
#[derive(Clone, Debug, ThisError, PartialEq, Eq)]
pub(crate) enum FetchError {
    #[error("peer stopped responding")]
    Silence,
    #[error("peer replaced its checkpoint")]
    Gone,
    #[error("peer cannot read its checkpoint")]
    Unreadable,
    #[error("checkpoint has a different cluster ID or shard count")]
    Foreign,
    #[error("checkpoint is not newer than the local data")]
    Known,
    #[error("its index would not fit in this member's memory; add memory, or delete and compact")]
    NoMemory,
    #[error(transparent)]
    Fault(#[from] Fault),
    #[error(transparent)]
    Own(#[from] CheckpointError),
}

impl FetchError {
    /// The local disk fault, if that was the cause.
    pub fn own_fault(&self) -> Option<&Fault> {
        match self {
            Self::Fault(fault) | Self::Own(CheckpointError::Fault(fault)) => {
                let is_own = matches!(fault, Fault::NoSpace { .. } | Fault::Io(_));
                is_own.then_some(fault)
            }
            _ => None,
        }
    }
}
