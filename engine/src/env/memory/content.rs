//! The contents of one file on the memory disk: the visible bytes, the durable bytes, and the
//! volatile writes that may survive a crash.

use std::collections::BTreeMap;
use std::rc::Rc;

/// The unit of write atomicity.
pub(super) const SECTOR_BYTES: usize = 512;

/// A sector write that is not durable yet. Its bytes start at offset `at` of `data`.
struct VolatileSector {
    seq: u64,
    data: Rc<[u8]>,
    at: usize,
}

#[derive(Default)]
pub(super) struct Content {
    live: Vec<u8>,
    durable: Vec<u8>,
    volatile: BTreeMap<usize, Vec<VolatileSector>>,
    lengths: Vec<(u64, usize)>,
    /// Set by a failed sync. Later syncs report success but make nothing durable.
    failed: bool,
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
        data: &Rc<[u8]>,
        mut lands: impl FnMut() -> bool,
    ) {
        let start = offset as usize;
        let end = start + data.len();
        if end > self.live.len() {
            self.live.resize(end, 0);
            self.lengths.push((seq, end));
        }
        for at in (0..data.len()).step_by(SECTOR_BYTES) {
            if lands() {
                let sector = &data[at..at + SECTOR_BYTES];
                self.live[start + at..start + at + SECTOR_BYTES].copy_from_slice(sector);
                let landing = VolatileSector {
                    seq,
                    data: data.clone(),
                    at,
                };
                self.volatile
                    .entry((start + at) / SECTOR_BYTES)
                    .or_default()
                    .push(landing);
            }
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
        for sector in start / SECTOR_BYTES..end / SECTOR_BYTES {
            self.volatile.remove(&sector);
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
        let durable = &mut self.durable;
        self.volatile.retain(|sector, landings| {
            if let Some(last) = landings.iter().rposition(|landing| landing.seq <= seq) {
                put(durable, *sector, &landings[last]);
                landings.drain(..=last);
            }
            !landings.is_empty()
        });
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
        for (sector, landings) in &self.volatile {
            match random.below(landings.len() as u64 + 1) as usize {
                0 => {}
                n => put(&mut self.durable, *sector, &landings[n - 1]),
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

fn put(bytes: &mut Vec<u8>, sector: usize, landing: &VolatileSector) {
    let start = sector * SECTOR_BYTES;
    if bytes.len() < start + SECTOR_BYTES {
        bytes.resize(start + SECTOR_BYTES, 0);
    }
    bytes[start..start + SECTOR_BYTES]
        .copy_from_slice(&landing.data[landing.at..landing.at + SECTOR_BYTES]);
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
