//! How much memory a shard's cache may have, and in segments of which size.

use std::time::Duration;

use crate::format::page::Page;
use crate::memory::segments::{Closed, SEGMENT_BYTES_MAX, Segments, Usage};
use crate::memory::{Charge, Pressure, Purpose, ShardShare};
use crate::mvcc::version::PageId;

/// Pages leave 1/N of the cache's memory to the holes between them, so that evicting one page makes
/// room for the next without a copy or a system call.
const HOLE_PARTS: usize = 16;

/// A segment has at most 1/N of the memory that the cache may have.
const SHARE_SEGMENTS: usize = 32;
/// A segment has at most 1/N of the memory that the cache has, so a small store stays small.
const RESIDENT_SEGMENTS: usize = 8;
/// A page of over 1/N of a segment gets one of its own size.
const SEGMENT_PAGES: usize = 8;

/// Memory that no page has needed for one to two periods goes back to the kernel.
const UNUSED_PERIOD: Duration = Duration::from_secs(5);

/// The ledger is told of no smaller change of what is evictable, except at a poll.
pub(super) const CREDIT_BYTES: u64 = 256 << 10;

pub(super) struct CacheMemory {
    segments: Segments<PageId>,
    share: ShardShare,
    /// The limit on pages, whatever the ledger has left.
    bytes_max: usize,
    evictable: Charge,
    /// The most bytes that were occupied in this period, and in the one before.
    peaks: [usize; 2],
    period_end_ns: u64,
}

impl CacheMemory {
    pub fn new(bytes_max: usize, share: ShardShare) -> Self {
        Self {
            segments: Segments::new(&share.ledger),
            evictable: share.ledger.charge(Purpose::Cache, 0),
            share,
            bytes_max,
            peaks: [0; 2],
            period_end_ns: 0,
        }
    }

    /// The bytes that pages may have now.
    pub fn limit(&self) -> usize {
        let share = self.share.cache_bytes() as usize;
        self.bytes_max.min(share - share / HOLE_PARTS)
    }

    pub fn usage(&self) -> Usage {
        self.segments.usage()
    }

    pub fn pressure(&self) -> Pressure {
        self.share.ledger.pressure()
    }

    /// Like [`Self::copy`], for a page that the cache has not had.
    pub fn place(&mut self, id: PageId, page: &Page) -> Page {
        let placed = self.copy(id, page);
        self.peaks[0] = self.peaks[0].max(self.usage().occupied());
        placed
    }

    /// Copies `page` to a hole, or to a new segment.
    pub fn copy(&self, id: PageId, page: &Page) -> Page {
        let segment_bytes = |usage| match self.segment_bytes(usage) {
            usual if page.image().len() > usual / SEGMENT_PAGES => 0,
            usual => usual,
        };
        page.copied_to(&self.segments, id, segment_bytes)
    }

    fn segment_bytes(&self, usage: Usage) -> usize {
        let most = (self.share_bytes() / SHARE_SEGMENTS).min(usage.resident / RESIDENT_SEGMENTS);
        1 << most.clamp(1, SEGMENT_BYTES_MAX).ilog2()
    }

    /// The bytes that segments may have now.
    fn share_bytes(&self) -> usize {
        let with_holes = self.bytes_max.saturating_add(self.bytes_max / HOLE_PARTS);
        with_holes.min(self.share.cache_bytes() as usize)
    }

    /// Whether a page of `len` would need a segment beyond the share, though the holes add up to
    /// more than that page.
    pub fn is_fragmented_for(&self, len: usize) -> bool {
        let usage = self.usage();
        usage.free > 2 * len
            && !self.segments.has_hole_for(len)
            && usage.resident + self.segment_bytes(usage) > self.share_bytes()
    }

    /// Whether there are holes for which the ledger has no room, or that no page has needed lately.
    pub fn has_excess(&self) -> bool {
        let usage = self.usage();
        let needed = self.peaks[0].max(self.peaks[1]).max(usage.occupied());
        let segment = self.segment_bytes(usage);
        let kept = needed + needed / HOLE_PARTS + segment;
        usage.free >= segment && usage.resident > kept.min(self.share_bytes())
    }

    /// See [`Segments::close`].
    pub fn close_segment(&self) -> Option<Closed<PageId>> {
        self.segments.close()
    }

    /// See [`Segments::discard_unpinned`].
    pub fn discard_unpinned(&self) {
        self.segments.discard_unpinned();
    }

    pub fn note_time(&mut self, now_ns: u64) {
        if now_ns >= self.period_end_ns {
            self.period_end_ns = now_ns + UNUSED_PERIOD.as_nanos() as u64;
            self.peaks = [self.usage().occupied(), self.peaks[0]];
        }
    }

    /// Tells the ledger what the cache could give back: its holes, and `queued_bytes` of pages.
    pub fn report(&self, queued_bytes: usize, credit: u64) {
        let evictable = (self.usage().free + queued_bytes) as u64;
        if evictable.abs_diff(self.evictable.bytes()) > credit {
            self.evictable.set(evictable);
        }
    }
}
