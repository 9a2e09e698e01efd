//! The contents of one file on the memory disk: the visible bytes, the durable bytes, and the
//! volatile writes that may survive a crash.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

/// The unit of write atomicity.
pub(super) const SECTOR_BYTES: usize = 512;

/// Consecutive sectors of one write that are not durable yet.
#[derive(Clone)]
struct Extent {
    seq: u64,
    /// The whole write, and its offset in the file.
    data: Rc<Vec<u8>>,
    offset: usize,
    /// The bytes of the file that this extent covers.
    range: Range<usize>,
}

impl Extent {
    fn part(&self, range: Range<usize>) -> Self {
        Self {
            range,
            ..self.clone()
        }
    }

    fn copy_to(&self, file: &mut Vec<u8>) {
        let Range { start, end } = self.range;
        file.resize(file.len().max(end), 0);
        file[start..end].copy_from_slice(&self.data[start - self.offset..end - self.offset]);
    }
}

#[derive(Default)]
pub(super) struct Content {
    live: Vec<u8>,
    durable: Vec<u8>,
    /// In the order of writing.
    volatile: Vec<Extent>,
    lengths: Vec<(u64, usize)>,
    /// Set by a failed sync. Later syncs report success but make nothing durable.
    failed: bool,
    /// Offsets that no read can cover.
    pub(super) unreadable: Vec<usize>,
}

impl Content {
    pub(super) fn live(&self) -> &[u8] {
        &self.live
    }

    /// How much a write of `len` bytes at `offset` would grow the file.
    pub(super) fn growth(&self, offset: u64, len: usize) -> u64 {
        (offset + len as u64).saturating_sub(self.live.len() as u64)
    }

    /// Applies the write with sequence number `seq`. `lands` decides whether each sector is
    /// written.
    pub(super) fn write(
        &mut self,
        seq: u64,
        offset: u64,
        data: &Rc<Vec<u8>>,
        mut lands: impl FnMut() -> bool,
    ) {
        let start = offset as usize;
        let end = start + data.len();
        if end > self.live.len() {
            self.live.resize(end, 0);
            self.lengths.push((seq, end));
        }
        let lost = (start..end).step_by(SECTOR_BYTES).filter(|_| !lands());
        let mut from = start;
        for to in lost.chain([end]) {
            if from < to {
                let extent = Extent {
                    seq,
                    data: data.clone(),
                    offset: start,
                    range: from..to,
                };
                extent.copy_to(&mut self.live);
                self.volatile.push(extent);
            }
            from = to + SECTOR_BYTES;
        }
    }

    /// Makes the sectors of one write durable, extending the durable length if needed.
    pub(super) fn settle(&mut self, offset: u64, len: usize) {
        if self.failed {
            return;
        }
        let (start, end) = (offset as usize, offset as usize + len);
        if self.durable.len() < end {
            self.durable.resize(end, 0);
        }
        self.durable[start..end].copy_from_slice(&self.live[start..end]);
        for extent in std::mem::take(&mut self.volatile) {
            let Range {
                start: from,
                end: to,
            } = extent.range;
            let outside = [from..to.min(start), from.max(end)..to].into_iter();
            let outside = outside.filter(|range| !range.is_empty());
            self.volatile
                .extend(outside.map(|range| extent.part(range)));
        }
    }

    /// Makes all writes up to `seq` durable.
    pub(super) fn sync(&mut self, seq: u64) {
        if self.failed {
            return;
        }
        for (_, len) in self.lengths.extract_if(.., |(at, _)| *at <= seq) {
            if self.durable.len() < len {
                self.durable.resize(len, 0);
            }
        }
        for extent in self.volatile.extract_if(.., |extent| extent.seq <= seq) {
            extent.copy_to(&mut self.durable);
        }
    }

    /// Records a sync that found no space: volatile data is lost unless it is written again.
    pub(super) fn drop_volatile(&mut self) {
        self.volatile.clear();
    }

    /// Records a failed sync: volatile data can no longer become durable.
    pub(super) fn fail(&mut self) {
        self.failed = true;
    }

    /// Simulates a power failure. Each volatile sector, and the file length, takes either its
    /// durable value or any value written since.
    pub(super) fn crash(&mut self, random: &mut Random) {
        let len = match random.below(self.lengths.len() as u64 + 1) as usize {
            0 => self.durable.len(),
            n => self.lengths[n - 1].1.max(self.durable.len()),
        };
        let full = self.live.len().max(len);
        self.durable.resize(full, 0);
        let mut sectors: BTreeMap<usize, Vec<&Extent>> = BTreeMap::new();
        for extent in &self.volatile {
            for at in extent.range.clone().step_by(SECTOR_BYTES) {
                sectors.entry(at).or_default().push(extent);
            }
        }
        for (at, landings) in sectors {
            match random.below(landings.len() as u64 + 1) as usize {
                0 => {}
                n => landings[n - 1]
                    .part(at..at + SECTOR_BYTES)
                    .copy_to(&mut self.durable),
            }
        }
        self.durable.truncate(len);
        self.live.clone_from(&self.durable);
        self.volatile.clear();
        self.lengths.clear();
        self.failed = false;
    }

    /// Flips one bit in both the visible and the durable bytes. Returns `false` past the end.
    pub(super) fn flip(&mut self, offset: u64, bit: u8) -> bool {
        let at = offset as usize;
        let mask = 1 << (bit & 7);
        for bytes in [&mut self.live, &mut self.durable] {
            if let Some(byte) = bytes.get_mut(at) {
                *byte ^= mask;
            }
        }
        at < self.live.len()
    }
}

/// A SplitMix64 generator, so that a seed always reproduces the same disk behavior.
#[derive(Default)]
pub(super) struct Random(pub(super) u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix(self.0)
    }

    /// A number in `0..bound`, or 0 if `bound` is 0.
    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound.max(1)
    }

    pub(super) fn coin(&mut self) -> bool {
        self.next() & 1 == 1
    }
}

/// The SplitMix64 finalizer.
pub(super) fn mix(mut x: u64) -> u64 {
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}
