//! A k-way merge of sorted lists. Hashes, dumps and sorted reads add one list per bounded step, so
//! that no single step has to sort everything.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Yields the items of several lists in ascending order.
#[derive(Debug)]
pub(super) struct Merged<T> {
    lists: Vec<Vec<T>>,
    /// The next item of each list, as (item, list index, position).
    next: BinaryHeap<Reverse<(T, usize, usize)>>,
    /// Whether to keep exhausted lists, which [`Merged::rewind`] requires.
    keeps: bool,
}

impl<T: Copy + Ord> Merged<T> {
    pub fn new(keeps: bool) -> Self {
        Self {
            lists: Vec::new(),
            next: BinaryHeap::new(),
            keeps,
        }
    }

    /// Sorts and adds a list.
    pub fn add(&mut self, mut list: Vec<T>) {
        list.sort_unstable();
        self.add_sorted(list);
    }

    pub fn add_sorted(&mut self, list: Vec<T>) {
        if let Some(&first) = list.first() {
            self.next.push(Reverse((first, self.lists.len(), 0)));
            self.lists.push(list);
        }
    }

    /// Restarts at the smallest item.
    pub fn rewind(&mut self) {
        let firsts = self.lists.iter().enumerate();
        self.next = firsts
            .map(|(list, items)| Reverse((items[0], list, 0)))
            .collect();
    }
}

impl<T: Copy + Ord> Iterator for Merged<T> {
    type Item = T;

    fn next(&mut self) -> Option<T> {
        let Reverse((item, list, place)) = self.next.pop()?;
        match self.lists[list].get(place + 1) {
            Some(&next) => self.next.push(Reverse((next, list, place + 1))),
            None if self.keeps => {}
            None => self.lists[list] = Vec::new(),
        }
        Some(item)
    }
}
