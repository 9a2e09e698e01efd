//! Range reads. Each shard produces a run of encoded entries, the requesting core merges the runs,
//! and the bytes are sent verbatim as `RangeResponse.kvs`.
//!
//! A reader reports uncached pages, the caller loads them, and the reader resumes where it stopped.
//! This is safe because the state at a revision is immutable.

use std::ops::ControlFlow;

use smallvec::SmallVec;

use super::{Index, Key, PageId, PageSlot, Value, Version};
use crate::error::Error;
use crate::format::kv_wire::KvFields;
use crate::keys::KeyRange;

mod extent;
mod merge;
mod select;
mod sort;

pub use extent::Extent;
pub use merge::merge;
pub use select::Selector;
pub use sort::{Joining, Order, Ordered, Sort, SortTarget};

/// Maximum number of pages to request after a cache miss.
const PAGES_AHEAD: usize = 64;

/// Maximum number of keys examined to find those pages.
const KEYS_AHEAD: usize = 4096;

/// Number of entries from which the size of the whole run is estimated.
const SAMPLE: usize = 16;

/// Number of entries collected before encoding them. Their values are scattered in memory, and
/// prefetching them together lets the cache misses overlap.
const PREFETCH_BATCH: usize = 16;

/// CPU cache line size.
const LINE_BYTES: usize = 64;

/// Entries in key order, each encoded as field 2 of etcd's `RangeResponse`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Run {
    /// The concatenated entries.
    pub bytes: Vec<u8>,
    /// The end offset of each entry.
    pub ends: Vec<usize>,
    /// Whether the limit truncated the result.
    pub more: bool,
}

impl Run {
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Entry `place`, with its tag and length.
    pub fn entry(&self, place: usize) -> Option<&[u8]> {
        let start = match place.checked_sub(1) {
            Some(before) => *self.ends.get(before)?,
            None => 0,
        };
        self.bytes.get(start..*self.ends.get(place)?)
    }

    pub fn fields(&self) -> impl Iterator<Item = KvFields<'_>> {
        let entries = (0..self.len()).filter_map(|place| self.entry(place));
        entries.filter_map(KvFields::read_entry)
    }

    /// Appends entries of another run.
    fn push_all(&mut self, other: &Run, from: usize, to: usize) {
        let start = from.checked_sub(1).map_or(0, |before| other.ends[before]);
        let Some(&end) = other.ends[..to].last() else {
            return;
        };
        let shift = self.bytes.len();
        self.bytes.extend_from_slice(&other.bytes[start..end]);
        let ends = other.ends[from..to].iter();
        self.ends.extend(ends.map(|end| end - start + shift));
    }
}

/// The options of a range read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ask {
    /// The revision to read at, not below the compaction revision.
    pub rev: i64,
    /// Maximum number of entries; 0 for no limit.
    pub limit: usize,
    /// Omits values and leases.
    pub keys_only: bool,
    pub filter: Filter,
}

/// Bounds on revisions, inclusive; 0 stands for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    pub min_mod: i64,
    pub max_mod: i64,
    pub min_create: i64,
    pub max_create: i64,
}

impl Filter {
    pub fn admits(&self, version: &Version) -> bool {
        let within = |value: i64, min: i64, max: i64| {
            (min == 0 || value >= min) && (max == 0 || value <= max)
        };
        within(version.revision.main, self.min_mod, self.max_mod)
            && within(version.create_revision, self.min_create, self.max_create)
    }
}

/// The work limit of one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// Keys examined, live or not.
    pub keys: usize,
    /// Bytes written. The last entry may overshoot it.
    pub bytes: usize,
}

impl Budget {
    /// No limit.
    pub const NONE: Self = Self {
        keys: usize::MAX,
        bytes: usize::MAX,
    };
}

/// How a step of bounded work ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Done,
    More,
    /// Load and pin the missing pages, then step again.
    Missing,
}

