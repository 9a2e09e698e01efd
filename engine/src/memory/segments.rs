//! The memory of one page cache: *segments* that it takes from the kernel, and gives back whole. So
//! the ledger counts what the kernel counts, and evicting leaves nothing behind in the heap.
//!
//! A page lies in one *extent* of a segment. The extent becomes a *hole* when the last slice of the
//! page is dropped, on any core, and the smallest hole that fits takes the next page. To give back
//! a segment, the cache [closes](Segments::close) it and moves its pages to other holes. If
//! responses still pin some of its extents, only those stay resident.
//!
//! ```text
//! open     [ page | hole | page | pinned | hole ]   all of it counts
//! closed   [        given back  | pinned |      ]   only what is pinned counts
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::ptr::NonNull;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use slab::Slab;

use super::mapping::Mapping;
use super::{Charge, Ledger, Purpose};
use crate::limits::BLOCK_BYTES;

/// The size of a huge page. Only a page that is larger gets a larger segment.
pub const SEGMENT_BYTES_MAX: usize = 2 << 20;

/// Extents begin and end on cache lines.
const UNIT_BYTES: usize = 64;

/// A segment is worth closing once 1/N of it has been freed, and not used again.
const FREED_PARTS: usize = 32;

/// The bytes that a page of `len` takes in a segment.
pub fn extent_bytes(len: usize) -> usize {
    len.next_multiple_of(UNIT_BYTES)
}

/// Each extent has a `Tag`, which tells its owner what to move.
pub struct Segments<Tag>(Arc<Mutex<State<Tag>>>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// What the segments have of the kernel's memory.
    pub resident: usize,
    /// The part of `resident` that is in holes of open segments.
    pub free: usize,
}

impl Usage {
    pub fn occupied(self) -> usize {
        self.resident - self.free
    }
}

/// The extents of a segment that has just been closed.
pub struct Closed<Tag> {
    pub addresses: Range<usize>,
    pub tags: Vec<Tag>,
}

struct State<Tag> {
    ledger: Arc<Ledger>,
    /// Equals `usage.resident`.
    charge: Charge,
    usage: Usage,
    segments: Slab<Segment<Tag>>,
    /// The holes of the open segments.
    holes: BTreeSet<Hole>,
    /// The closed segments that have holes which are still resident.
    undiscarded: BTreeSet<usize>,
}

/// The smaller is the lesser.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Hole {
    len: usize,
    segment: usize,
    offset: usize,
}

impl Hole {
    fn new(segment: usize, range: Range<usize>) -> Self {
        Self {
            len: range.len(),
            segment,
            offset: range.start,
        }
    }
}

struct Segment<Tag> {
    mapping: Box<dyn Mapping>,
    len: usize,
    /// Less than `len` only if the segment is closed.
    resident: usize,
    /// By offset, each with its length.
    extents: BTreeMap<usize, (usize, Tag)>,
    /// The sum of the extents' lengths.
    occupied: usize,
    /// The most that `occupied` has been.
    peak: usize,
    is_open: bool,
}

impl<Tag> Segment<Tag> {
    fn holes(&self) -> Vec<Range<usize>> {
        let ends = self.extents.iter().map(|(offset, it)| offset + it.0);
        let starts = self.extents.keys().copied().chain([self.len]);
        let between = [0].into_iter().chain(ends).zip(starts);
        between
            .filter(|it| it.0 < it.1)
            .map(|(start, end)| start..end)
            .collect()
    }

    /// The hole that has the free byte at `offset`.
    fn hole_around(&self, offset: usize) -> Range<usize> {
        let before = self.extents.range(..offset).next_back();
        let after = self.extents.range(offset..).next();
        before.map_or(0, |(at, it)| at + it.0)..after.map_or(self.len, |it| *it.0)
    }
}

impl<Tag: Copy + Send + 'static> Segments<Tag> {
    pub fn new(ledger: &Arc<Ledger>) -> Self {
        Self(Arc::new(Mutex::new(State {
            ledger: ledger.clone(),
            charge: ledger.charge(Purpose::Segments, 0),
            usage: Usage::default(),
            segments: Slab::new(),
            holes: BTreeSet::new(),
            undiscarded: BTreeSet::new(),
        })))
    }

    pub fn usage(&self) -> Usage {
        lock(&self.0).usage
    }

    pub fn has_hole_for(&self, len: usize) -> bool {
        lock(&self.0).smallest_hole(extent_bytes(len)).is_some()
    }

    /// Copies `bytes` to a hole, or else to a new segment of `segment_bytes`, or more if they need
    /// it. The copy is aligned to a cache line.
    pub fn copy(
        &self,
        bytes: &[u8],
        tag: Tag,
        segment_bytes: impl FnOnce(Usage) -> usize,
    ) -> Bytes {
        assert!(!bytes.is_empty(), "an extent has bytes");
        let (len, mut state) = (extent_bytes(bytes.len()), lock(&self.0));
        let hole = state.smallest_hole(len).unwrap_or_else(|| {
            let segment_bytes = segment_bytes(state.usage).max(len);
            state.map(segment_bytes.next_multiple_of(BLOCK_BYTES))
        });
        let start = state.occupy(hole, len, tag);
        // Other cores need not wait for the copy.
        drop(state);
        // SAFETY: the extent has at least this length, and was free, so nothing else refers to it.
        unsafe {
            start
                .as_ptr()
                .copy_from_nonoverlapping(bytes.as_ptr(), bytes.len())
        };
        Bytes::from_owner(Extent {
            state: self.0.clone(),
            segment: hole.segment,
            offset: hole.offset,
            bytes: NonNull::slice_from_raw_parts(start, bytes.len()),
        })
    }

    /// Closes the open segment of which the least is occupied, among those that are worth it. One
    /// that has only been filled is not, so moving pages comes to an end.
    pub fn close(&self) -> Option<Closed<Tag>> {
        let mut state = lock(&self.0);
        let is_worth = |it: &Segment<Tag>| it.peak - it.occupied >= it.len / FREED_PARTS;
        let open = state
            .segments
            .iter()
            .filter(|it| it.1.is_open && is_worth(it.1));
        let (number, _) = open.min_by_key(|(_, it)| it.occupied * 1024 / it.len)?;
        Some(state.close(number))
    }

    /// Gives back all of the closed segments that is not pinned.
    pub fn discard_unpinned(&self) {
        let mut state = lock(&self.0);
        while let Some(number) = state.undiscarded.pop_first() {
            let segment = &mut state.segments[number];
            let (before, holes) = (segment.resident, segment.holes());
            // SAFETY: no extent lies in a hole, and a closed segment takes no new one.
            let discard = |hole| unsafe { segment.mapping.discard(hole) };
            let resident = segment.len - holes.into_iter().map(discard).sum::<usize>();
            segment.resident = resident;
            state.count_resident(before, resident);
        }
    }
}

