//! Benchmark cases: an I/O pattern with a block size, queue depth and number of logs. `plan`
//! selects them and `measure` runs them.

use std::fmt;

use serde::Serialize;

pub use crate::model::ENTRY_BYTES;
use crate::report::number;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Pattern {
    /// A buffered write that extends a file, then fdatasync.
    AppendFdatasync,
    /// A buffered overwrite, then fdatasync.
    OverwriteFdatasync,
    /// The same through io_uring, even at depth 1.
    OverwriteFdatasyncUring,
    /// An overwrite with `O_DIRECT` and `O_DSYNC`, through io_uring.
    DirectDsync,
    /// The same through `pwrite`.
    DirectDsyncPwrite,
    /// An `O_DIRECT` overwrite with a linked fdatasync, through io_uring.
    LinkedFsync,
    /// Buffered overwrites without a sync, as a baseline for the cost of syncing.
    BufferedUnsynced,
    /// Stoa's write-ahead log with `O_DSYNC` writes.
    Wal,
    /// Stoa's write-ahead log with a separate sync after each write.
    WalWriteSync,
    Etcd,
    SequentialRead,
    RandomRead,
    /// Sequential direct writes without a sync.
    SequentialWrite,
    /// Random direct writes without a sync.
    RandomWrite,
}

impl Pattern {
    pub fn name(self) -> &'static str {
        match self {
            Pattern::AppendFdatasync => "append-fdatasync",
            Pattern::OverwriteFdatasync => "overwrite-fdatasync",
            Pattern::OverwriteFdatasyncUring => "overwrite-fdatasync-uring",
            Pattern::DirectDsync => "direct-dsync",
            Pattern::DirectDsyncPwrite => "direct-dsync-pwrite",
            Pattern::LinkedFsync => "linked-fsync",
            Pattern::BufferedUnsynced => "buffered-unsynced",
            Pattern::Wal => "wal",
            Pattern::WalWriteSync => "wal-write-sync",
            Pattern::Etcd => "etcd",
            Pattern::SequentialRead => "sequential-read",
            Pattern::RandomRead => "random-read",
            Pattern::SequentialWrite => "sequential-write",
            Pattern::RandomWrite => "random-write",
        }
    }

    /// Whether each counted operation is a durable write.
    pub fn is_durable(self) -> bool {
        !matches!(
            self,
            Pattern::BufferedUnsynced
                | Pattern::SequentialRead
                | Pattern::RandomRead
                | Pattern::SequentialWrite
                | Pattern::RandomWrite
        )
    }

    /// Whether the pattern is a log with group commit.
    pub fn is_log(self) -> bool {
        matches!(self, Pattern::Wal | Pattern::WalWriteSync | Pattern::Etcd)
    }
}

/// The server that a disk is judged for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Server {
    #[default]
    Both,
    Etcd,
    Stoa,
}

impl Server {
    pub fn needs(self, pattern: Pattern) -> bool {
        match pattern {
            Pattern::Etcd => self != Server::Stoa,
            Pattern::Wal | Pattern::WalWriteSync => self != Server::Etcd,
            _ => true,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Case {
    pub pattern: Pattern,
    /// Size of each read or write, or of an entry in the log patterns.
    pub block_bytes: usize,
    /// Operations in flight per log.
    pub depth: usize,
    /// Number of files written in parallel.
    pub logs: usize,
    pub background: bool,
}

impl Case {
    /// The default case: 4 KiB blocks ([`ENTRY_BYTES`] for logs), depth 1, no background load.
    pub fn new(pattern: Pattern) -> Case {
        let block_bytes = if pattern.is_log() { ENTRY_BYTES } else { 4096 };
        Case {
            pattern,
            block_bytes,
            depth: 1,
            logs: 1,
            background: false,
        }
    }

    pub fn block(self, block_bytes: usize) -> Case {
        Case {
            block_bytes,
            ..self
        }
    }

    pub fn depth(self, depth: usize) -> Case {
        Case { depth, ..self }
    }

    pub fn logs(self, logs: usize) -> Case {
        Case { logs, ..self }
    }

    pub fn with_background(self) -> Case {
        let background = true;
        Case { background, ..self }
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let block = number::bytes(self.block_bytes as u64);
        write!(f, "{} {block}", self.pattern.name())?;
        if self.depth > 1 {
            write!(f, ", depth {}", self.depth)?;
        }
        if self.logs > 1 {
            write!(f, ", {} logs", self.logs)?;
        }
        if self.background {
            f.write_str(", beside a checkpoint")?;
        }
        Ok(())
    }
}
