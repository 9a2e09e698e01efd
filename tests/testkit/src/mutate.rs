//! Seeded decoder input: random bytes and mutations of valid encodings. Every decoder of untrusted
//! input has a test that uses them.
//!
//! | decoder | test in |
//! |---|---|
//! | frame and segment header, page, effects, a stored pair | `format/*/tests.rs` |
//! | superblock, manifest; header, chunk and footer of an index | `format/*/tests.rs` |
//! | the frames of a segment, a whole lane | `wal/recover/tests/mutated.rs` |
//! | an index file's entries | `mvcc/checkpoint/entry/tests.rs` |
//! | entry, vote and membership of a group | `group/codec/tests.rs` |
//! | lease table, state of core 0 | `lease/tests.rs`, `context/state/tests.rs` |
//! | HTTP/1, gRPC frames and headers, messages, flags | `server` |
//! | profiles | `tuning` |

use crate::random::Random;

impl Random {
    pub fn noise(&mut self, max: usize) -> Vec<u8> {
        let len = self.index(max + 1);
        (0..len).map(|_| self.bits() as u8).collect()
    }

    /// Flips, replaces, truncates, repeats or inserts a few bytes. The result always differs from
    /// the input.
    pub fn mutate(&mut self, bytes: &[u8]) -> Vec<u8> {
        loop {
            let out = self.mutate_once(bytes);
            if out != bytes {
                return out;
            }
        }
    }

    fn mutate_once(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut out = bytes.to_vec();
        for _ in 0..=self.index(4) {
            let at = self.index(out.len());
            match self.index(7) {
                0 if !out.is_empty() => out[at] ^= 1 << self.index(8),
                1 if !out.is_empty() => out[at] = self.bits() as u8,
                2 => out.truncate(at),
                3 => out.insert(at, self.bits() as u8),
                4 if !out.is_empty() => {
                    let end = at + self.index(out.len() - at);
                    let piece = out[at..end].to_vec();
                    out.splice(at..at, piece);
                }
                // Produces maximal length and count fields.
                5 if !out.is_empty() => {
                    let end = (at + 1 + self.index(8)).min(out.len());
                    out[at..end].fill(0xff);
                }
                _ => out.extend(self.noise(8)),
            }
        }
        out
    }

    /// Like [`Random::mutate`] but preserves the length, as disk corruption of a fixed-size file
    /// does.
    pub fn scribble(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut out = bytes.to_vec();
        while out == bytes {
            let at = self.index(out.len());
            let end = (at + 1 + self.index(16)).min(out.len());
            match self.index(3) {
                0 => out[at] ^= 1 << self.index(8),
                1 => out[at..end].fill(0xff),
                _ => out[at..end].fill_with(|| self.bits() as u8),
            }
        }
        out
    }
}

/// Calls `feed` with `cases` inputs, each a mutation of one of `written` or random bytes.
pub fn feed(seed: u64, cases: usize, written: &[&[u8]], mut feed: impl FnMut(&[u8])) {
    let mut random = Random(seed);
    for case in 0..cases {
        let input = match case % 8 {
            0 => random.noise(300),
            _ => {
                let which = random.index(written.len());
                random.mutate(written[which])
            }
        };
        feed(&input);
    }
}
