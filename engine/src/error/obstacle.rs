//! Why a member knows that it cannot keep up with its cluster.

use thiserror::Error;

#[derive(Clone, Copy, Debug, Error, PartialEq, Eq, PartialOrd, Ord)]
pub enum Obstacle {
    #[error("it is out of memory")]
    FullMemory,
    #[error("its disk is full")]
    FullDisk,
    #[error("it has to copy another member's data")]
    PurgedLog,
    #[error("its disk does not complete writes")]
    HungDisk,
    #[error("one of its cores does not respond")]
    HungCore,
}

impl Obstacle {
    /// In the order of their discriminants.
    pub const ALL: [Self; 5] = [
        Self::FullMemory,
        Self::FullDisk,
        Self::PurgedLog,
        Self::HungDisk,
        Self::HungCore,
    ];
}