/// Reads one range of one shard in bounded steps.
///
/// The index may change between steps, since the state at a revision is immutable.
#[derive(Debug)]
pub struct Reader {
    range: KeyRange,
    ask: Ask,
    run: Run,
    /// The key to resume at; `None` for the range's start.
    at: Option<Key>,
}

impl Reader {
    pub fn new(range: KeyRange, ask: Ask) -> Self {
        Self {
            range,
            ask,
            run: Run::default(),
            at: None,
        }
    }

    /// Reads more entries, within `budget`. `fetch` looks up a value in the cached pages. Uncached
    /// pages are appended to `missing`, without duplicates.
    ///
    /// # Errors
    /// `Compacted` if a compaction above the requested revision has started.
    pub fn step<B: AsRef<[u8]>>(
        &mut self,
        index: &Index,
        budget: Budget,
        fetch: &mut impl FnMut(&PageSlot) -> Option<B>,
        missing: &mut Vec<PageId>,
    ) -> Result<Step, Error> {
        if self.ask.rev < index.compacted() {
            return Err(Error::Compacted);
        }
        let Self {
            range,
            ask,
            run,
            at,
        } = self;
        let Budget { keys, bytes } = budget;
        let mut left = keys;
        let mut bytes_left = bytes;
        let mut end = Step::Done;
        let from = at.take();
        let start = from.as_deref().unwrap_or(range.start());
        let guess = |run: &mut Run, last| {
            let most = index.count_at_most(range);
            let most = most.min(ask.limit.wrapping_sub(1) as u64).saturating_add(1);
            reserve(run, last, most.min(keys as u64) as usize);
        };
        let mut found: SmallVec<[Found<'_, B>; PREFETCH_BATCH]> = SmallVec::new();
        index.entries_from(range, start, |_, entry| {
            let key = entry.key();
            if left == 0 || bytes_left == 0 {
                *at = Some(key.clone());
                end = Step::More;
                return ControlFlow::Break(());
            }
            left -= 1;
            let version = entry.at(ask.rev);
            let Some(version) = version.filter(|version| ask.filter.admits(version)) else {
                return ControlFlow::Continue(());
            };
            if ask.limit != 0 && run.len() + found.len() == ask.limit {
                run.more = true;
                return ControlFlow::Break(());
            }
            let Some(value) = ValueSource::of(version, ask.keys_only, fetch) else {
                *at = Some(key.clone());
                end = Step::Missing;
                return ControlFlow::Break(());
            };
            let value_len = usize::from(!ask.keys_only) * version.value_len();
            bytes_left = bytes_left.saturating_sub(key.len() + value_len);
            found.push(Found {
                key,
                version,
                value,
            });
            if found.len() == PREFETCH_BATCH {
                write_all(run, &mut found, &guess);
            }
            ControlFlow::Continue(())
        });
        write_all(run, &mut found, &guess);
        if end == Step::Missing {
            self.look_ahead(index, fetch, missing);
        }
        Ok(end)
    }

    pub fn run(&self) -> &Run {
        &self.run
    }

    /// Replaces the entries read so far.
    pub fn replace(&mut self, run: Run) {
        self.run = run;
    }

    pub fn finish(self) -> Run {
        self.run
    }

    fn look_ahead<B>(
        &self,
        index: &Index,
        fetch: &mut impl FnMut(&PageSlot) -> Option<B>,
        missing: &mut Vec<PageId>,
    ) {
        let mut left = match self.ask.limit {
            0 => usize::MAX,
            limit => limit - self.run.len(),
        };
        let mut found = Vec::new();
        let start = self.at.as_deref().unwrap_or(self.range.start());
        let mut examined = 0;
        index.entries_from(&self.range, start, |_, entry| {
            examined += 1;
            if let Some(version) = entry.at(self.ask.rev)
                && self.ask.filter.admits(version)
            {
                if let Value::Sealed(slot) = &version.value
                    && !found.contains(&slot.page)
                    && fetch(slot).is_none()
                {
                    found.push(slot.page);
                }
                left -= 1;
            }
            match left == 0 || examined == KEYS_AHEAD || found.len() == PAGES_AHEAD {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        });
        found.retain(|page| !missing.contains(page));
        missing.append(&mut found);
    }
}

/// Reads a range in one step. Returns `None` if pages are uncached, and lists them in `missing`.
///
/// # Errors
/// `Compacted` if the requested revision is below the compaction revision.
pub fn run<B: AsRef<[u8]>>(
    index: &Index,
    range: &KeyRange,
    ask: Ask,
    fetch: &mut impl FnMut(&PageSlot) -> Option<B>,
    missing: &mut Vec<PageId>,
) -> Result<Option<Run>, Error> {
    let mut reader = Reader::new(range.clone(), ask);
    let end = reader.step(index, Budget::NONE, fetch, missing)?;
    Ok((end != Step::Missing).then(|| reader.finish()))
}

/// An entry waiting to be encoded.
struct Found<'a, B> {
    key: &'a Key,
    version: &'a Version,
    value: ValueSource<'a, B>,
}

enum ValueSource<'a, B> {
    /// The value is omitted.
    None,
    Staged(&'a [u8]),
    Page(B),
}

impl<'a, B> ValueSource<'a, B> {
    /// Returns `None` if the value's page is not cached.
    fn of(
        version: &'a Version,
        keys_only: bool,
        fetch: &mut impl FnMut(&PageSlot) -> Option<B>,
    ) -> Option<Self> {
        match &version.value {
            _ if keys_only => Some(Self::None),
            Value::Deleted => Some(Self::None),
            Value::Staged(value) => Some(Self::Staged(value)),
            Value::Sealed(slot) => fetch(slot).map(Self::Page),
        }
    }
}

impl<B: AsRef<[u8]>> Found<'_, B> {
    fn value(&self) -> &[u8] {
        match &self.value {
            ValueSource::None => &[],
            ValueSource::Staged(value) => value,
            ValueSource::Page(value) => value.as_ref(),
        }
    }
}

