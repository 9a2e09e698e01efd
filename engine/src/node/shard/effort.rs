//! Resource limits for evaluating a write. Evaluation does not yield, so it tracks response bytes,
//! pages to load and keys scanned as it goes. It changes nothing and can be aborted at any point.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::error::{Error, check_response_size};
use crate::ids::Revision;
use crate::limits::{
    CHANGE_KEYS_MAX, CHANGE_TURN_KEYS, HELD_PAGES_BYTES, PAGE_BYTES, PAGE_READS_MAX,
};
use crate::mvcc::pages::{Access, Pinned};
use crate::mvcc::{Index, Key, PageId, Version};
use crate::node::shard::store::Store;
use crate::request::cost::ReadCost;

/// Why an evaluation did not finish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// These pages have to be loaded first.
    Missing(Vec<PageId>),
    /// The request needs a heavy permit for at least this cost.
    Heavy(ReadCost),
    /// The shard applies backpressure.
    Behind,
    /// Its deletes are too many for one turn.
    LargeDelete,
    /// The request fails with this operation index and error.
    Refused(usize, Error),
}

/// Loaded pages may exceed the response budget by this factor, because they are shared and backed
/// by disk.
const PAGES_FACTOR: u64 = 4;

/// Maximum page bytes that compares load per attempt, and in total without a permit.
const COMPARED_BYTES: u64 = ReadCost::TURN.bytes() * PAGES_FACTOR;

/// Page bytes that compares may load on the first attempt: one round of concurrent reads.
const COMPARED_FIRST_BYTES: u64 = (PAGE_READS_MAX * PAGE_BYTES) as u64;

/// Resources used so far by one evaluation.
#[derive(Debug)]
pub struct Effort {
    budget: ReadCost,
    response_cost: ReadCost,
    /// Pages to load, with their approximate sizes in bytes.
    missing: BTreeMap<PageId, u64>,
    missing_bytes: u64,
    looked: u64,
    longest: u64,
    /// Keys scanned by the current operation's longest pass.
    passed: u64,
    previous_bytes: usize,
}

impl Effort {
    /// `budget` is the caller's permit, or [`ReadCost::TURN`].
    pub fn new(budget: ReadCost) -> Self {
        Self {
            budget,
            response_cost: ReadCost::default(),
            missing: BTreeMap::new(),
            missing_bytes: 0,
            looked: 0,
            longest: 0,
            passed: 0,
            previous_bytes: 0,
        }
    }

    /// Returns a version's value. If its page is not in memory, records it as missing and returns
    /// empty bytes.
    pub fn value(&mut self, store: &Store, version: &Version) -> Bytes {
        self.value_for(Access::List, store, version)
    }

    pub fn value_for(&mut self, access: Access, store: &Store, version: &Version) -> Bytes {
        store.value(version, access).unwrap_or_else(|page| {
            self.note(page, version);
            Bytes::new()
        })
    }

    /// Records `page` as missing. Returns true if it was not already.
    pub fn note(&mut self, page: PageId, version: &Version) -> bool {
        let bytes = page_bytes(version);
        let is_new = self.missing.insert(page, bytes).is_none();
        if is_new {
            self.missing_bytes += bytes;
        }
        is_new
    }

    /// Removes pages that are no longer needed from the missing set.
    pub fn forget(&mut self, pages: &[PageId]) {
        for page in pages {
            self.missing_bytes -= self.missing.remove(page).unwrap_or(0);
        }
    }

    /// Whether adding this version's page keeps the missing set within `most` bytes. The first page
    /// is always allowed.
    pub fn may_load(&self, version: &Version, most: u64) -> bool {
        self.missing.is_empty() || self.missing_bytes + page_bytes(version) <= most
    }

    /// Charges a response pair to the budget. Returns false once it is exceeded.
    pub fn charge(&mut self, key_bytes: usize, value_bytes: usize) -> bool {
        self.response_cost =
            self.response_cost + ReadCost::of_pair(key_bytes as u64, value_bytes as u64);
        self.response_cost <= self.budget
    }

    /// The cost of the response so far.
    pub fn response_cost(&self) -> ReadCost {
        self.response_cost
    }

    /// Whether to load another previous value for watchers, within `bytes_max`. The first is always
    /// loaded; watchers read skipped ones from history.
    pub fn loads_previous(&mut self, version: &Version, bytes_max: usize) -> bool {
        let is_first = self.previous_bytes == 0;
        self.previous_bytes += page_bytes(version) as usize;
        is_first || self.previous_bytes <= bytes_max
    }

    /// Remaining key scan budget.
    pub fn keys_left(&self) -> u64 {
        match self.budget.needs_permit() {
            true => u64::MAX,
            false => CHANGE_TURN_KEYS.saturating_sub(self.looked),
        }
    }

