//! Which entries are attached to which lease.

use std::collections::BTreeSet;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Attachments {
    pairs: BTreeSet<(i64, u32)>,
}

impl Attachments {
    /// From pairs of lease and entry.
    pub fn new(pairs: Vec<(i64, u32)>) -> Self {
        let pairs = pairs.into_iter().collect();
        Self { pairs }
    }

    /// Moves entry `id` from one lease to another. 0 stands for none.
    pub fn change(&mut self, id: u32, from: i64, to: i64) {
        if from != to && from != 0 {
            assert!(self.pairs.remove(&(from, id)), "the key was attached");
        }
        if from != to && to != 0 {
            self.pairs.insert((to, id));
        }
    }

    pub fn entries(&self, lease: i64) -> impl Iterator<Item = u32> {
        self.entries_from(lease, 0)
    }

    pub fn entries_from(&self, lease: i64, first: u32) -> impl Iterator<Item = u32> {
        self.pairs
            .range((lease, first)..=(lease, u32::MAX))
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
        2 * self.pairs.len() * size_of::<(i64, u32)>()
    }
}