/// Encodes `found` into `run`. Once there is a sample, calls `guess` to reserve the rest of the
/// run.
fn write_all<B: AsRef<[u8]>>(
    run: &mut Run,
    found: &mut SmallVec<[Found<'_, B>; PREFETCH_BATCH]>,
    guess: &impl Fn(&mut Run, usize),
) {
    let touch = |touched: u8, found: &Found<'_, B>| {
        let lines = found.value().iter().step_by(LINE_BYTES);
        lines.fold(touched, |touched, byte| touched ^ byte)
    };
    std::hint::black_box(found.iter().fold(0, touch));
    let (before, mut last) = (run.len(), 0);
    for found in found.drain(..) {
        let mut entry = fields(found.key, found.version, found.value());
        if matches!(found.value, ValueSource::None) {
            entry.lease = 0;
        }
        last = entry.write_entry(&mut run.bytes);
        run.ends.push(run.bytes.len());
    }
    if before < SAMPLE && run.len() >= SAMPLE {
        guess(run, last);
    }
}

pub(super) fn fields<'a>(key: &'a [u8], version: &Version, value: &'a [u8]) -> KvFields<'a> {
    KvFields {
        key,
        create_revision: version.create_revision,
        mod_revision: version.revision.main,
        version: version.version,
        value,
        lease: version.lease,
    }
}

/// Reserves capacity for `entries` in total, estimated from the entries so far, to avoid repeated
/// reallocation. The amount is capped because the estimate can be far off.
fn reserve(run: &mut Run, last: usize, entries: usize) {
    const GUESS_MAX: usize = 4 << 20;
    let mean = (run.bytes.len() / run.len().max(1)).max(last);
    let left = entries.saturating_sub(run.len());
    run.bytes
        .reserve((mean + 8).saturating_mul(left).min(GUESS_MAX));
    run.ends.reserve(left.min(GUESS_MAX / 8));
}

#[cfg(test)]
mod tests;