    /// Completes an operation or compare that scanned `keys` keys.
    ///
    /// # Errors
    /// The request needs a permit, or its operations together scan too many keys. The longest scan
    /// is exempt, so a single operation may always scan all keys.
    pub fn done(&mut self, keys: u64) -> Result<(), Stop> {
        self.pass(keys)?;
        let keys = std::mem::take(&mut self.passed);
        self.looked += keys;
        self.longest = self.longest.max(keys);
        match self.looked - self.longest > CHANGE_KEYS_MAX {
            true => Err(Stop::Refused(usize::MAX, Error::TooManyOps)),
            false => Ok(()),
        }
    }

    /// Records one pass over `keys` keys. An operation may make several, such as a count and then a
    /// read, and only the longest is charged.
    ///
    /// # Errors
    /// The request needs a permit, or its response is too large.
    pub fn pass(&mut self, keys: u64) -> Result<(), Stop> {
        if keys > self.keys_left() {
            return Err(Stop::Heavy(ReadCost::default()));
        }
        self.passed = self.passed.max(keys);
        check_response_size(self.response_cost.bytes())
            .map_err(|error| Stop::Refused(usize::MAX, error))?;
        let pages_max = self.budget.bytes() * PAGES_FACTOR;
        let is_heavy = self.response_cost > self.budget || self.missing_bytes > pages_max;
        match is_heavy {
            true => Err(Stop::Heavy(
                self.response_cost
                    .max(ReadCost::from_bytes(self.missing_bytes)),
            )),
            false => Ok(()),
        }
    }

    /// Returns `found` if all required pages were in memory.
    ///
    /// # Errors
    /// Pages are missing.
    pub fn finish<T>(self, found: T) -> Result<T, Stop> {
        match self.missing.is_empty() {
            true => Ok(found),
            false => Err(Stop::Missing(self.missing.into_keys().collect())),
        }
    }
}

/// Approximate size of the page holding a version's value.
fn page_bytes(version: &Version) -> u64 {
    version.value_len().max(PAGE_BYTES) as u64
}

/// State carried between evaluation attempts of one write. An attempt is retried after loading its
/// missing pages.
#[derive(Default)]
pub struct Attempts {
    /// Pages read by the operations, pinned so that later attempts cannot evict them.
    read: Vec<Pinned>,
    /// Pages for the next round of compares that have loaded many. Those of the round before are
    /// unpinned because `seen` caches their results.
    compared: Option<Pinned>,
    is_comparing: bool,
    /// Bytes that were loaded for compares.
    compared_bytes: u64,
    /// Cached results by compare index.
    pub(crate) seen: BTreeMap<usize, Seen>,
}

impl Attempts {
    /// Pins the pages that the last attempt was missing.
    pub fn hold(&mut self, pages: Option<Pinned>) {
        match self.is_comparing && self.compared_bytes > HELD_PAGES_BYTES as u64 {
            true => self.compared = pages,
            false => self.read.extend(pages),
        }
    }

    /// Page bytes that compares may load in this attempt. Roughly doubles each time, so an early
    /// failure loads little and a success takes few attempts.
    pub(crate) fn compared_most(&self) -> u64 {
        (self.compared_bytes + COMPARED_FIRST_BYTES).min(COMPARED_BYTES)
    }

    /// Records the end of one round of compares.
    ///
    /// # Errors
    /// Loading more pages needs a permit.
    pub(crate) fn compared(&mut self, effort: &Effort) -> Result<(), Stop> {
        self.is_comparing = !effort.missing.is_empty();
        self.compared_bytes += effort.missing_bytes;
        match self.compared_bytes > COMPARED_BYTES && !effort.budget.needs_permit() {
            true => Err(Stop::Heavy(ReadCost::from_bytes(
                effort.missing_bytes.max(COMPARED_BYTES),
            ))),
            false => Ok(()),
        }
    }
}

/// Cached results of a value compare over a range. Versions are immutable, so a result stays valid
/// while its version is the key's newest.
#[derive(Debug, Default)]
pub struct Seen {
    /// All versions at or below both the key and the revision satisfy the compare. Sorted by
    /// descending key and ascending revision.
    holds: Vec<(Key, Revision)>,
    /// A version that fails the compare.
    fails: Option<(Key, Revision)>,
}

impl Seen {
    /// Whether `version` is known to satisfy the compare.
    pub fn holds(&self, key: &[u8], version: &Version) -> bool {
        let mut seen = self.holds.iter();
        seen.any(|(last, newest)| *key <= **last && version.revision <= *newest)
    }

    /// Whether a version known to fail is still its key's newest.
    pub fn fails(&self, index: &Index) -> bool {
        let fails = self.fails.as_ref();
        fails.is_some_and(|(key, revision)| {
            let newest = index.newest(key);
            newest.is_some_and(|version| version.revision == *revision)
        })
    }

    /// Records that all keys through `last` satisfy the compare as of revision `newest`.
    pub fn note_holds(&mut self, last: &Key, newest: Revision) {
        self.holds.retain(|(key, _)| key > last);
        self.holds.push((last.clone(), newest));
    }

    /// Records that `version` fails the compare.
    pub fn note_fails(&mut self, key: &[u8], version: &Version) {
        self.fails = Some((Key::from(key), version.revision));
    }
}
