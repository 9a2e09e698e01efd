//! The order in which a rewrite takes the live records of a file: in passes over ascending
//! revisions, each of which makes one [run](super::Runs).
//!
//! A snapshot keeps only a few runs, and goes through the revisions of all files together. So a
//! pass ends once the *shard* has about a run's worth of records in its revisions, however few of
//! them are in this file. Neighbours in a file may be far apart in revisions, and must stay apart.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use super::SealRecord;
use crate::format::page::record_bytes;
use crate::limits::STEP_KEYS;
use crate::mvcc::{Index, Key};

/// Marks for the bytes of one run. With so many, most passes are within a fifth of their aim.
const RUN_MARKS: usize = 32;

/// A pass spans more than a run, since other files have some of its records, and each piece costs
/// a list its own reads. A snapshot still keeps two passes.
const PASS_MARKS: usize = RUN_MARKS * 3 / 2;

/// The memory that a record takes on its way to another file.
pub fn moving_bytes(key_len: usize, value_len: usize) -> usize {
    size_of::<SealRecord>() + record_bytes(key_len, value_len)
}

/// Walks a shard's index in steps, to plan the passes over one closed file.
pub struct Survey {
    file: u32,
    compacted: i64,
    mark_bytes: usize,
    after: Option<Key>,
    /// Bytes of records that are yet to come before the next mark.
    to_mark: usize,
    marks: Vec<i64>,
    /// The lowest live revision of each of the file's pages, by block.
    pages: BTreeMap<u32, i64>,
}

impl Survey {
    /// Records up to the revision `compacted` go to runs of `run_bytes`.
    pub fn new(file: u32, compacted: i64, run_bytes: usize) -> Self {
        assert!(run_bytes >= 2 * RUN_MARKS, "marks lie apart");
        Self {
            file,
            compacted,
            mark_bytes: run_bytes / RUN_MARKS,
            after: None,
            to_mark: 0,
            marks: Vec::new(),
            pages: BTreeMap::new(),
        }
    }

    /// Returns whether keys remain.
    pub fn step(&mut self, index: &Index) -> bool {
        let after = self.after.take();
        self.after = index.seek_entries(after.as_deref(), STEP_KEYS, |_, key, entry| {
            for version in entry.versions() {
                let (main, Some(slot)) = (version.main(), version.unpack().slot()) else {
                    continue;
                };
                if slot.page.file == self.file {
                    let lowest = self.pages.entry(slot.page.block).or_insert(main);
                    *lowest = main.min(*lowest);
                }
                if main <= self.compacted {
                    self.mark(main, moving_bytes(key.len(), slot.len as usize));
                }
            }
        });
        self.after.is_some()
    }

    /// The distance between marks varies, or they could fall in step with a pattern in the keys.
    fn mark(&mut self, main: i64, bytes: usize) {
        while self.to_mark < bytes {
            self.marks.push(main);
            let scattered = (self.marks.len() as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
            self.to_mark += self.mark_bytes / 2 + scattered as usize % self.mark_bytes;
        }
        self.to_mark -= bytes;
    }

    pub fn finish(mut self) -> Passes {
        self.marks.sort_unstable();
        let pages = self.pages.into_iter();
        Passes {
            compacted: self.compacted,
            marks: self.marks,
            pages: pages.map(|(block, main)| Reverse((main, block))).collect(),
        }
    }
}

/// The passes that remain.
pub struct Passes {
    compacted: i64,
    /// Ascending revisions, with about equal bytes of the shard's compacted records between them.
    marks: Vec<i64>,
    /// The lowest revision that each page has left, and the page's block.
    pages: BinaryHeap<Reverse<(i64, u32)>>,
}

/// Moves the records up to the revision `last`.
pub struct Pass {
    pub last: i64,
    /// Whether the records have survived a compaction. Otherwise watchers may still read them.
    pub is_run: bool,
    /// The pages that have such records, ascending.
    pub blocks: Vec<u32>,
}

impl Passes {
    /// The next pass. Its pages leave the plan, unless they are [put back](Self::put_back).
    pub fn take(&mut self) -> Option<Pass> {
        let Reverse((first, _)) = *self.pages.peek()?;
        let is_run = first <= self.compacted;
        let end = self.marks.partition_point(|it| *it < first) + PASS_MARKS;
        let last = match self.marks.get(end) {
            _ if !is_run => i64::MAX,
            Some(mark) => first.max(mark - 1),
            None => self.compacted,
        };
        let mut blocks = Vec::new();
        while let Some(&Reverse((main, block))) = self.pages.peek()
            && main <= last
        {
            self.pages.pop();
            blocks.push(block);
        }
        blocks.sort_unstable();
        Some(Pass {
            last,
            is_run,
            blocks,
        })
    }

    /// Notes that a page of `pass` has live records left, from the revision `main` on.
    pub fn put_back(&mut self, pass: &Pass, block: u32, main: i64) {
        assert!(
            main > pass.last,
            "a pass takes all records of its revisions"
        );
        self.pages.push(Reverse((main, block)));
    }
}
