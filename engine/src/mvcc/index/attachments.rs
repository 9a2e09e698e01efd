//! Which entries are attached to which lease.

use std::collections::{BTreeMap, BTreeSet};

/// One entry in this many is counted, so that small leases seldom have a count.
const SAMPLE: u32 = 32;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Attachments {
    pairs: BTreeSet<(i64, u32)>,
    counts: BTreeMap<i64, u32>,
    by_count: BTreeSet<(u32, i64)>,
}

impl Attachments {
    /// From pairs of lease and entry.
    pub fn new(pairs: Vec<(i64, u32)>) -> Self {
        let mut this = Self::default();
        for (lease, id) in &pairs {
            this.count(*lease, *id, 1);
        }
        this.pairs = pairs.into_iter().collect();
        this
    }

    /// Moves entry `id` from one lease to another. 0 stands for none.
    pub fn change(&mut self, id: u32, from: i64, to: i64) {
        if from != to && from != 0 {
            assert!(self.pairs.remove(&(from, id)), "the key was attached");
            self.count(from, id, -1);
        }
        if from != to && to != 0 {
            self.pairs.insert((to, id));
            self.count(to, id, 1);
        }
    }

    fn count(&mut self, lease: i64, id: u32, more: i32) {
        // The ids are scrambled, since clients may use their leases in turn.
        if id.wrapping_add(1).wrapping_mul(0x9e37_79b9) > u32::MAX / SAMPLE {
            return;
        }
        let before = self.counts.remove(&lease).unwrap_or(0);
        self.by_count.remove(&(before, lease));
        if let count @ 1.. = before.strict_add_signed(more) {
            self.counts.insert(lease, count);
            self.by_count.insert((count, lease));
        }
    }

    /// About how many keys the largest lease has. A single sample proves nothing.
    pub fn largest(&self) -> u64 {
        self.by_count.last().map_or(0, |it| u64::from(it.0 - 1)) * u64::from(SAMPLE)
    }

    pub fn entries(&self, lease: i64) -> impl Iterator<Item = u32> {
        self.pairs
            .range((lease, 0)..=(lease, u32::MAX))
            .map(|it| it.1)
    }

    /// The leases that have keys, in ascending order.
    pub fn leases(&self) -> impl Iterator<Item = i64> {
        let first_from = |lease| Some(self.pairs.range((lease, 0)..).next()?.0);
        std::iter::successors(first_from(i64::MIN), move |last| {
            first_from(last.checked_add(1)?)
        })
    }

    /// A B-tree that grows at its end has half-full nodes.
    pub fn memory_bytes(&self) -> usize {
        2 * (self.pairs.len() + 2 * self.counts.len()) * size_of::<(i64, u32)>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_of_the_largest_lease_follows_its_keys() {
        let lease = |id: u32| 1 + i64::from(id.is_multiple_of(4));
        let mut all = Attachments::new((0..40_000).map(|id| (lease(id), id)).collect());
        assert!(all.largest().abs_diff(30_000) < 500);
        for id in Vec::from_iter(all.entries(1)) {
            all.change(id, 1, 0);
        }
        assert!(all.largest().abs_diff(10_000) < 500);
    }
}
