//! A list's choice of a page to evict. A list knows its future, so of the pages that are next in
//! line it evicts the page that it needs last.

use super::entry::{Access, Entries};
use super::queues::Queues;
use crate::mvcc::list_place::{ListPlace, NextUse};
use crate::mvcc::version::PageId;

/// To choose a victim, a list may look at so many keys for each hit since the last, and in all.
const KEYS_PER_HIT: u64 = 16;
const KEYS_MAX: u64 = 96;

#[derive(Default)]
pub(super) struct Sampling {
    /// The keys that lists have looked at, or have not needed to.
    spent_keys: u64,
}

impl Sampling {
    /// The page that `list` needs last among some that are next in line, which then go to the back.
    /// The cache has had so many `hits`, and may hold `limit` bytes.
    pub fn needed_last(
        &mut self,
        list: &ListPlace,
        (queues, entries): (&mut Queues, &Entries),
        hits: u64,
        limit: usize,
    ) -> Option<PageId> {
        let earned = hits * KEYS_PER_HIT;
        let least = earned.saturating_sub(limit as u64 >> 4);
        self.spent_keys = self.spent_keys.clamp(least, earned);
        let (most, mut last) = (earned.min(self.spent_keys + KEYS_MAX), None);
        for turn in 0..KEYS_MAX {
            let access = if turn % 2 == 0 && queues.is_over_its_part(Access::Once, limit) {
                Access::Once
            } else {
                Access::List
            };
            let Some((id, entry)) = queues.rotate(access, entries) else {
                continue;
            };
            if entry.pins == 0 && entry.used.get() < Access::Get {
                self.spent_keys += u64::from(entry.page.records());
                last = last.max(Some((list.next_use(&entry.page), id)));
                if self.spent_keys >= most || matches!(last, Some((NextUse::Never, _))) {
                    break;
                }
            }
        }
        last.map(|(_, id)| id)
    }
}
