//! Derives the client connection limit from the open file limit. Descriptors for files, rings and
//! listeners are reserved so that clients cannot starve the WAL.

use engine::limits::PAGE_FILE_BYTES;
use runtime::descriptors::RESERVED_FDS;

use crate::fatal::Exit;
use crate::listen::accept::CORE_CONNECTIONS_MAX;
use crate::net::slots::PAGES_MAX;

/// Descriptors per core: ring, waker, listeners, a WAL segment and those of its helper thread.
const OF_CORE: u64 = 8;

/// Descriptors per lane besides its segments: files being filled or removed, and the directory.
const OF_LOG: u64 = 4;

/// Descriptors per shard besides its pages: index, manifest and pages being rewritten.
const OF_SHARD: u64 = 4;

/// Standard streams, locks, log files, files read for `/metrics`, and closing sockets.
const OF_PROCESS: u64 = 50;

#[derive(Clone, Copy, Debug)]
pub(super) struct Needs {
    pub cores: u16,
    pub lanes: u16,
    pub segments: u32,
    pub shards: u16,
    pub pages: bool,
    /// `None` means no quota.
    pub quota_bytes: Option<u64>,
}

impl Needs {
    /// Descriptors to reserve: the estimated need, capped at half of `limit` but at least
    /// `RESERVED_FDS`.
    fn kept(self, limit: u64) -> u64 {
        let each = |count: u64, of: u64| count.saturating_mul(of);
        // Files are rewritten before they are half garbage.
        let pages = match self.quota_bytes {
            Some(bytes) => (bytes / PAGE_FILE_BYTES).saturating_mul(2),
            None => limit / 4,
        };
        let needed = [
            OF_PROCESS,
            if self.pages { PAGES_MAX as u64 } else { 0 },
            each(self.cores.into(), OF_CORE),
            each(self.lanes.into(), OF_LOG + u64::from(self.segments)),
            each(self.shards.into(), OF_SHARD),
            pages,
        ];
        let needed = needed.into_iter().fold(0, u64::saturating_add);
        needed.min(limit / 2).max(RESERVED_FDS)
    }

    /// The maximum number of client connections under the open file limit `limit`.
    pub(super) fn connections_max(self, limit: u64) -> Result<usize, Exit> {
        let room = limit.saturating_sub(self.kept(limit));
        if room == 0 {
            return Err(Exit::TooFewDescriptors {
                have: limit,
                kept: RESERVED_FDS,
            });
        }
        let most = usize::from(self.cores) * CORE_CONNECTIONS_MAX;
        Ok(usize::try_from(room).map_or(most, |room| room.min(most)))
    }
}

#[cfg(test)]
mod tests;