impl<Tag> State<Tag> {
    fn smallest_hole(&self, len: usize) -> Option<Hole> {
        self.holes.range(Hole::new(0, 0..len)..).next().copied()
    }

    /// Adds a segment, and returns its one hole.
    fn map(&mut self, len: usize) -> Hole {
        let number = self.segments.insert(Segment {
            mapping: self.ledger.map(len),
            len,
            resident: len,
            extents: BTreeMap::new(),
            occupied: 0,
            peak: 0,
            is_open: true,
        });
        self.count_resident(0, len);
        self.add_hole(Hole::new(number, 0..len));
        Hole::new(number, 0..len)
    }

    /// Makes an extent of the first `len` bytes of `hole`.
    fn occupy(&mut self, hole: Hole, len: usize, tag: Tag) -> NonNull<u8> {
        assert!(len <= hole.len, "an extent fits its hole");
        self.remove_hole(hole);
        self.add_hole(Hole::new(
            hole.segment,
            hole.offset + len..hole.offset + hole.len,
        ));
        let segment = &mut self.segments[hole.segment];
        assert!(segment.is_open, "a closed segment takes no page");
        segment.extents.insert(hole.offset, (len, tag));
        segment.occupied += len;
        segment.peak = segment.peak.max(segment.occupied);
        segment.mapping.prepare(hole.offset + len);
        // SAFETY: a hole lies within its segment.
        unsafe { segment.mapping.start().add(hole.offset) }
    }

    fn free(&mut self, number: usize, offset: usize) {
        let segment = &mut self.segments[number];
        let (len, _) = segment
            .extents
            .remove(&offset)
            .expect("an extent is freed once");
        segment.occupied -= len;
        if !segment.is_open {
            return self.follow_closed(number);
        }
        let joined = segment.hole_around(offset);
        self.remove_hole(Hole::new(number, joined.start..offset));
        self.remove_hole(Hole::new(number, offset + len..joined.end));
        self.add_hole(Hole::new(number, joined));
    }

    fn close(&mut self, number: usize) -> Closed<Tag>
    where
        Tag: Copy,
    {
        let segment = &mut self.segments[number];
        segment.is_open = false;
        let start = segment.mapping.start().addr().get();
        let closed = Closed {
            addresses: start..start + segment.len,
            tags: segment.extents.values().map(|it| it.1).collect(),
        };
        for hole in segment.holes() {
            self.remove_hole(Hole::new(number, hole));
        }
        self.follow_closed(number);
        closed
    }

    /// Gives back a closed segment that is empty, or notes that parts of it could be.
    fn follow_closed(&mut self, number: usize) {
        if self.segments[number].extents.is_empty() {
            self.undiscarded.remove(&number);
            let resident = self.segments.remove(number).resident;
            self.count_resident(resident, 0);
        } else {
            self.undiscarded.insert(number);
        }
    }

    fn add_hole(&mut self, hole: Hole) {
        if hole.len > 0 {
            assert!(self.holes.insert(hole), "a hole is listed once");
            self.usage.free += hole.len;
        }
    }

    fn remove_hole(&mut self, hole: Hole) {
        if hole.len > 0 {
            assert!(self.holes.remove(&hole), "each hole is listed");
            self.usage.free -= hole.len;
        }
    }

    fn count_resident(&mut self, before: usize, after: usize) {
        self.usage.resident = self.usage.resident + after - before;
        assert!(self.usage.free <= self.usage.resident, "holes are resident");
        self.charge.set(self.usage.resident as u64);
    }
}

/// Owns the bytes of one page, for all slices of it.
struct Extent<Tag> {
    state: Arc<Mutex<State<Tag>>>,
    segment: usize,
    offset: usize,
    bytes: NonNull<[u8]>,
}

// SAFETY: a mapping is valid on any thread, and the extent's bytes are only read.
unsafe impl<Tag: Send> Send for Extent<Tag> {}

impl<Tag> AsRef<[u8]> for Extent<Tag> {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: `Segments::copy` has initialised the bytes. Until the extent is dropped they are
        // in no hole, so they are neither written, discarded nor unmapped.
        unsafe { self.bytes.as_ref() }
    }
}

impl<Tag> Drop for Extent<Tag> {
    fn drop(&mut self) {
        lock(&self.state).free(self.segment, self.offset);
    }
}

fn lock<Tag>(state: &Mutex<State<Tag>>) -> MutexGuard<'_, State<Tag>> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
