//! The kinds of work that share a core, and the scheduling class of each.

use crate::limits::STEP_BYTES;

/// A scheduling class, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    Consensus,
    Short,
    /// Short tasks that have [stepped back](super::turn::step_back).
    Writers,
    Bulk,
    Upkeep,
}

/// One `T` for each class, in the order of [`Class::ALL`].
pub type ByClass<T> = [T; Class::ALL.len()];

impl Class {
    pub const ALL: [Self; 5] = [
        Self::Consensus,
        Self::Short,
        Self::Writers,
        Self::Bulk,
        Self::Upkeep,
    ];

    /// Whether its throughput matters more than its latency.
    #[inline]
    pub fn is_background(self) -> bool {
        self > Self::Short
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Consensus => "consensus",
            Self::Short => "short",
            Self::Writers => "writers",
            Self::Bulk => "bulk",
            Self::Upkeep => "upkeep",
        }
    }
}

/// What a task is doing. A call to another core takes it along.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    /// The Raft groups, the WAL, mail, and the member's other brief duties.
    Consensus,
    Request,
    LargeRead,
    LargeWrite,
    Snapshot,
    Events,
    Sealing,
    Compaction,
    Checkpoint,
    Copy,
    Check,
    Warming,
}

impl Activity {
    /// That of reading or sending a response of `bytes`.
    #[inline]
    pub fn of_read(bytes: usize) -> Self {
        match bytes > STEP_BYTES {
            true => Self::LargeRead,
            false => Self::Request,
        }
    }

    #[inline]
    pub fn class(self) -> Class {
        match self {
            Self::Consensus => Class::Consensus,
            Self::Request => Class::Short,
            Self::LargeRead | Self::LargeWrite | Self::Snapshot | Self::Events => Class::Bulk,
            Self::Sealing
            | Self::Compaction
            | Self::Checkpoint
            | Self::Copy
            | Self::Check
            | Self::Warming => Class::Upkeep,
        }
    }

    /// For the log.
    pub fn name(self) -> &'static str {
        match self {
            Self::Consensus => "replicating or applying writes",
            Self::Request => "a client's request",
            Self::LargeRead => "a large read or hash",
            Self::LargeWrite => "a large delete or revoke",
            Self::Snapshot => "a snapshot",
            Self::Events => "watch events",
            Self::Sealing => "writing values to pages",
            Self::Compaction => "a compaction or defragmentation",
            Self::Checkpoint => "a checkpoint",
            Self::Copy => "a copy between members",
            Self::Check => "a check for corruption",
            Self::Warming => "filling the page cache",
        }
    }
}
