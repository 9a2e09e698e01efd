//! What keeps a member from following its cluster, as far as it can tell.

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
    #[error("it receives or applies entries more slowly than the cluster commits them")]
    Slowness,
}

impl Obstacle {
    /// In the order of their discriminants.
    pub const ALL: [Self; 6] = [
        Self::FullMemory,
        Self::FullDisk,
        Self::PurgedLog,
        Self::HungDisk,
        Self::HungCore,
        Self::Slowness,
    ];
}
